//! The kinds of objects around the pods, and whether an existing object is as wanted.

use serde_json::Value;

/// How often objects that nobody else should change are read again at most.
pub(crate) const SUPPORTING_OBJECTS_RECHECK_MS: u64 = 60_000;

/// The objects around the pods, the most important one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SupportingObject {
    PeerService,
    ServiceAccount,
    ClientService,
    DisruptionBudget,
    NetworkPolicy,
}

impl SupportingObject {
    /// What ends a conflict about its name, other than moving the other object.
    pub(crate) fn other_fix(self) -> &'static str {
        match self {
            Self::PeerService | Self::ClientService => "create the cluster under another name",
            Self::ServiceAccount => "name an account in spec.podTemplate.serviceAccountName",
            Self::DisruptionBudget => "set spec.podDisruptionBudget.enabled: false",
            Self::NetworkPolicy => "set spec.networkPolicy.enabled: false",
        }
    }
}

/// Whether the existing object has all values of the wanted one. It may have others too.
pub(crate) fn is_applied(wanted: &Value, live: &Value) -> bool {
    match (wanted, live) {
        (Value::Object(wanted), Value::Object(live)) => wanted.iter().all(|(key, value)| {
            live.get(key).map_or(value.is_null(), |live| is_applied(value, live))
        }),
        (Value::Array(wanted), Value::Array(live)) => {
            wanted.len() == live.len()
                && wanted.iter().zip(live).all(|(wanted, live)| is_applied(wanted, live))
        }
        (wanted, live) => wanted == live,
    }
}
