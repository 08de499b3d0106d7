//! Prints the results as a table of medians and ratios, and checks them against their goals.

use serde::Serialize;

use crate::engine::Engine;
use crate::measure::as_f64;
use crate::parts::Selection;

/// How many times faster a cost may grow than its goal says. If the size grows 8 times, a linear
/// cost may grow 12 times. That allows n log n and some noise, but no quadratic cost.
const GROWTH_TOLERANCE: f64 = 1.5;

/// Stands in a goal for the versions of etcd that no ratio is required against.
pub(crate) const ANY: f64 = f64::INFINITY;

/// What Quorate's engine has to reach in a row. Unless stated otherwise, the median counts.
#[derive(Clone, Copy)]
pub(crate) enum Goal {
    Unchecked,
    /// The smallest ratio to an etcd before 3.5, and to a newer one.
    RatioAtLeast(f64, f64),
    /// The largest ratio to an etcd before 3.5, and to a newer one.
    RatioAtMost(f64, f64),
    AtLeast(f64),
    Below(f64),
    /// Every single value has to be below this.
    AlwaysBelow(f64),
    /// A cost of the whole cluster, such as its memory, may grow in proportion to the size.
    Linear,
    /// The inverse of a rate is the cost of one operation, which must not grow with the size.
    SteadyRate,
}

/// One measured value.
#[derive(Serialize)]
pub(crate) struct Sample {
    pub(crate) part: &'static str,
    pub(crate) size: u64,
    pub(crate) row: String,
    /// The label of the engine.
    pub(crate) engine: char,
    pub(crate) round: u64,
    pub(crate) value: f64,
    pub(crate) unit: &'static str,
    #[serde(skip)]
    pub(crate) goal: Goal,
}

/// Compares the last engine with each of the others, in a table for each. Returns false if it is
/// Quorate's and has missed a goal.
pub(crate) fn print(samples: &[Sample], selections: &[Selection], engines: &[Engine]) -> bool {
    let (engine, baselines) = engines.split_last().expect("an engine is measured");
    let table = |baseline| Table { samples, baseline, engine }.print(selections);
    let misses = match baselines {
        [] => table(None),
        _ => baselines.iter().map(Some).map(table).sum(),
    };
    misses == 0
}

struct Table<'a> {
    samples: &'a [Sample],
    baseline: Option<&'a Engine>,
    engine: &'a Engine,
}

