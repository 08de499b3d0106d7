//! What a cluster reports of a move from or to another one, and what it can be asked to do about it.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Fault;
use crate::time::parse_time;

/// How far a move has come.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[schemars(inline)]
pub enum MovePhase {
    /// The standby has no whole copy of the source.
    #[default]
    Copying,
    /// It applies the source's changes.
    Following,
    /// An attempt to promote it is under way.
    Switching,
    /// It has taken the source's place.
    Promoted,
    /// The cluster has data of its own, so `spec.standby` has no effect.
    Ignored,
    /// The cluster refuses its clients, because an etcd may have taken its place.
    HandedOver,
}

/// The state of a standby or of a hand-over.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase", default)]
#[schemars(inline)]
#[allow(clippy::struct_excessive_bools, reason = "each is independent of the others")]
pub struct MoveStatus {
    /// Copying, Following, Switching, Promoted, Ignored (the cluster has data of its own) or `HandedOver`.
    #[schemars(with = "String")]
    pub phase: MovePhase,
    /// The ID of the cluster that is followed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// Whether clients are passed on to the source.
    pub relays: bool,
    /// Whether they are, and no member of the source answers the member that has reported this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_source: bool,
    /// Whether the source refuses clients without a certificate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub source_requires_certificates: bool,
    /// What needs a person, and what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The same, with each cause and its fix apart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<Fault>,
    /// The standby has all writes before this time. On Kubernetes, this and the next two fields are
    /// updated only every five minutes while nothing else changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub complete_until: Option<String>,
    /// How long the source's last writes took to arrive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_millis: Option<u64>,
    /// The watch and keep-alive streams on the source, including relayed ones, but not those of Quorate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_streams: Option<u64>,
    /// The last comparison of the hashes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_comparison: Option<HashComparison>,
    /// After a promotion, the ID of the alarm that stops the source's writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<String>,
    /// Whether that promotion was forced, so that the source may have later writes.
    pub forced: bool,
}

/// A comparison of a standby's keys and history with its source's.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[schemars(inline)]
pub struct HashComparison {
    /// When it was made.
    pub time: String,
    /// The revision that was compared.
    pub revision: i64,
    /// The result.
    pub equal: bool,
}

impl MoveStatus {
    /// The cause of the fault of a standby whose members were started without their source.
    pub const NO_SOURCE: &str =
        "spec.standby was removed before a promotion, so all clients are refused";

    /// Whether the members could neither fence their source nor see that it still runs.
    pub fn has_no_source(&self) -> bool {
        self.faults().iter().any(|it| it.cause.starts_with(Self::NO_SOURCE))
    }

    /// What needs a person. A status that was stored before 0.3, or that cannot be read, has only a sentence.
    pub fn faults(&self) -> Vec<Fault> {
        match &self.problem {
            Some(problem) if self.faults.is_empty() => vec![Fault::without_fix(problem)],
            _ => self.faults.clone(),
        }
    }

    /// Whether only the source changes the keys.
    pub fn is_standby(&self) -> bool {
        matches!(self.phase, MovePhase::Copying | MovePhase::Following | MovePhase::Switching)
    }

    /// Whether the cluster's own keys and users cannot be changed.
    pub fn refuses_writes(&self) -> bool {
        self.is_standby() || self.phase == MovePhase::HandedOver
    }

    /// Whether the phase will end by itself.
    pub fn is_under_way(&self) -> bool {
        matches!(self.phase, MovePhase::Copying | MovePhase::Switching) && self.problem.is_none()
    }

    /// The same without what changes all the time.
    #[must_use]
    pub fn without_figures(&self) -> MoveStatus {
        MoveStatus { complete_until: None, lag_millis: None, source_streams: None, ..self.clone() }
    }

    /// Whether a status that has `written` needs this one.
    pub fn outdates(&self, written: &MoveStatus) -> bool {
        let millis = |it: &MoveStatus| {
            it.complete_until.as_deref().and_then(parse_time).map_or(0, |it| it.0)
        };
        self.without_figures() != written.without_figures()
            || millis(self).abs_diff(millis(written)) > 300_000
    }
}

impl fmt::Display for MoveStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe_phase())?;
        self.problem.iter().try_for_each(|it| write!(f, "; {it}"))
    }
}

impl MoveStatus {
    /// The state without the problems, as the end of a sentence that begins with "It is".
    pub fn describe_phase(&self) -> String {
        let source =
            self.source.as_ref().map_or("the source".to_owned(), |it| format!("cluster {it}"));
        let mut parts = vec![match self.phase {
            MovePhase::Copying => format!("copying {source}"),
            MovePhase::Following if self.problem.is_some() => format!("a standby of {source}"),
            MovePhase::Following => format!("following {source}"),
            MovePhase::Switching => format!("switching over from {source}"),
            MovePhase::Promoted => format!("promoted in the place of {source}"),
            MovePhase::Ignored => "no standby".to_owned(),
            MovePhase::HandedOver => "handed over to etcd".to_owned(),
        }];
        if self.is_standby() {
            // Nothing is relayed before the source is known.
            let relays = self.relays && self.source.is_some();
            parts
                .push(if relays { "clients are relayed" } else { "writes are refused" }.to_owned());
            parts.extend(self.lag_millis.map(|it| format!("lag {}.{:03} s", it / 1000, it % 1000)));
            parts.extend(
                self.last_comparison
                    .iter()
                    .filter(|it| it.equal)
                    .map(|it| format!("hashes equal at {}", it.time)),
            );
        }
        parts.join("; ")
    }
}

/// What root asks of the leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum MoveRequest {
    /// A planned promotion.
    Promote {
        /// Whether only the obstacles are wanted.
        only_checks: bool,
        /// Whether other clients may have streams on the source.
        allows_direct_clients: bool,
        /// Whether relayed clients may need another scheme or other certificates than for the source.
        #[serde(default)]
        allows_other_tls: bool,
    },
    /// A promotion without the source.
    ForcePromote,
    /// Refuse all clients, or with `false` serve them again.
    HandOver(bool),
}

/// The leader's answer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MoveAnswer {
    /// Why it was not done, each with the fix. Empty after a success.
    pub obstacles: Vec<String>,
    /// The cluster's revision afterwards.
    pub revision: i64,
    /// How long a switch has held the clients, whether or not it has succeeded.
    pub pause_millis: Option<u64>,
}
