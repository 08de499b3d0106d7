//! Keeps a standby's settings in force while clients or a fence depend on them, whatever the spec says
//! (safety 52).
//!
//! The reconciler records `spec.standby`, because it may restart with a spec that lacks it while no member
//! runs that could be asked.

use serde::{Deserialize, Serialize};

use crate::spec::{StandbyClients, StandbySpec};
use crate::tls::TlsStage;

/// What a reconciler persists of a cluster while it is a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a stored fact of its own")]
pub struct StandbyRecord {
    /// The last `spec.standby` that was in force.
    pub spec: StandbySpec,
    /// Whether an attempt to promote the cluster may have left a fence on the source.
    pub is_switching: bool,
    /// As the members have last reported it while they knew the source.
    pub source_requires_certificates: bool,
    /// Whether the members have yet to reach the source. Nothing in their data says then that they are a standby.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_source: bool,
    /// Whether only `spec.standby` has the members refuse clients without a certificate, as the source does.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub guards_clients: bool,
}

impl StandbyRecord {
    /// Whether this value of `spec.standby` would end the relay without saying so.
    pub fn holds_relay(&self, given: Option<&StandbySpec>) -> bool {
        !self.awaits_source
            && self.spec.relays()
            && given.is_none_or(|it| !it.relays() && it.end_relay != Some(true))
    }

    /// What members are started with in the place of `given`; `None` if that can be followed.
    pub fn substitute(&self, given: Option<&StandbySpec>) -> Option<StandbySpec> {
        let holds_relay = self.holds_relay(given);
        match given {
            Some(given) => holds_relay
                .then(|| StandbySpec { clients: Some(StandbyClients::Relay), ..given.clone() }),
            // Only a member that knows the source can lift the fence, and an empty or a guarded one would let
            // everybody in.
            None => (holds_relay || self.is_switching || self.awaits_source || self.guards_clients)
                .then(|| self.spec.clone()),
        }
    }
}

/// What the spec asks of a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WantedStandby {
    /// `spec.standby`.
    pub given: Option<StandbySpec>,
    /// See [`StandbyRecord::substitute`].
    pub substitute: Option<StandbySpec>,
    /// The stage of TLS that the members move towards.
    pub tls_goal: TlsStage,
}

impl WantedStandby {
    /// The `spec.standby` that members are started with.
    pub fn in_force(&self) -> Option<&StandbySpec> {
        self.substitute.as_ref().or(self.given.as_ref())
    }
}
