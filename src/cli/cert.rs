//! The commands `quorate cert`, which issues a client certificate, and `quorate rotate-ca`. Both need
//! a cluster that has a CA of its own.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use quorate_cluster::spec::{AuthSpec, ClusterSpec};
use quorate_cluster::tls::TlsStatus;
use quorate_io::tls::managed::{Authority, BundleName, Bundles, Purpose};
use quorate_reconcile::certificates::unix_time;

use super::BadInput;
use super::cluster_args::ClusterArg;
use crate::hosts::is_host_home;
use crate::local::home::ClusterHome;
use crate::local::last_spec;
use crate::local::tls_files::{etcdctl_variables, write_bundle};

/// The longest common name in a certificate (RFC 5280, appendix A.1).
const MAX_USER_BYTES: usize = 64;

/// Issue a client certificate from the cluster's own CA
///
/// Writes tls.crt, tls.key and ca.crt into a new directory, and prints etcdctl's variables for
/// them. With authentication, whoever has these files is the user USER. Nobody renews this
/// certificate, and only a new CA revokes it.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  eval \"$(quorate cert alice)\"\n  \
    quorate cert app --days 365 --out /etc/app/etcd")]
pub(crate) struct Args {
    #[command(flatten)]
    certificate: CertificateArgs,
    #[command(flatten)]
    cluster: ClusterArg,
}

/// Which certificate to issue, and where to write it.
#[derive(Debug, clap::Args)]
pub(crate) struct CertificateArgs {
    /// The name of the user, which becomes the certificate's common name
    user: String,
    /// The directory for the files, which must not have them yet [default: ./USER]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// For how many days the certificate is valid
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

/// Replace the cluster's own CA, and all certificates that Quorate manages
///
/// `quorate up` does the work while the cluster serves. The former CA stays trusted for
/// spec.tls.formerCaDays, by default 30. Within that time, every client needs the new ca.crt and a
/// new certificate. If a key has leaked, set that field to 0.
#[derive(Debug, clap::Args)]
pub(crate) struct RotateArgs {
    #[command(flatten)]
    cluster: ClusterArg,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (_, spec, bundles) = read_cluster(&args.cluster)?;
    args.certificate.issue(&spec, &bundles)
}

pub(crate) fn rotate(args: RotateArgs) -> anyhow::Result<ExitCode> {
    let (home, spec, bundles) = read_cluster(&args.cluster.for_changing_command())?;
    if is_host_home(&home) {
        let what = "all hosts need the same CA; run `quorate create-ca --replace -f FILE` on one, \
                    and copy its file to the others";
        return Err(BadInput(what.to_owned()).into());
    }
    home.request_ca_rotation(&own_authority(&spec, &bundles)?.fingerprint())?;
    if home.read_up_state()?.is_some() {
        println!("a new CA is requested; `quorate status` shows the progress");
    } else {
        println!("a new CA is requested; the next `quorate up` creates it");
    }
    Ok(ExitCode::SUCCESS)
}

fn read_cluster(cluster: &ClusterArg) -> anyhow::Result<(ClusterHome, ClusterSpec, Bundles)> {
    let (home, _) = cluster.find_cluster()?;
    let spec = last_spec::read_spec(&home)?.0.spec;
    let bundles = home.read_bundles([BundleName::Ca, BundleName::Root].into())?;
    Ok((home, spec, bundles))
}

/// The cluster's own CA, or an error that says why it has none.
pub(super) fn own_authority(spec: &ClusterSpec, bundles: &Bundles) -> anyhow::Result<Authority> {
    let what = if !spec.tls_issuer().is_own() {
        "this cluster gets its certificates from the issuer in spec.tls.issuer; do this there"
    } else if let Some(authority) = Authority::of(bundles)? {
        return Ok(authority);
    } else {
        "this cluster has no CA; write `tls: {}` into its spec to get one"
    };
    Err(BadInput(what.to_owned()).into())
}

impl CertificateArgs {
    pub(super) fn issue(self, spec: &ClusterSpec, bundles: &Bundles) -> anyhow::Result<ExitCode> {
        let CertificateArgs { user, out, days } = self;
        if user.is_empty() || user.len() > MAX_USER_BYTES || user.contains(char::is_control) {
            let fix = format!("write 1 to {MAX_USER_BYTES} bytes without control characters");
            return Err(BadInput(format!("{user:?} cannot be a common name; {fix}")).into());
        }
        if out.is_none() && (user.contains('/') || user.starts_with('.')) {
            let what = format!("{user:?} is no name for a directory; choose one with --out");
            return Err(BadInput(what).into());
        }
        let dir = std::path::absolute(out.unwrap_or_else(|| PathBuf::from(&user)))?;
        let bundle = own_authority(spec, bundles)?
            .issue(&Purpose::User(user), &BTreeSet::new(), Some(days), bundles, unix_time())
            .map_err(|it| BadInput(it.0))?;
        let mut paths = bundle.0.keys().map(|it| dir.join(it));
        if let Some(path) = paths.find(|it| it.symlink_metadata().is_ok()) {
            let fix = "delete it, or choose another directory with --out";
            return Err(BadInput(format!("{} exists already; {fix}", path.display())).into());
        }
        write_bundle(&dir, &bundle)?;
        println!("export {}", etcdctl_variables(&dir));
        Ok(ExitCode::SUCCESS)
    }
}

/// The directory of the certificate that `quorate up` offers for etcdctl.
pub(super) fn admin_bundle_dir(spec: &ClusterSpec, home: &ClusterHome) -> PathBuf {
    // The certificate for applications names no user, and other issuers provide none.
    // Without `auth` in the spec, a restored cluster keeps the authentication of its backup.
    let may_have_users = spec.auth.as_ref().map_or(spec.restore.is_some(), AuthSpec::is_enabled);
    let needs_root = may_have_users || !spec.tls_issuer().is_own();
    home.bundle_dir(if needs_root { &BundleName::Root } else { &BundleName::Client })
}

/// The state of a cluster's TLS in one line.
pub(super) fn describe_tls(status: &TlsStatus) -> String {
    let TlsStatus { stage, phase, .. } = status;
    let mut parts = vec![format!("peers {:?}, clients {:?} ({phase})", stage.peer, stage.client)];
    parts
        .extend(stage.optional_certificates.then(|| "client certificates are optional".to_owned()));
    parts.extend(status.ca.as_ref().map(|it| format!("CA {it:.12}")));
    parts.extend(status.next_expiry.as_ref().map(|it| format!("valid until {it:.10}")));
    if !status.plain_text_clients.is_empty() {
        parts.push(format!("plain text from {}", status.plain_text_clients.join(", ")));
    }
    parts.extend(status.problem.clone());
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificate_of_root_is_offered_if_the_cluster_may_have_users() {
        let home = ClusterHome::new("home");
        for (spec, bundle) in [
            ("{tls: {}}", BundleName::Client),
            ("{tls: {}, auth: {}}", BundleName::Root),
            ("{tls: {}, restore: {from: {store: {path: /backups}}}}", BundleName::Root),
        ] {
            let offered = admin_bundle_dir(&serde_yaml::from_str(spec).unwrap(), &home);
            assert_eq!(offered, home.bundle_dir(&bundle), "{spec}");
        }
    }
}
