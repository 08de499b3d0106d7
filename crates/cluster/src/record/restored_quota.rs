//! The default quota of a restored cluster, which fits its data. It is chosen once and recorded with the
//! founding, so that every member has the same one, whenever it starts.

use quorate_types::DEFAULT_QUOTA_BYTES;

use crate::backup::RestoreStatus;
use crate::spec::ClusterSpec;
use crate::{Defaults, Founding, Wanted};

/// A quota that is fitted to data is a multiple of this.
const STEP_BYTES: u64 = 1 << 30;

impl Founding {
    /// Records what `spec.restore` has brought. The quota leaves as much room for history and growth as
    /// the data takes.
    pub fn set_restore(&mut self, status: RestoreStatus) {
        let fitted = status.bytes.saturating_mul(2).div_ceil(STEP_BYTES).saturating_mul(STEP_BYTES);
        let has_safe_defaults = Defaults::of(self.id) == Defaults::Safe;

        self.default_quota_bytes = has_safe_defaults.then_some(fitted.max(DEFAULT_QUOTA_BYTES));
        self.restore = Some(Box::new(status));
    }
}

impl Wanted {
    /// Gives the members [`Founding::default_quota_bytes`], unless `spec` has a quota. The engines' own
    /// default is not written out. This can be called again with other values.
    pub fn follow_default_quota(&mut self, spec: &ClusterSpec, default_bytes: Option<u64>) {
        let raised = default_bytes.filter(|bytes| *bytes > DEFAULT_QUOTA_BYTES);
        self.options.quota_backend_bytes = spec.quota_bytes().or(raised);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterId;

    const GIB: u64 = 1 << 30;

    fn quota(defaults: Defaults, spec: &str, bytes: u64) -> Option<u64> {
        let status =
            serde_json::json!({"source": "/b", "revision": 2, "firstRevision": 2, "bytes": bytes});
        let mut founding =
            Founding { id: defaults.founding_id(1), ..Founding::external(ClusterId(1)) };
        founding.set_restore(serde_json::from_value(status).unwrap());

        let spec: ClusterSpec = serde_yaml::from_str(spec).unwrap();
        let mut wanted = Wanted::external("db", [].into(), crate::UpkeepPolicy::default());
        wanted.follow_default_quota(&spec, founding.default_quota_bytes);
        wanted.options.quota_backend_bytes
    }

    #[test]
    fn a_restored_cluster_has_room_for_twice_its_data_unless_its_spec_has_a_quota() {
        assert_eq!(quota(Defaults::Safe, "{}", GIB), None);
        assert_eq!(quota(Defaults::Safe, "{}", GIB + 1), Some(3 * GIB));
        assert_eq!(quota(Defaults::Safe, "{}", 5 * GIB), Some(10 * GIB));
        assert_eq!(
            quota(Defaults::Safe, "options: {quotaBackendBytes: 6Gi}", 5 * GIB),
            Some(6 * GIB)
        );
        assert_eq!(quota(Defaults::Former, "{}", 5 * GIB), None);
    }

    #[test]
    fn a_founding_of_0_4_has_neither_a_restore_nor_a_quota() {
        let stored = serde_json::json!({
            "id": "1f", "token": "db-restored-1f", "nodes": {}, "started": [], "cluster": "a",
        });
        let founding: Founding = serde_json::from_value(stored).unwrap();
        assert_eq!((founding.restore, founding.default_quota_bytes), (None, None));
    }
}
