//! Applies the objects around the pods: the Services, the service account, the network policy and the
//! disruption budget. One whose name somebody else has taken is reported, and stops no repair.

use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use quorate_cluster::spec::SpecError;
use quorate_plan::Step;
use serde_json::Value;

use super::housekeeping::is_volume_being_deleted;
use super::status::Blocked;
use super::turn::TurnPlan;
use super::writes::Object;
use super::{
    Notice, PodExecutor, PodsError, SPEC_REFUSED, SupportingObjectInputs, budget, with_retries,
};

/// The reason in the status and in Events while somebody else's object has a name that is needed.
pub(super) const NAME_TAKEN: &str = "NameTaken";
/// How often objects that nobody else should change are read again at most.
pub(super) const SUPPORTING_OBJECTS_RECHECK_MS: u64 = 60_000;
/// The same while a name is taken. No watch reports that somebody else's object was deleted.
const TAKEN_NAME_RECHECK_MS: u64 = 5_000;

/// The objects around the pods, the most important one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SupportingObject {
    PeerService,
    ServiceAccount,
    ClientService,
    DisruptionBudget,
    NetworkPolicy,
}

impl SupportingObject {
    /// What ends a conflict about its name, other than moving the other object.
    fn other_fix(self) -> &'static str {
        match self {
            Self::PeerService | Self::ClientService => "create the cluster under another name",
            Self::ServiceAccount => "name an account in spec.podTemplate.serviceAccountName",
            Self::DisruptionBudget => "set spec.podDisruptionBudget.enabled: false",
            Self::NetworkPolicy => "leave out spec.networkPolicy",
        }
    }
}

impl PodExecutor {
    /// Applies the objects when a value that they are made from has changed, or they themselves may
    /// have.
    pub(super) async fn apply_supporting_objects(
        &mut self,
        TurnPlan { wanted, seen, step, raw }: TurnPlan<'_>,
    ) -> Result<(), PodsError> {
        // While the member list cannot be read, the last known number applies.
        let budgeted_members = budget::budgeted_members(wanted, seen)
            .or_else(|| self.cache.supporting_objects_applied.and_then(|it| it.0.budgeted_members));
        let has_deleted_volumes_in_use =
            self.status().places.values().any(|place| is_volume_being_deleted(place, raw));
        let pauses_member = matches!(step, Step::Upkeep(it) if it.paused_member().is_some())
            || seen.upkeep.paused().next().is_some();
        let now = SupportingObjectInputs {
            generation: self.object.metadata.generation,
            budgeted_members,
            must_all_pods_stay: has_deleted_volumes_in_use || pauses_member,
        };
        let interval = if self.problems.taken_names.is_empty() {
            SUPPORTING_OBJECTS_RECHECK_MS
        } else {
            TAKEN_NAME_RECHECK_MS
        };
        let applied = self.cache.supporting_objects_applied;
        if applied.is_some_and(|(then, at)| then == now && !self.is_recheck_due(at, interval)) {
            return Ok(());
        }
        let (peers, clients, account) = (
            self.builder().peer_service()?,
            self.builder().client_service()?,
            self.builder().service_account()?,
        );
        let template = self.object.spec.pod_template.as_ref();
        let has_own_account = template.is_some_and(|it| it.service_account_name.is_some());
        let result = match self.apply_if_changed(&account).await {
            Err(PodsError::NameTaken(_)) if has_own_account => Ok(()),
            result => result,
        };
        self.note_taken_name(SupportingObject::ServiceAccount, result)?;
        let result = self.apply_if_changed(&peers).await;
        self.note_taken_name(SupportingObject::PeerService, result)?;
        let result = self.apply_client_service(&clients).await;
        self.note_taken_name(SupportingObject::ClientService, result)?;
        let result = Box::pin(self.reconcile_network_policy()).await;
        self.note_taken_name(SupportingObject::NetworkPolicy, result)?;
        let result = self.apply_or_delete_budget(now).await;
        self.note_taken_name(SupportingObject::DisruptionBudget, result)?;
        self.detect_budget_conflict(raw).await?;
        self.cache.supporting_objects_applied = Some((now, seen.now));
        Ok(())
    }

