//! Refuses a cluster file in which a field without a value, such as a bare `tls:`, would turn off a
//! section that is in force, and warns of all other such fields (safety 21).

use quorate_cluster::spec::{EtcdCluster, NullFields};

use super::cluster_args::SpecSource;
use super::last_spec;
use crate::hosts::{HostObserver, HostSpec, is_host_home};
use crate::local::home::ClusterHome;

/// Finding the line of a warning takes a pass over the file, which may have very many such fields.
const MAX_WARNINGS: usize = 10;

/// What a file is going to be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileUse {
    /// `quorate up` follows it. On hosts, it changes nothing unless it differs from the last one.
    Followed,
    /// It takes the place of the spec in force, as with `quorate apply`.
    Applied,
}

/// Checks a file against the spec in force that is stored in the home, if there is one.
pub(super) fn check(
    spec: &EtcdCluster,
    source: Option<SpecSource<'_>>,
    home: &ClusterHome,
    file_use: FileUse,
) -> anyhow::Result<()> {
    let Some(source) = source.filter(|it| !find(spec, *it).is_empty()) else { return Ok(()) };
    if is_host_home(home) {
        return check_on_host(spec, source, &HostObserver::open(home.clone())?, file_use);
    }
    if home.dir().join(last_spec::FILE_NAME).try_exists()? {
        return check_on_one_machine(spec, source, &last_spec::read_spec(home)?.0);
    }
    warn(spec, Some(source));
    Ok(())
}

/// Checks a file against the spec in force of a cluster on one machine.
pub(super) fn check_on_one_machine(
    spec: &EtcdCluster,
    source: SpecSource<'_>,
    in_force: &EtcdCluster,
) -> anyhow::Result<()> {
    find(spec, source)
        .without(&in_force.kubernetes_only_fields())
        .check_change(&spec.spec, &in_force.spec)
        .map_err(|error| SpecSource::spec_error(Some(source), error))?;
    warn(spec, Some(source));
    Ok(())
}

/// Checks a file against the newest spec in force that this host has seen.
pub(super) fn check_on_host(
    spec: &EtcdCluster,
    source: SpecSource<'_>,
    observer: &HostObserver,
    file_use: FileUse,
) -> anyhow::Result<()> {
    let refuse = |error| SpecSource::spec_error(Some(source), error);
    let new = HostSpec::new(spec).map_err(refuse)?;
    if file_use == FileUse::Applied || !observer.is_own_file(&new) {
        find(spec, source).check_change(&new.given, &observer.spec().given).map_err(refuse)?;
    }
    warn(spec, Some(source));
    Ok(())
}

/// Prints a warning for each field without a value.
pub(super) fn warn(spec: &EtcdCluster, source: Option<SpecSource<'_>>) {
    let Some(source) = source else { return };
    for warning in find(spec, source).warnings().take(MAX_WARNINGS) {
        eprintln!("warning: {}", SpecSource::spec_error(Some(source), warning));
    }
}

fn find(spec: &EtcdCluster, source: SpecSource<'_>) -> NullFields {
    NullFields::of(source.text).without(&spec.kubernetes_only_fields())
}
