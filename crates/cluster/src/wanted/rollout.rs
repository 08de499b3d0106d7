//! How a change of the members' program or settings is to reach them (safety 49).

use crate::spec::ClusterSpec;

/// `spec.rollout` with its defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RolloutPolicy {
    /// How long the canary has to serve.
    pub canary_seconds: u64,
    /// The backups that a change waits for.
    pub backups: Option<BackupMode>,
    /// Members that were started before this text was set are restarted.
    pub restarted_at: Option<String>,
}

impl Default for RolloutPolicy {
    fn default() -> Self {
        RolloutPolicy { canary_seconds: 30, backups: None, restarted_at: None }
    }
}

impl RolloutPolicy {
    /// Whether a node has to restart that was started while `restarted_at` had this value.
    pub fn asks_for_restart(&self, at_start: Option<&str>) -> bool {
        self.restarted_at.is_some() && self.restarted_at.as_deref() != at_start
    }
}

/// What the backup job stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BackupMode {
    /// Fulls and all changes, so the moment before a change can be restored without a new full.
    Continuous,
    /// Only fulls.
    FullsOnly,
}

impl ClusterSpec {
    /// `spec.rollout` with its defaults filled in.
    pub fn rollout_policy(&self) -> RolloutPolicy {
        let given = self.rollout.clone().unwrap_or_default();
        let backups = match &self.backup {
            None => None,
            Some(_) if given.wait_for_backup == Some(false) => None,
            Some(backup) if backup.changes_seconds() == 0 => Some(BackupMode::FullsOnly),
            Some(_) => Some(BackupMode::Continuous),
        };

        RolloutPolicy {
            canary_seconds: given.canary_seconds.unwrap_or(RolloutPolicy::default().canary_seconds),
            backups,
            restarted_at: given.restarted_at,
        }
    }
}