    /// Remembers whether the name of an object is taken, and returns any other error.
    fn note_taken_name(
        &mut self,
        object: SupportingObject,
        result: Result<(), PodsError>,
    ) -> Result<(), PodsError> {
        match result {
            Ok(()) => drop(self.problems.taken_names.remove(&object)),
            Err(PodsError::NameTaken(taken)) => {
                let sentence = format!("{taken}, or {}", object.other_fix());
                self.problems.taken_names.insert(object, sentence);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// All names that are taken, each with its fix.
    pub(super) fn describe_taken_names(&self) -> Option<String> {
        self.problems.taken_names.values().cloned().reduce(|all, it| format!("{all}; {it}"))
    }

    pub(super) fn blocked_by_taken_names(&self) -> Option<Blocked> {
        Some(Blocked::from_sentence(NAME_TAKEN, &self.describe_taken_names()?, ""))
    }

    /// Set while new pods would get no host names, or would run under somebody else's account. No
    /// cluster is founded then, and no member that serves is stopped.
    pub(super) fn taken_name_that_pods_need(&self) -> Option<&String> {
        let needed = [SupportingObject::PeerService, SupportingObject::ServiceAccount];
        needed.iter().find_map(|it| self.problems.taken_names.get(it))
    }

    /// Applies the Service for clients. The members do not depend on it, so a refusal, such as by a
    /// quota of load balancers, is reported and does not stop their repair.
    async fn apply_client_service(&mut self, service: &Service) -> Result<(), PodsError> {
        let Err(error) = self.apply_if_changed(service).await else {
            self.problems.refused_client_service = None;
            return Ok(());
        };
        let Some(why) = error.rejection_message() else { return Err(error) };
        let fix = "change this field, or the quota or policy that refuses it";
        let refusal = SpecError::at("spec.clientService", why, fix);
        self.problems.notice = Some(Notice { reason: SPEC_REFUSED, message: refusal.to_string() });
        self.problems.refused_client_service = Some(refusal);
        Ok(())
    }

    /// Applies an object, unless the existing one already has all its values.
    pub(super) async fn apply_if_changed<K: Object>(
        &mut self,
        object: &K,
    ) -> Result<(), PodsError> {
        let (api, name) = (self.api::<K>(), object.name_any());
        let live = with_retries(|| api.get_opt(&name)).await;
        let live = live.map_err(PodsError::api_error("read an object that pods need"))?;
        self.apply_if_changed_from(object, live.as_ref()).await
    }

    /// The same as [`Self::apply_if_changed`], for an object that was just read.
    pub(super) async fn apply_if_changed_from<K: Object>(
        &mut self,
        object: &K,
        live: Option<&K>,
    ) -> Result<(), PodsError> {
        let (name, generation) = (object.name_any(), self.object.metadata.generation);
        let last_applied = self.cache.supporting_objects_applied;
        let is_changed = last_applied.is_some_and(|(then, _)| then.generation != generation);
        let is_applied = is_applied(
            &serde_json::to_value(object).unwrap_or_default(),
            &serde_json::to_value(live).unwrap_or_default(),
        );
        // After a change of the spec the object is applied in any case, which also removes fields
        // that the spec no longer sets. Once is enough: no step is taken until all objects are
        // applied, and a failing API server seldom accepts so many writes in a row.
        let is_current = self.cache.applied_generations.get(&name) == Some(&generation);
        if is_applied && (!is_changed || is_current) {
            return Ok(());
        }
        self.apply(object, live, "apply an object that pods need").await?;
        if !is_applied
            && !is_changed
            && last_applied.is_some()
            && name == self.names.client_service()
            && self.problems.refused_client_service.is_none()
            && !self.problems.taken_names.contains_key(&SupportingObject::ClientService)
        {
            let message = format!(
                "the Service {name} was changed by hand, and is again as the spec says: what it is \
                 to be stands in spec.clientService; for anything else, make a Service of your own"
            );
            self.problems.notice = Some(Notice { reason: "Undone", message });
        }
        self.cache.applied_generations.insert(name, generation);
        Ok(())
    }
}

/// Whether the existing object has all values of the wanted one. It may have others too.
pub(super) fn is_applied(wanted: &Value, live: &Value) -> bool {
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
