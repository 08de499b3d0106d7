//! The command-line options that several loads of `quorate bench` share, and the parsers of their
//! values.

use std::time::Duration;

use quorate_bench::Endpoint;
use quorate_client::{Client, TimeLimit, Token};
use quorate_cluster::parse_duration_nanos;
use quorate_io::tls::Tls;

use crate::cli::BadInput;
use crate::cli::tls_args::TlsArgs;
use crate::cli::user_args::UserArgs;

/// The largest value, in bytes, that the user can choose with `--value-size`. By default, members
/// accept only requests up to 1.5 MiB, but that limit can be raised.
const MAX_VALUE_BYTES: usize = 32 << 20;
/// The longest key, in bytes, that the user can choose with `--key-size`.
const MAX_KEY_BYTES: usize = 64 << 10;

/// Options for the members that receive the load, and for the connections to them.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Target")]
pub(super) struct TargetOptions {
    /// The client URLs of the members to load, which may run Quorate's engine or etcd
    #[arg(
        long,
        value_name = "URL,..",
        value_delimiter = ',',
        env = "ETCDCTL_ENDPOINTS",
        default_value = "http://127.0.0.1:2379",
        value_parser = check_endpoint
    )]
    endpoints: Vec<String>,
    /// The number of connections. They are spread evenly over the endpoints, and the clients are
    /// spread evenly over the connections
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = parse_positive_count)]
    pub(super) connections: usize,
    /// An operation that takes longer than this counts as failed
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_positive_time)]
    pub(super) timeout: Duration,
    #[command(flatten)]
    tls: TlsArgs,
    #[command(flatten)]
    user: UserArgs,
    /// The token of the one login that all connections share.
    #[arg(skip)]
    token: tokio::sync::OnceCell<Token>,
}

impl TargetOptions {
    /// The URLs of the endpoints that get a connection.
    pub(super) fn used_urls(&self) -> impl Iterator<Item = String> {
        let used = self.endpoints.iter().take(self.connections);
        used.map(|it| self.tls.endpoint_url(it))
    }

    /// The endpoint of each connection. The endpoints are used in turn.
    pub(super) async fn endpoint_per_connection(&self) -> anyhow::Result<Vec<Endpoint>> {
        let endpoints: Result<Vec<Endpoint>, _> = self.used_urls().map(|it| it.parse()).collect();
        let endpoints = endpoints.map_err(BadInput)?;
        // Variables that are meant for another cluster do not disturb a load in plain text.
        let tls = if endpoints.iter().any(Endpoint::uses_tls) {
            self.tls.load()?
        } else {
            Tls::default()
        };
        let log_in = || async {
            let client = Client::with_tls(TimeLimit::Fixed(self.timeout), tls.clone());
            let url = self.used_urls().next().unwrap_or_default();
            anyhow::Ok(client.with_credentials(self.user.credentials()?).log_in(&url).await?)
        };
        let token = self.token.get_or_try_init(log_in).await?;
        let endpoints =
            endpoints.into_iter().map(|it| it.with_credentials(tls.clone(), token.clone()));
        Ok(endpoints.cycle().take(self.connections).collect())
    }

    /// Tells the user if some endpoints get no load, because there are fewer connections than
    /// endpoints.
    pub(super) fn print_unused_endpoints(&self) {
        if self.connections < self.endpoints.len() {
            let (used, all) = (self.connections, self.endpoints.len());
            eprintln!(
                "note: {used} of {all} endpoints used; --connections {all} or more uses them all"
            );
        }
    }
}

/// Options for the length of a load, its rate and its warm-up.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Amount")]
pub(super) struct LoadOptions {
    /// Stop after this many operations [default: 10000; watch: 100]
    #[arg(long, value_name = "N", conflicts_with = "duration",
        value_parser = clap::value_parser!(u64).range(1..))]
    total: Option<u64>,
    /// Stop after this time, such as 30s or 2m
    #[arg(long, value_name = "TIME", value_parser = parse_positive_time)]
    duration: Option<Duration>,
    /// The rate of all clients together, in operations per second; 0 = as fast as they are answered
    ///
    /// With a rate, each operation has a time at which it is due. If all clients are busy then, the
    /// operation waits, and this time counts as part of its latency.
    #[arg(long, value_name = "N", default_value_t = 0.0, value_parser = parse_rate)]
    rate: f64,
    /// Run the same load for this time before the measurement begins
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_time)]
    pub(super) warm_up: Duration,
}

impl LoadOptions {
    /// When the load ends: after `default_total` operations, unless an option sets something else.
    pub(super) fn stop_after(&self, default_total: u64) -> StopAfter {
        match (self.duration, self.total) {
            (Some(time), _) => StopAfter::Time(time),
            (None, given) => StopAfter::Operations(given.unwrap_or(default_total)),
        }
    }

    /// The rate in operations per second. `None` if it is not limited.
    pub(super) fn rate(&self) -> Option<f64> {
        (self.rate > 0.0).then_some(self.rate)
    }
}

/// When a load ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopAfter {
    /// After this many operations, failed ones included.
    Operations(u64),
    /// After this time.
    Time(Duration),
}

