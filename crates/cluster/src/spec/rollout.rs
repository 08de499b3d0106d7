//! `spec.rollout`: its fields and their checks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SpecError;
use super::check::{CheckResult, check_range};

/// How a change of the image, the binary or the settings reaches the members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct RolloutSpec {
    /// For how many seconds the first member has to serve with a change before the others get it.
    /// Default: 30.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 86_400))]
    pub canary_seconds: Option<u64>,
    /// Whether a change waits until the backups of `spec.backup` are up to date. Default: true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_for_backup: Option<bool>,
    /// Any new text, such as the present time, restarts the members one at a time, and has a change
    /// that has failed tried again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub restarted_at: Option<String>,
}

impl RolloutSpec {
    pub(super) fn check(&self) -> CheckResult {
        if self.restarted_at.as_ref().is_some_and(|it| !(1..=63).contains(&it.chars().count())) {
            let (what, fix) = ("this needs 1 to 63 characters", "write the present time");
            return Err(SpecError::at("spec.rollout.restartedAt", what, fix));
        }
        check_range("spec.rollout.canarySeconds", self.canary_seconds, 0, 86_400)
    }
}