impl Table<'_> {
    /// Returns the number of missed goals.
    fn print(&self, selections: &[Selection]) -> usize {
        let baseline = self.baseline.map_or("no etcd", Engine::title);
        println!();
        print_line("", ["", baseline, self.engine.title(), "ratio (of rounds)", "n"], "goal");
        let mut misses = 0;
        for Selection { part, sizes } in selections {
            let smaller_sizes = std::iter::once(None).chain(sizes.iter().copied().map(Some));
            for (&size, smaller_size) in sizes.iter().zip(smaller_sizes) {
                println!("{}", part.title(size));
                let mut printed = Vec::new();
                for row in self.samples.iter().filter(|it| (it.part, it.size) == (part.name, size))
                {
                    if !printed.contains(&&row.row) {
                        printed.push(&row.row);
                        misses += usize::from(!self.print_row(row, smaller_size));
                    }
                }
            }
        }
        misses
    }

    /// Prints the row that a sample belongs to. Returns false if its goal was missed.
    fn print_row(&self, row: &Sample, smaller_size: Option<u64>) -> bool {
        let [theirs, ours] = self.values(row, row.size);
        let round_ratios: Vec<_> = (ours.0.iter())
            .map(|it| ours.of_round(it.round).median() / theirs.of_round(it.round).median())
            .collect();
        let ratio = with_range(ours.median() / theirs.median(), &round_ratios);
        let goal = self.check_goal(row, smaller_size).filter(|_| !ours.0.is_empty());
        let (verdict, is_reached) = match goal {
            None => (String::new(), true),
            Some((goal, _)) if !self.engine.is_embedded() => (goal, true),
            Some((goal, true)) => (format!("{goal}: reached"), true),
            Some((goal, false)) => (format!("{goal}: MISSED"), false),
        };
        let count = ours.0.len().to_string();
        print_line(&row.row, [row.unit, &theirs.text(), &ours.text(), &ratio, &count], &verdict);
        is_reached
    }

    /// The goal of a row as text, and whether it is reached. `None` if no goal applies.
    fn check_goal(&self, row: &Sample, smaller_size: Option<u64>) -> Option<(String, bool)> {
        let [theirs, ours] = self.values(row, row.size);
        let ratio = ours.median() / theirs.median();
        let ratio_limit = |old: f64, new: f64| {
            let limit = if self.baseline?.is_3_5_or_newer() { new } else { old };
            (limit.is_finite() && !theirs.0.is_empty()).then_some(limit)
        };
        match row.goal {
            Goal::Unchecked => None,
            Goal::RatioAtLeast(old, new) => {
                ratio_limit(old, new).map(|limit| (format!("ratio >= {limit}"), ratio >= limit))
            }
            Goal::RatioAtMost(old, new) => {
                ratio_limit(old, new).map(|limit| (format!("ratio <= {limit}"), ratio <= limit))
            }
            Goal::AtLeast(limit) => Some((format!(">= {limit}"), ours.median() >= limit)),
            Goal::Below(limit) => Some((format!("< {limit}"), ours.median() < limit)),
            Goal::AlwaysBelow(limit) => {
                Some((format!("always < {limit}"), ours.0.iter().all(|it| it.value < limit)))
            }
            Goal::Linear | Goal::SteadyRate => self.check_growth(row, smaller_size?),
        }
    }

    /// Checks how much the cost in a row has grown since the next smaller size.
    fn check_growth(&self, row: &Sample, smaller_size: u64) -> Option<(String, bool)> {
        let (before, after) = (self.values(row, smaller_size), self.values(row, row.size));
        let factors = [0, 1].map(|engine| after[engine].median() / before[engine].median());
        let ([theirs, ours], expected) = match row.goal {
            Goal::SteadyRate => (factors.map(f64::recip), 1.0),
            _ => (factors, as_f64(row.size) / as_f64(smaller_size)),
        };
        let limit = expected * GROWTH_TOLERANCE;
        let [theirs_text, ours_text, limit_text] = [theirs, ours, limit].map(short);
        let text = format!("growth of cost {ours_text} (etcd {theirs_text}) <= {limit_text}");
        (!before[1].0.is_empty()).then_some((text, ours <= limit))
    }

    /// The values of the baseline and of the engine, in the row that a sample belongs to.
    fn values(&self, row: &Sample, size: u64) -> [Values<'_>; 2] {
        [self.baseline, Some(self.engine)].map(|engine| {
            let key = (row.part, &row.row, size, engine.map(|it| it.label));
            let is_match = |it: &&Sample| (it.part, &it.row, it.size, Some(it.engine)) == key;
            Values(self.samples.iter().filter(is_match).collect())
        })
    }
}

/// The samples of one engine in one row.
struct Values<'a>(Vec<&'a Sample>);

impl Values<'_> {
    fn of_round(&self, round: u64) -> Self {
        Values(self.0.iter().copied().filter(|it| it.round == round).collect())
    }

    fn sorted(&self) -> Vec<f64> {
        let mut values: Vec<_> = self.0.iter().map(|it| it.value).collect();
        values.sort_by(f64::total_cmp);
        values
    }

    /// NaN if there are no values.
    fn median(&self) -> f64 {
        let sorted = self.sorted();
        let Some(last) = sorted.len().checked_sub(1) else { return f64::NAN };
        f64::midpoint(sorted[last / 2], sorted[sorted.len() / 2])
    }

    fn text(&self) -> String {
        with_range(self.median(), &self.sorted())
    }
}

fn print_line(name: &str, [unit, theirs, ours, ratio, count]: [&str; 5], goal: &str) {
    println!("  {name:46} {unit:>3} {theirs:>22} {ours:>22} {ratio:>18} {count:>3}  {goal}");
}

/// Formats a value with the smallest and the largest of `all`, as in `1.30 (1.20-1.45)`.
fn with_range(value: f64, all: &[f64]) -> String {
    let [min, max] = [f64::min, f64::max].map(|pick| all.iter().copied().fold(f64::NAN, pick));
    let range = if min < max { format!(" ({}-{})", short(min), short(max)) } else { String::new() };
    short(value) + &range
}

/// Formats a value with about three significant digits, because more would only be noise.
fn short(value: f64) -> String {
    match value {
        100.0.. => format!("{value:.0}"),
        _ if value.is_nan() => "-".to_owned(),
        _ => format!("{value:.2}"),
    }
}
