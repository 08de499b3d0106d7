//! Reads which defaults the cluster in a home was founded with (safety 60).

use quorate_cluster::Defaults;

use super::{ClusterHome, ClusterHomeError};

impl ClusterHome {
    /// The defaults of the cluster in this home; `None` if there has been none yet.
    ///
    /// # Errors
    ///
    /// Those of [`Self::read_record`].
    pub fn read_defaults(&self) -> Result<Option<Defaults>, ClusterHomeError> {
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
    pub fn read_defaults_of_data(&self) -> Option<Defaults> {
        let nodes = self.nodes().ok()?;
        let stamp = nodes.iter().find_map(|node| {
            let home = self.node_home(node);
            home.read_stamp().ok().flatten().or_else(|| home.read_stamp_in_data_dir().ok()?)
        })?;
        Some(stamp.founding.map_or(Defaults::Former, Defaults::of))
    }
}
