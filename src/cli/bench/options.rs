//! The options that all loads of `quorate bench` share, and the parsers of their values.

use std::sync::OnceLock;

use quorate_bench::Endpoint;
use quorate_client::{Client, TimeLimit};
use quorate_cluster::parse_duration_nanos;
use quorate_cluster::spec::parse_size;
use quorate_io::tls::Tls;

use crate::access::homes::unnamed::{self, Unnamed};
use crate::access::{HomeSelector, Selector};
use crate::cli::args::cluster::ClusterArg;
use crate::cli::args::login::LoginArgs;
use crate::cli::prelude::*;

/// By default, members accept only requests up to 1.5 MiB, but that limit can be raised.
const MAX_VALUE_BYTES: usize = 32 << 20;
const MAX_KEY_BYTES: usize = 64 << 10;

#[derive(clap::Args)]
pub(super) struct Options {
    #[command(flatten, next_help_heading = "Target")]
    pub(super) target: TargetOptions,
    #[command(flatten, next_help_heading = "Amount")]
    pub(super) amount: AmountOptions,
    #[command(flatten, next_help_heading = "Keys and values")]
    pub(super) keys: KeyOptions,
    #[command(flatten, next_help_heading = "Report")]
    pub(super) output: OutputArg,
}

#[derive(clap::Args)]
pub(super) struct TargetOptions {
    /// The client URLs of the members to load, which may run Quorate's engine or etcd [default: the
    /// cluster of this directory, else ETCDCTL_ENDPOINTS; for `range` then that of this host, else
    /// 127.0.0.1:2379]
    #[arg(long, value_name = "URL,..", value_delimiter = ',', value_parser = check_endpoint)]
    #[arg(conflicts_with_all = ["home", "file"])]
    #[expect(clippy::doc_markdown, reason = "the help would show the backticks")]
    endpoints: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArg,
    /// The URLs of the endpoints that have got a connection.
    #[arg(skip)]
    used_urls: OnceLock<Vec<String>>,
    /// The number of connections. They are spread evenly over the endpoints, and the clients are
    /// spread evenly over the connections
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = parse_positive_count)]
    pub(super) connections: usize,
    /// An operation that takes longer than this counts as failed
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_positive_time)]
    pub(super) timeout: Duration,
    #[command(flatten)]
    login: LoginArgs,
}

impl TargetOptions {
    /// The URLs of the endpoints that get a connection. They are known after the login.
    pub(super) fn used_urls(&self) -> Vec<String> {
        self.used_urls.get().cloned().unwrap_or_default()
    }

    /// Finds the endpoints, and returns them with the token of the one login that all connections share.
    /// `intent` says whether the load writes.
    pub(super) async fn log_in(&self, intent: Intent) -> Result<Vec<Endpoint>> {
        let (mut urls, client) = self.find_members(intent).await?;
        let all = urls.len();
        urls.truncate(self.connections);
        if urls.len() < all {
            let used = urls.len();
            eprintln!(
                "note: {used} of {all} endpoints used; --connections {all} or more uses them all"
            );
        }

        let urls = self.used_urls.get_or_init(|| urls);
        let endpoints: Result<Vec<Endpoint>, _> = urls.iter().map(|url| url.parse()).collect();
        let endpoints = endpoints.map_err(BadInput)?.into_iter();
        let token = client.log_in(urls.first().context("--endpoints names none")?).await?;
        let tls = client.tls();
        Ok(endpoints
            .map(|endpoint| endpoint.with_credentials(tls.clone(), token.clone()))
            .collect())
    }

    /// The URLs of the members, and a client for them.
    async fn find_members(&self, intent: Intent) -> Result<(Vec<String>, Client)> {
        let home = if !self.endpoints.is_empty() {
            return self.members_at(&self.endpoints);
        } else if self.cluster.is_given() {
            self.cluster.to_home()
        } else {
            let found = match intent {
                Intent::Change => unnamed::find_test_cluster()?,
                // Even a load that only reads is not put on a cluster elsewhere on this machine.
                Intent::Read => unnamed::find_cluster(Intent::Change, true)?,
            };
            match found {
                Unnamed::Home(home) => HomeSelector::of(&home),
                Unnamed::Endpoints(endpoints, _) => return self.members_at(&endpoints),
            }
        };

        let selector = Selector::Home(home, self.login.credentials()?);
        let members = Cluster::open(selector, Intent::Change).await?.members(self.timeout).await?;
        let urls = members.endpoints.iter().filter_map(|member| member.url.clone().ok());
        Ok((urls.collect(), members.client))
    }

