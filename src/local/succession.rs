//! What a cluster's home adds to its file: the cluster's defaults, and the protections in force for
//! which the file has no section (safety 60, 61).

use quorate_cluster::backup::BackupStatus;
use quorate_cluster::spec::{ClusterSpec, EtcdCluster, SpecError};
use quorate_cluster::tls::TlsStatus;
use quorate_cluster::{Defaults, Wanted};

use super::cluster_file::{self, SpecSource};
use super::home::{ClusterHome, ClusterHomeError, RecordFile};
use super::{RunError, last_spec};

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

impl ClusterHome {
    /// The defaults of the cluster in this home; `None` if there has been none yet.
    pub(crate) fn read_defaults(&self) -> Result<Option<Defaults>, ClusterHomeError> {
        if let Some(file) = self.read_record()? {
            if let Some(founding) = file.record.founding {
                return Ok(Some(Defaults::of(founding.id)));
            }
            if let Some(recovery) = file.recovery {
                return Ok(Some(recovery.former_founding.map_or(Defaults::Former, Defaults::of)));
            }
        }
        Ok(self.read_defaults_of_data())
    }

    /// The defaults according to the nodes' stamps, for a home that has lost its record. Data whose
    /// stamp cannot be read is not started, so it needs none.
    pub(crate) fn read_defaults_of_data(&self) -> Option<Defaults> {
        let nodes = self.nodes().ok()?;
        let stamp = nodes.iter().find_map(|node| {
            let home = self.node_home(node);
            home.read_stamp().ok().flatten().or_else(|| home.read_stamp_in_data_dir().ok()?)
        })?;
        Some(stamp.founding.map_or(Defaults::Former, Defaults::of))
    }

    /// Completes and checks a cluster file. Nothing is written. `in_force` is the spec that a running
    /// `up` follows; without it, the copy in the home counts.
    pub(crate) fn find_successor(
        &self,
        file: &EtcdCluster,
        source: Option<SpecSource<'_>>,
        in_force: Option<&ClusterSpec>,
    ) -> Result<Successor, RunError> {
        let refuse = |error| SpecSource::spec_error(source, error);
        let defaults = self.read_defaults()?;
        let in_force = match (defaults, in_force) {
            // Before a bootstrap there is nothing to protect, and any mistake can be taken back.
            (None, _) => None,
            (Some(_), Some(followed)) => Some(followed.clone()),
            (Some(_), None) => self.read_spec_in_force(&file.spec).map_err(refuse)?,
        };

        let spec = EtcdCluster { spec: file.spec.succeeding(in_force.as_ref()), ..file.clone() };
        let recorded = self.read_record()?;
        let (mut wanted, record) = cluster_file::resolve_spec(&spec, source, recorded.as_ref())?;
        wanted.follow_defaults(defaults.unwrap_or(Defaults::Safe));
        spec.spec.check_with_defaults_on_hosts(&wanted).map_err(refuse)?;

        let kept_sections = file.spec.kept_sections(in_force.as_ref());
        Ok(Successor { spec, wanted, record, kept_sections })
    }

    /// The copy of the spec in force. If that is lost, the file has to say what becomes of each
    /// protection of which the home has a trace.
    pub(crate) fn read_spec_in_force(
        &self,
        file: &ClusterSpec,
    ) -> Result<Option<ClusterSpec>, SpecError> {
        if let Ok((saved, _)) = last_spec::read_spec(self) {
            return Ok(Some(saved.spec));
        }

        let has_tls = matches!(self.read_status::<TlsStatus>(), Ok(Some(tls)) if tls.uses_tls());
        let has_backups = matches!(self.read_status::<BackupStatus>(), Ok(Some(_)));
        let path = match &file.backup {
            _ if has_tls && file.tls.is_none() => "spec.tls",
            None if has_backups => "spec.backup",
            _ => return Ok(None),
        };
        let copy = self.dir().join(last_spec::FILE_NAME);
        let what = format!("this is in force, and its copy in {} is lost", copy.display());
        Err(SpecError::at(path, what, "write the section again"))
    }
}
