//! Schedules, and times as text. Both are in UTC.
//!
//! A recorded time that lies in the future does not say when something happened, so the safe side
//! is taken (safety 8): work that recurs is due at once ([`Schedule::is_due`]), and a delay begins
//! when the time is noticed ([`FutureTimes`]).

use std::collections::BTreeMap;

use croner::Cron;
use croner::parser::CronParser;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

use super::{Timestamp, parse_duration_nanos};

/// When something recurs.
#[derive(Clone, Debug)]
pub enum Schedule {
    /// In the syntax of cron. A sixth field in front gives the seconds.
    Cron(Box<Cron>),
    /// As in `@every 6h`: this many milliseconds after the last time.
    Every(u64),
}

impl Schedule {
    /// How to write a schedule.
    pub const HINT: &str = "write minute, hour, day, month and weekday in quotes, such as \"0 3 * * *\", or \"@every 6h\"";

    /// Reads a schedule as Kubernetes does that of a `CronJob`, where `1/6` means from 1 in steps of 6.
    ///
    /// # Errors
    ///
    /// Why this is no schedule, or that it has no time after `start`.
    pub fn parse(text: &str, start: Timestamp) -> Result<Schedule, String> {
        let without_zone = ["CRON_TZ=UTC ", "TZ=UTC "].iter().find_map(|it| text.strip_prefix(it));
        let text = without_zone.unwrap_or(text);
        let schedule = if let Some(period) = text.trim().strip_prefix("@every") {
            let millis = parse_period_millis(period).filter(|it| *it >= 1000);
            Schedule::Every(millis.ok_or("@every needs a period of 1s or more")?)
        } else {
            let cron = CronParser::builder().sloppy_ranges(true).build().parse(text);
            Schedule::Cron(Box::new(cron.map_err(|it| it.to_string())?))
        };
        schedule.next_after(start).ok_or("no day matches")?;
        Ok(schedule)
    }

    /// Whether work that was last done at this time has to be done again.
    pub fn is_due(&self, last: Timestamp, now: Timestamp) -> bool {
        last.is_in_future(now) || self.next_after(last).is_some_and(|it| it <= now)
    }

    /// The first scheduled time after `time`; `None` if there is none.
    pub fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        match self {
            Schedule::Every(millis) => time.0.checked_add(*millis).map(Timestamp),
            Schedule::Cron(cron) => {
                let next = cron.find_next_occurrence(&to_civil(time)?, false).ok()?;
                from_jiff(Offset::UTC.to_timestamp(next).ok()?)
            }
        }
    }
}

/// The recorded times that lie in the future, each with when that was first noticed.
///
/// The records themselves are not corrected, because it may be the present clock that is wrong. A
/// delay would then end early as soon as that is set right.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FutureTimes(BTreeMap<Timestamp, Timestamp>);

impl FutureTimes {
    /// The time from which a delay counts: the recorded one or, as long as that lies in the future,
    /// the `now` of the first call for it. What was recorded cannot have happened later.
    pub fn date(&mut self, recorded: Timestamp, now: Timestamp) -> Timestamp {
        self.0.retain(|it, _| it.is_in_future(now));
        if !recorded.is_in_future(now) {
            return recorded;
        }
        let noticed = self.0.entry(recorded).or_insert(now);
        *noticed = now.min(*noticed);
        *noticed
    }

