//! `steps.json` in a cluster's home: the last steps of `quorate up`, which on Kubernetes are Events.

use quorate_cluster::Timestamp;
use quorate_plan::Step;
use quorate_reconcile::{Outcome, Turn};
use serde::{Deserialize, Serialize};

use super::status_files::StoredStatus;

const MAX_STEPS: usize = 50;
/// A step can quote the error with which a node has ended.
const MAX_TEXT_CHARS: usize = 900;

/// The last steps, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StepLog(pub(crate) Vec<PastStep>);

/// A step that was carried out, an obstacle, or the end of an operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PastStep {
    pub(crate) at: Timestamp,
    pub(crate) text: String,
    pub(crate) is_warning: bool,
}

impl StoredStatus for StepLog {
    const FILE_NAME: &'static str = "steps.json";
}

impl StepLog {
    /// Returns false if the turn has brought nothing new.
    pub(crate) fn add(&mut self, turn: &Turn, at: Timestamp) -> bool {
        let text = match &turn.step {
            _ if turn.outcome != Outcome::Done => return false,
            Step::Done if turn.report.is_ready() => turn.why.to_owned(),
            Step::Done | Step::Wait { .. } => return false,
            Step::Blocked { why } => why.message(),
            step => format!("{step}: {}", turn.why),
        };
        let text: String = text.chars().take(MAX_TEXT_CHARS).collect();
        if self.0.last().is_some_and(|it| it.text == text) {
            return false;
        }
        // The new step has to stay the last one if the clock was set back.
        let at = self.0.last().map_or(at, |it| it.at.max(at));
        self.merge([PastStep { at, text, is_warning: matches!(turn.step, Step::Blocked { .. }) }]);
        true
    }

    /// Adds steps, such as those of another host. All agents note the same obstacles, which are kept once.
    pub(crate) fn merge(&mut self, steps: impl IntoIterator<Item = PastStep>) {
        self.0.extend(steps);
        self.0.sort_by_key(|it| it.at);
        self.0.dedup_by(|later, earlier| later.text == earlier.text);
        self.0.drain(..self.0.len().saturating_sub(MAX_STEPS));
    }
}
