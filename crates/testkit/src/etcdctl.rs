//! Runs an unmodified etcdctl, as a user would.

use super::process::Ran;

/// Runs etcdctl with this API version, and with more patience than its five seconds.
pub fn etcdctl(api: u8, endpoints: &[String], args: &[&str]) -> Ran {
    let endpoints = endpoints.join(",");
    let mut all = vec!["--endpoints", endpoints.as_str()];
    all.extend(match api {
        2 => ["--timeout=30s", "--total-timeout=30s"],
        _ => ["--dial-timeout=30s", "--command-timeout=30s"],
    });
    all.extend(args);

    Ran::with_env("etcdctl", &all, &[("ETCDCTL_API", &api.to_string())])
}
