//! The part of a turn that applies the users, and moves the members between plain text and TLS.

use std::borrow::Borrow;

use quorate_cluster::Observed;
use quorate_cluster::auth::{AuthChange, AuthPhase, AuthStatus};
use quorate_cluster::moves::MoveStatus;
use quorate_plan::Step;
use quorate_plan::security::TlsSituation;

use crate::auth::{AuthTarget, Declared};
use crate::{Executor, Members, Outcome};

/// Returns the refusal if the progress could not be recorded.
pub(crate) async fn advance<E: Executor>(
    executor: &mut E,
    seen: &E::Observation,
    step: &Step,
    auth_changes: &mut Vec<AuthChange>,
) -> Result<Option<Outcome>, E::Error> {
    let observed: &Observed = seen.borrow();
    let (recorded, is_done) = (executor.recorded_security()?, *step == Step::Done);
    let (mut progress, goal) = (recorded.clone(), executor.tls_goal());
    progress.auth = recorded.auth.as_ref().and_then(AuthStatus::without_section);
    // A standby has the users of its source. Those of the spec wait for the promotion.
    if observed.move_status().is_some_and(MoveStatus::refuses_writes) {
        progress.auth = recorded.auth.clone().filter(|it| it.phase == AuthPhase::Applied);
    } else if let Some(spec) = executor.spec().auth.clone() {
        let status = progress.auth.insert(recorded.auth.clone().unwrap_or_default());
        status.add_declared(&spec);
        // New names are recorded in one turn and created in the next (safety 41).
        if recorded.auth.as_ref() != Some(status) {
            status.phase = AuthPhase::Applying;
        } else if let Some(list) = observed.members.known()
            && let Some(passwords) = executor.read_passwords(&spec).await
        {
            let Members { client, endpoints, auth, .. } = executor.members(seen);
            let may_enable = recorded.may_enable_auth();
            let may_disable = recorded.may_disable_auth(&goal);
            let target = AuthTarget {
                client,
                endpoints: &endpoints,
                cluster: list.cluster,
                may_enable,
                may_disable,
            };
            *auth_changes = auth.reconcile(target, Declared { spec, passwords }, status).await;
        }
    }
    let is_settled = is_done && !progress.tls.has_reached(&goal) && executor.can_move_tls(seen);
    let is_auth_enabled =
        if is_settled { is_auth_enabled(executor.members(seen)).await } else { None };
    if is_auth_enabled == Some(false) && executor.spec().auth.is_none() {
        progress.auth = None;
    }
    let nodes = &observed.nodes_with_leader_last();
    let enables_auth = executor.spec().enables_auth();
    let situation = TlsSituation { goal: &goal, is_settled, enables_auth, is_auth_enabled, nodes };
    progress.move_tls(situation);
    if progress == recorded { Ok(None) } else { executor.record_security(seen, progress).await }
}

async fn is_auth_enabled(Members { client, endpoints, .. }: Members<'_>) -> Option<bool> {
    let endpoint = client.endpoint_with_quorum(&endpoints).await.ok()?;
    client.is_auth_enabled(endpoint).await.ok()
}