    fn members_at(&self, endpoints: &[String]) -> Result<(Vec<String>, Client)> {
        let mut urls = Vec::new();
        for endpoint in endpoints {
            let invalid = |why| BadInput(format!("ETCDCTL_ENDPOINTS: {why}"));
            urls.push(self.login.tls.endpoint_url(&check_endpoint(endpoint).map_err(invalid)?));
        }

        // Variables that are meant for another cluster do not disturb a load in plain text.
        let mut used = urls.iter().take(self.connections).flat_map(|url| url.parse::<Endpoint>());
        let uses_tls = used.any(|endpoint| endpoint.uses_tls());
        let tls = if uses_tls { self.login.tls.load()? } else { Tls::default() };
        let client = Client::with_tls(TimeLimit::Fixed(self.timeout), tls);
        Ok((urls, client.with_credentials(self.login.credentials()?)))
    }
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct AmountOptions {
    /// Stop after this many operations [default: 10000; watch: 100]
    #[arg(long, value_name = "N", conflicts_with = "duration")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) total: Option<u64>,
    /// Stop after this time, such as 30s or 2m
    #[arg(long, value_name = "TIME", value_parser = parse_positive_time)]
    pub(super) duration: Option<Duration>,
    /// The rate of all clients together, in operations per second; 0 = as fast as they are answered
    ///
    /// With a rate, each operation has a time at which it is due. If all clients are busy then, the
    /// operation waits, and this time counts as part of its latency. So a rate that the cluster cannot
    /// bear makes puts and reads go on after --duration, until all that were due are answered.
    #[arg(long, value_name = "N", default_value_t = 0.0, value_parser = parse_rate)]
    pub(super) rate: f64,
    /// Run the same load for this time before the measurement begins
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_time)]
    pub(super) warm_up: Duration,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct KeyOptions {
    /// The prefix of every key
    #[arg(long, value_name = "TEXT", default_value = "bench/")]
    pub(super) prefix: String,
    /// The length of a key, which consists of the prefix and a number with leading zeros
    #[arg(long, value_name = "SIZE", default_value = "24")]
    #[arg(value_parser = |text: &str| parse_size_between(text, 1, MAX_KEY_BYTES))]
    pub(super) key_size: usize,
    /// The seed for the random choice of keys and values; a load with the same seed uses the same
    /// keys and values in the same order
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) seed: u64,
}

#[derive(Clone, Copy, Debug, clap::Args)]
#[command(next_help_heading = "Keys and values")]
pub(super) struct ValueOptions {
    /// The size of a value, such as 256 or 4KiB
    #[arg(long, value_name = "SIZE", default_value = "256")]
    #[arg(value_parser = |text: &str| parse_size_between(text, 0, MAX_VALUE_BYTES))]
    pub(super) value_size: usize,
}

/// Checks an endpoint, and keeps it as text, because a missing scheme depends on other options.
fn check_endpoint(text: &str) -> Result<String, String> {
    text.parse::<Endpoint>().map(|_| text.trim().trim_end_matches('/').to_owned())
}

pub(super) fn parse_positive_count(text: &str) -> Result<usize, &'static str> {
    let number = text.parse().ok().filter(|it| (1..=100_000).contains(it));
    number.ok_or("give a whole number from 1 to 100000")
}

fn parse_rate(text: &str) -> Result<f64, &'static str> {
    let rate = text.parse().ok().filter(|it| *it == 0.0 || (0.001..=1e7).contains(it));
    rate.ok_or("give operations a second, at most 10000000; 0 is no limit")
}

fn parse_time(text: &str) -> Result<Duration, &'static str> {
    let nanos = parse_duration_nanos(text).and_then(|it| u64::try_from(it).ok());
    let time = nanos.map(Duration::from_nanos).filter(|it| *it <= Duration::from_hours(30 * 24));
    time.ok_or("give a time such as 500ms, 30s or 2m")
}

fn parse_positive_time(text: &str) -> Result<Duration, &'static str> {
    Some(parse_time(text)?).filter(|it| it.as_millis() > 0).ok_or("give 1ms or more")
}

/// Parses a size such as `256`, `4KiB` or `1 MiB`. It must be between `min` and `max` bytes.
fn parse_size_between(text: &str, min: usize, max: usize) -> Result<usize, String> {
    match parse_size(text).map(usize::try_from) {
        Some(Ok(bytes)) if (min..=max).contains(&bytes) => Ok(bytes),
        _ => Err(format!("give {min} to {max} bytes, such as 256 or 4KiB")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_times_have_units_and_limits() {
        let parse_value_size = |text| parse_size_between(text, 0, MAX_VALUE_BYTES);
        assert_eq!(parse_value_size("0"), Ok(0));
        assert_eq!(parse_value_size("4KiB"), Ok(4096));
        assert_eq!(parse_value_size("1 MiB"), Ok(1 << 20));
        for text in ["", "-1", "4 GiB", "KiB", "99999999999999999999", "33MiB", "1.5", "500m"] {
            assert!(parse_value_size(text).is_err(), "{text}");
        }
        assert!(parse_size_between("0", 1, MAX_KEY_BYTES).is_err());
        assert_eq!(parse_positive_time("1m30s"), Ok(Duration::from_secs(90)));
        for text in ["0s", "5", "-1s", "s", "9000h"] {
            assert!(parse_positive_time(text).is_err(), "{text}");
        }
        for text in ["-1", "NaN", "inf", "x"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }
}