    /// Whether no time is known to lie in the future.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Reads a period such as `1h30m`, `1d` or `2 hours`. A day has 24 hours. Months and years are
/// refused, because their lengths vary.
pub fn parse_period_millis(text: &str) -> Option<u64> {
    if let Some(nanos) = parse_duration_nanos(text.trim()) {
        return (nanos / 1_000_000).try_into().ok();
    }
    let span: jiff::Span = text.trim().parse().ok()?;
    span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?.as_millis().try_into().ok()
}

/// A time as in RFC 3339, with milliseconds.
pub fn format_time(time: Timestamp) -> String {
    to_civil(time).map_or_else(|| time.0.to_string(), |it| format!("{it:.3}Z"))
}

/// Reads a time as in RFC 3339 or RFC 2822, or as Go, git, systemd and `date -u` print it. It has to
/// have an offset or `UTC`, because the names of other zones are ambiguous.
pub fn parse_time(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    let upper = text.to_ascii_uppercase().replace(" +", "+").replace(" -", "-");
    let in_utc = || {
        let time = upper.strip_suffix("UTC").or(upper.strip_suffix("GMT"))?.trim_end();
        format!("{}Z", time.trim_end_matches("+0000")).parse().ok()
    };
    let with_weekday = || {
        let formats = ["%a %b %e %T UTC %Y", "%a %b %e %I:%M:%S %p UTC %Y", "%a %F %T UTC"];
        let time = formats.iter().find_map(|it| DateTime::strptime(it, text).ok())?;
        Offset::UTC.to_timestamp(time).ok()
    };
    let as_in_git = || jiff::Timestamp::strptime("%a %b %e %T %Y %z", text).ok();
    let as_in_go = || {
        let (time, zone) = upper.rsplit_once(' ')?;
        time.parse()
            .ok()
            .filter(|_| zone != "UTC" && zone.bytes().all(|it| it.is_ascii_alphabetic()))
    };
    let as_in_mail = || jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok();
    let has_offset = text.ends_with("GMT") || text.contains(['+', '-']);
    let time = text.parse().or_else(|_| upper.parse()).ok().or_else(in_utc).or_else(with_weekday);
    from_jiff(
        time.or_else(as_in_git)
            .or_else(as_in_go)
            .or_else(|| as_in_mail().filter(|_| has_offset))?,
    )
}

fn to_civil(time: Timestamp) -> Option<DateTime> {
    Some(Offset::UTC.to_datetime(jiff::Timestamp::from_millisecond(time.0.try_into().ok()?).ok()?))
}

fn from_jiff(time: jiff::Timestamp) -> Option<Timestamp> {
    time.as_millisecond().try_into().ok().map(Timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_schedules_are_read_as_other_tools_write_them() {
        let time = parse_time("2026-03-01T14:30:00Z").unwrap();
        let texts = [
            "2026-03-01 15:30:00 +0100 CET",
            "Sun Mar 1 15:30:00 2026 +0100",
            "Sun Mar  1 02:30:00 PM UTC 2026",
        ];
        assert_eq!(texts.map(parse_time), [Some(time); 3]);
        assert_eq!(parse_time("2026-03-01 15:30:00 CET"), None);
        let next = |text| Schedule::parse(text, time).ok()?.next_after(time);
        assert_eq!(next("CRON_TZ=UTC 0 3 * * *"), parse_time("2026-03-02T03:00:00Z"));
        assert_eq!(next("CRON_TZ=Asia/Tokyo 0 3 * * *"), None);
    }

    #[test]
    fn a_time_in_the_future_makes_work_due_and_begins_a_delay() {
        let hour = |it: u64| Timestamp(it * 3_600_000);
        let daily = Schedule::parse("@every 24h", hour(0)).unwrap();
        let a_little_ahead = Timestamp(hour(100).0 + 30_000);
        let lasts = [hour(76), hour(77), a_little_ahead, hour(101)];
        assert_eq!(lasts.map(|it| daily.is_due(it, hour(100))), [true, false, false, true]);

        let mut times = FutureTimes::default();
        assert_eq!(times.date(hour(90), hour(100)), hour(90));
        assert_eq!([100, 130].map(|now| times.date(hour(900), hour(now))), [hour(100); 2]);
        let stored = serde_json::to_value(&times).unwrap();
        assert_eq!(serde_json::from_value::<FutureTimes>(stored).unwrap(), times);
        // It was the present clock that was wrong, and it is set right.
        assert_eq!(times.date(hour(900), hour(901)), hour(900));
        assert!(times.is_empty());
    }
}