/// Options for the text of the keys.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Keys and values")]
pub(super) struct KeyOptions {
    /// The prefix of every key
    #[arg(long, value_name = "TEXT", default_value = "bench/")]
    pub(super) prefix: String,
    /// The length of a key, which consists of the prefix and a number with leading zeros
    #[arg(long, value_name = "SIZE", default_value = "24", value_parser = parse_key_size)]
    pub(super) key_size: usize,
}

/// The `--seed` option.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Keys and values")]
pub(super) struct SeedArg {
    /// The seed for the random choice of keys and values; a load with the same seed uses the same
    /// keys and values in the same order
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) seed: u64,
}

/// Options for the choice of a key for each operation.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Keys and values")]
pub(super) struct KeySelection {
    /// The number of different keys
    #[arg(long, value_name = "N", default_value_t = 100_000,
        value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) key_space: u64,
    /// Use the keys one after the other, not at random
    #[arg(long)]
    pub(super) sequential: bool,
}

/// Options for the values that are written.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Keys and values")]
pub(super) struct ValueOptions {
    /// The size of a value, such as 256 or 4KiB
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = parse_value_size)]
    pub(super) value_size: usize,
}

/// Options for the clients that send the operations.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Amount")]
pub(super) struct ClientOptions {
    /// The number of clients; each has one operation in progress
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = parse_positive_count)]
    pub(super) clients: usize,
}

impl ClientOptions {
    /// Checks that every connection has at least one client.
    ///
    /// # Errors
    ///
    /// [`BadInput`] if there are more connections than clients. The report would then name more
    /// connections than the load has used.
    pub(super) fn check_connections(self, target: &TargetOptions) -> Result<(), BadInput> {
        if target.connections <= self.clients {
            return Ok(());
        }
        Err(BadInput(format!(
            "--connections {} is more than --clients {}: each client uses one connection",
            target.connections, self.clients
        )))
    }
}

/// The format in which the results are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum ReportFormat {
    /// A table for people.
    Table,
    /// JSON, for scripts.
    Json,
}

/// The `--output` option.
#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Report")]
pub(super) struct OutputArg {
    /// The output format
    #[arg(short, long, value_enum, default_value = "table")]
    pub(super) output: ReportFormat,
}

/// Checks an endpoint, and keeps it as text, because a missing scheme depends on other options.
fn check_endpoint(text: &str) -> Result<String, String> {
    text.parse::<Endpoint>().map(|_| text.trim().trim_end_matches('/').to_owned())
}

fn parse_positive_count(text: &str) -> Result<usize, String> {
    const MAX_COUNT: usize = 100_000;
    match text.parse() {
        Ok(number @ 1..=MAX_COUNT) => Ok(number),
        _ => Err(format!("give a whole number from 1 to {MAX_COUNT}")),
    }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let number: Option<f64> = text.parse().ok();
    number
        .filter(|it| it.is_finite() && (*it == 0.0 || (0.001..=1e7).contains(it)))
        .ok_or_else(|| "give operations a second, at most 10000000; 0 is no limit".to_owned())
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let time =
        parse_duration_nanos(text).and_then(|it| u64::try_from(it).ok()).map(Duration::from_nanos);
    time.filter(|it| *it <= Duration::from_secs(30 * 86_400))
        .ok_or_else(|| "give a time such as 500ms, 30s or 2m".to_owned())
}

fn parse_positive_time(text: &str) -> Result<Duration, String> {
    parse_time(text)?.checked_sub(Duration::from_millis(1)).ok_or("give 1ms or more")?;
    parse_time(text)
}

fn parse_value_size(text: &str) -> Result<usize, String> {
    parse_size(text, 0, MAX_VALUE_BYTES)
}

fn parse_key_size(text: &str) -> Result<usize, String> {
    parse_size(text, 1, MAX_KEY_BYTES)
}

/// Parses a size such as `256`, `4KiB` or `1 MiB`. It must be between `min` and `max` bytes.
fn parse_size(text: &str, min: usize, max: usize) -> Result<usize, String> {
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let unit = match text[digits.len()..].trim() {
        "" | "B" => Some(1),
        "KiB" | "K" | "k" => Some(1 << 10),
        "MiB" | "M" => Some(1 << 20),
        _ => None,
    };
    let number = digits.parse::<usize>().ok().zip(unit).and_then(|(n, unit)| n.checked_mul(unit));
    number
        .filter(|it| (min..=max).contains(it))
        .ok_or_else(|| format!("give {min} to {max} bytes, such as 256 or 4KiB"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_have_units_and_limits() {
        assert_eq!(parse_value_size("0"), Ok(0));
        assert_eq!(parse_value_size("4KiB"), Ok(4096));
        assert_eq!(parse_value_size("1 MiB"), Ok(1 << 20));
        for text in ["", "-1", "4 GiB", "KiB", "99999999999999999999", "33MiB", "1.5k"] {
            assert!(parse_value_size(text).is_err(), "{text}");
        }
        assert!(parse_key_size("0").is_err());
        assert_eq!(parse_positive_time("1m30s"), Ok(Duration::from_secs(90)));
        for text in ["0s", "5", "-1s", "s", "9000h"] {
            assert!(parse_positive_time(text).is_err(), "{text}");
        }
        for text in ["-1", "NaN", "inf", "x"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
