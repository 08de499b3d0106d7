//! What a rule of the planner answers, and which of several answers counts.

use crate::step::Step;

/// What a rule answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RuleOutcome {
    /// Take this step now.
    Act(Step),
    /// The rule has something to do, but not yet. The step is a [`Step::Wait`] or [`Step::Blocked`]
    /// that says why. Later rules may still act.
    Hold(Step),
    /// The rule has nothing to do.
    Pass,
}

impl RuleOutcome {
    /// The first [`RuleOutcome::Act`], or else the first [`RuleOutcome::Hold`].
    pub(crate) fn first_act_or_hold(outcomes: impl Iterator<Item = RuleOutcome>) -> RuleOutcome {
        let mut held = RuleOutcome::Pass;
        for outcome in outcomes {
            match outcome {
                RuleOutcome::Act(_) => return outcome,
                RuleOutcome::Hold(_) if held == RuleOutcome::Pass => held = outcome,
                RuleOutcome::Hold(_) | RuleOutcome::Pass => {}
            }
        }
        held
    }
}
