//! What a cluster's home adds to its file: the cluster's defaults, and the protections in force for
//! which the file has no section (safety 60, 61).

use quorate_agent::RunError;
use quorate_agent::cluster_file::{self, SpecSource, last_spec};
use quorate_agent::home::{ClusterHome, RecordFile};
use quorate_cluster::spec::{ClusterSpec, EtcdCluster};
use quorate_cluster::{Defaults, Wanted};

/// What comes into force if a cluster file is accepted.
pub(crate) struct Successor {
    pub(crate) spec: EtcdCluster,
    /// The same with its defaults filled in, without TLS.
    pub(crate) wanted: Wanted,
    /// What `cluster.json` has to have for it.
    pub(crate) record: RecordFile,
    /// The paths of the sections that are not from the file.
    pub(crate) kept_sections: Vec<&'static str>,
}

impl Successor {
    /// Completes and checks a cluster file. Nothing is written. `in_force` is the spec that a running
    /// `up` follows; without it, the copy in the home counts.
    pub(crate) fn find(
        home: &ClusterHome,
        file: &EtcdCluster,
        source: Option<SpecSource<'_>>,
        in_force: Option<&ClusterSpec>,
    ) -> Result<Successor, RunError> {
        let refuse = |error| SpecSource::spec_error(source, error);
        let defaults = home.read_defaults()?;
        let in_force = match (defaults, in_force) {
            // Before a bootstrap there is nothing to protect, and any mistake can be taken back.
            (None, _) => None,
            (Some(_), Some(followed)) => Some(followed.clone()),
            (Some(_), None) => last_spec::read_spec_in_force(home, &file.spec).map_err(refuse)?,
        };

        let spec = EtcdCluster { spec: file.spec.succeeding(in_force.as_ref()), ..file.clone() };
        let recorded = home.read_record()?;
        let (mut wanted, record) = cluster_file::resolve_spec(&spec, source, recorded.as_ref())?;
        wanted.follow_defaults(defaults.unwrap_or(Defaults::Safe));
        spec.spec.check_with_defaults_on_hosts(&wanted).map_err(refuse)?;

        let kept_sections = file.spec.kept_sections(in_force.as_ref());
        Ok(Successor { spec, wanted, record, kept_sections })
    }
}
