//! Decides which objects of a namespace return, and what the user has to know about them.
//!
//! Writes to the store bypass admission and the allocators of addresses and node ports, so what those
//! would refuse is checked here.

use std::collections::{BTreeMap, HashMap, HashSet};

use quorate_io::proto::mvccpb::KeyValue;

use super::layout::{
    ADDRESSES, CLAIMS, DEFINITIONS, JOBS, Layout, ObjectKey, PODS, SERVICES, VOLUMES,
};
use super::objects::{
    Address, Claim, Job, Metadata, Owner, Service, Undecodable, Volume, decode, decode_metadata,
};
use crate::undelete::plan::Severity::{Caution, Loss, Routine};
use crate::undelete::plan::{EXISTS_AGAIN, Plan, Reason, is_present};
use crate::{Destination, KeyState, OldKeys, Result};

pub(in crate::undelete) const EXPIRED: Reason = Reason::new(Routine, "Expired events, left out");
const OWNED_POD: Reason = Reason::new(Routine, "Pods that are left to their controllers");
const TERMINATING: Reason =
    Reason::new(Caution, "Left out, because they were being deleted already");
const UNDECODED: Reason = Reason::new(
    Caution,
    "Not decoded, so they return unchecked, and kube-apiserver needs their key or format",
);
const LOAD_BALANCER: Reason =
    Reason::new(Caution, "Services whose load balancers do not return, and may get new addresses");
const OWNER_LEFT_OUT: Reason =
    Reason::new(Caution, "The garbage collector deletes these, because their owners do not return");
const OWNER_UNKNOWN: Reason =
    Reason::new(Caution, "The garbage collector deletes these, unless their owners exist");
const VOLUME_UNKNOWN: Reason = Reason::new(Caution, "Claims whose volumes cannot be checked");
const RUNNING_JOB: Reason = Reason::new(Caution, "Jobs that were running, and start new pods");
const STILL_TERMINATING: Reason = Reason::new(
    Loss,
    "Still being deleted; set their volumes to Retain, wait until they are gone, and repeat this",
);
const VOLUME_UNBOUND: Reason =
    Reason::new(Loss, "Claims that are Lost until their volumes name them again");
const BARE_POD: Reason =
    Reason::new(Loss, "Pods that are left out, and have no controller to create them again");
const UNDECODED_POD: Reason =
    Reason::new(Loss, "Pods that are left out, and may have no controller to create them again");
const TAKEN: Reason =
    Reason::new(Loss, "Services that are left out, because an address or node port is taken");
const MAYBE_TAKEN: Reason =
    Reason::new(Loss, "Services that are left out, because an address or node port may be taken");
const VOLUME_GONE: Reason = Reason::new(Loss, "Claims that return without their data");
const UNDEFINED: Reason =
    Reason::new(Loss, "Custom resources that are invisible until their definition exists again");

pub(in crate::undelete) fn make_plan(
    layout: &Layout,
    keys: &OldKeys,
    destination: &Destination,
) -> Result<Plan> {
    let mut planner = Planner {
        layout,
        keys,
        destination,
        plan: Plan::default(),
        allocations: Allocations::read(layout, keys, destination)?,
        definitions: HashMap::new(),
        returning_uids: HashSet::new(),
        left_out_uids: HashSet::new(),
        dependents: Vec::new(),
    };
    for state in destination.compare(keys.in_order_of_creation()) {
        planner.add(&state?)?;
    }
    planner.check_owners();
    Ok(planner.plan)
}

/// Whether both allocate an address to the same Service. kube-apiserver creates a missing allocation
/// as soon as it sees the Service, and may be quicker than the undelete.
pub(in crate::undelete) fn is_same_address(
    layout: &Layout,
    old: &KeyValue,
    current: &KeyValue,
) -> bool {
    let parent = |kv: &KeyValue| decode::<Address>(&kv.value).map(|it| it.spec.parent_ref);
    layout.parse(&old.key).is_some_and(|it| it.resource == ADDRESSES)
        && parent(old).is_ok_and(|it| parent(current) == Ok(it))
}

/// Those addresses and node ports of the former Services that are in use now.
#[derive(Default)]
struct Allocations {
    /// The Service that has each of them, as `NAMESPACE/NAME`.
    holders: BTreeMap<String, Option<String>>,
    /// Says which present Service cannot be decoded, and so may have any of them.
    obstacle: Option<String>,
}

impl Allocations {
    fn read(layout: &Layout, keys: &OldKeys, destination: &Destination) -> Result<Allocations> {
        let (prefix, mut found) = (layout.key(&[SERVICES, ""]), Allocations::default());
        for kv in keys.with_prefix(&prefix) {
            if let Ok(service) = decode::<Service>(&kv?.value) {
                found.holders.extend(service.spec.allocations().map(|it| (it, None)));
            }
        }
        if found.holders.is_empty() {
            return Ok(found);
        }
        destination.visit_prefix(&prefix, |kv| {
            let name = String::from_utf8_lossy(&kv.key[prefix.len()..]);
            match decode::<Service>(&kv.value) {
                Ok(service) => service.spec.allocations().for_each(|allocation| {
                    found.holders.entry(allocation).and_modify(|it| *it = Some(name.to_string()));
                }),
                Err(why) => found.obstacle = Some(format!("the Service {name} is {why}")),
            }
        })?;
        Ok(found)
    }
}

struct Planner<'a> {
    layout: &'a Layout,
    keys: &'a OldKeys,
    destination: &'a Destination,
    plan: Plan,
    allocations: Allocations,
    /// Whether the CustomResourceDefinition of each name exists.
    definitions: HashMap<String, bool>,
    /// Also has those of the objects that are present.
    returning_uids: HashSet<String>,
    left_out_uids: HashSet<String>,
    dependents: Vec<(Box<[u8]>, Vec<Owner>)>,
}

impl Planner<'_> {
    fn add(&mut self, state: &KeyState) -> Result<()> {
        let old = &state.old;
        // An address follows its Service.
        let Some(key) = self.layout.parse(&old.key).filter(|it| it.resource != ADDRESSES) else {
            return Ok(());
        };
        let metadata = decode_metadata(&old.value);
        if let Some((reason, detail)) = self.find_obstacle(state, &key, metadata.as_ref())? {
            self.plan.note_with(reason, &old.key, detail);
            self.left_out_uids.extend(metadata.map(|it| it.uid));
            return Ok(());
        }
        // What is present is checked too, so that a repeated run reports the same.
        match state.current {
            Some(_) => self.plan.present += 1,
            None => self.plan.write(&old.key),
        }
        self.check_definition(old, &key)?;
        let metadata = match metadata {
            Ok(metadata) => metadata,
            Err(why) => {
                let reason = if key.resource == CLAIMS { VOLUME_UNKNOWN } else { UNDECODED };
                self.plan.note_with(reason, &old.key, why.to_string());
                return Ok(());
            }
        };
        match key.resource {
            SERVICES => self.add_addresses(old)?,
            CLAIMS => self.check_volume(old, &key, &metadata.uid)?,
            JOBS if decode::<Job>(&old.value).is_ok_and(|it| it.status.active > 0) => {
                self.plan.note(RUNNING_JOB, &old.key);
            }
            _ => {}
        }
        if !metadata.owner_references.is_empty() {
            self.dependents.push((old.key[..].into(), metadata.owner_references));
        }
        self.returning_uids.insert(metadata.uid);
        Ok(())
    }

    /// Why an object is left out, with details.
    fn find_obstacle(
        &self,
        state: &KeyState,
        key: &ObjectKey<'_>,
        metadata: Result<&Metadata, &Undecodable>,
    ) -> Result<Option<(Reason, String)>> {
        let has_same_uid = |current: &KeyValue| {
            decode_metadata(&current.value)
                .is_ok_and(|now| metadata.is_ok_and(|it| it.uid == now.uid))
        };
        let is_terminating =
            |it: &KeyValue| decode_metadata(&it.value).is_ok_and(|it| it.is_terminating());
        let same = state.current.as_ref().filter(|it| is_present(state) || has_same_uid(it));
        let reason = match (&state.current, key.resource, metadata) {
            _ if same.is_some_and(|it| !is_terminating(it)) => return Ok(None),
            // The containers of a pod are gone, and its address may be another pod's by now.
            (_, PODS, Ok(it)) if it.owner_references.iter().any(|it| it.controller) => OWNED_POD,
            // A finalizer holds it, and no deletion can be taken back.
            (_, _, Ok(it)) if same.is_some() && !it.is_terminating() => STILL_TERMINATING,
            _ if same.is_some() => TERMINATING,
            (Some(_), ..) => EXISTS_AGAIN,
            (None, ..) if state.has_lease_ended => EXPIRED,
            (None, _, Ok(it)) if it.is_terminating() => TERMINATING,
            (None, PODS, Ok(_)) => BARE_POD,
            (None, PODS, Err(why)) => return Ok(Some((UNDECODED_POD, why.to_string()))),
            (None, SERVICES, _) => return self.find_conflict(&state.old, key),
            (None, ..) => return Ok(None),
        };
        Ok(Some((reason, String::new())))
    }

    fn find_conflict(
        &self,
        kv: &KeyValue,
        key: &ObjectKey<'_>,
    ) -> Result<Option<(Reason, String)>> {
        let spec = match decode::<Service>(&kv.value) {
            Ok(service) => service.spec,
            Err(why) => return Ok(Some((MAYBE_TAKEN, why.to_string()))),
        };
        for allocation in spec.allocations() {
            if let Some(Some(holder)) = self.allocations.holders.get(&allocation) {
                return Ok(Some((TAKEN, format!("{allocation}, by {holder}"))));
            }
            if let Some(obstacle) = &self.allocations.obstacle {
                return Ok(Some((MAYBE_TAKEN, obstacle.clone())));
            }
        }
        // An address is allocated before its Service is stored, and other objects can have one too.
        for address in spec.addresses() {
            let allocated = self.destination.get(&self.layout.key(&[ADDRESSES, &address]))?;
            match allocated.map(|it| decode::<Address>(&it.value).map(|it| it.spec.parent_ref)) {
                None => {}
                Some(Ok(it))
                    if (&*it.resource, Some(&*it.namespace), &*it.name)
                        == ("services", key.namespace, key.name) => {}
                Some(Ok(it)) => {
                    return Ok(Some((
                        TAKEN,
                        format!("{address}, by {}/{}", it.namespace, it.name),
                    )));
                }
                Some(Err(why)) => {
                    return Ok(Some((MAYBE_TAKEN, format!("the IPAddress {address} is {why}"))));
                }
            }
        }
        Ok(None)
    }

    /// The addresses were created before their Service, but return after it. kube-apiserver deletes
    /// an address without a Service at once if it is older than a minute (`syncIPAddress`).
    fn add_addresses(&mut self, kv: &KeyValue) -> Result<()> {
        let Ok(Service { spec }) = decode(&kv.value) else { return Ok(()) };
        if spec.kind == "LoadBalancer" {
            self.plan.note(LOAD_BALANCER, &kv.key);
        }
        for address in spec.addresses() {
            let key = self.layout.key(&[ADDRESSES, &address]);
            match (self.keys.get(&key)?, self.destination.get(&key)?) {
                (None, _) => {}
                (Some(_), None) => self.plan.write(&key),
                (Some(_), Some(_)) => self.plan.present += 1,
            }
        }
        Ok(())
    }

    /// A claim binds its volume again if that has its UID or no claim at all (`syncBoundClaim`).
    /// Otherwise it becomes `Lost`. It still returns, or its pod could start with an empty volume.
    fn check_volume(&mut self, claim: &KeyValue, key: &ObjectKey<'_>, uid: &str) -> Result<()> {
        let name = match decode::<Claim>(&claim.value) {
            Ok(it) if it.spec.volume_name.is_empty() => return Ok(()),
            Ok(it) => it.spec.volume_name,
            Err(why) => {
                self.plan.note_with(VOLUME_UNKNOWN, &claim.key, why.to_string());
                return Ok(());
            }
        };
        let volume = self.destination.get(&self.layout.key(&[VOLUMES, &name]))?;
        let (reason, state) = match volume.map(|it| decode::<Volume>(&it.value)) {
            None => (VOLUME_GONE, "gone".to_owned()),
            Some(Err(why)) => (VOLUME_UNKNOWN, why.to_string()),
            Some(Ok(Volume { metadata, spec, status })) => {
                let is_reclaimed = matches!(&*status.phase, "Released" | "Failed")
                    && spec.persistent_volume_reclaim_policy != "Retain";
                match spec.claim_ref.filter(|it| it.uid != uid) {
                    Some(it) if Some(&*it.namespace) == key.namespace && it.name == key.name => {
                        let patch = serde_json::json!({"spec": {"claimRef": {"uid": uid}}});
                        let advice = format!("kubectl patch pv {name} -p '{patch}'");
                        (VOLUME_UNBOUND, format!("intact, and binds again after: {advice}"))
                    }
                    Some(it) => (
                        VOLUME_GONE,
                        format!("bound to another claim, {}/{}", it.namespace, it.name),
                    ),
                    None if metadata.is_terminating() => (VOLUME_GONE, "being deleted".to_owned()),
                    None if is_reclaimed => {
                        let advice = "about to be deleted; set its reclaim policy to Retain";
                        (VOLUME_GONE, advice.to_owned())
                    }
                    None => return Ok(()),
                }
            }
        };
        self.plan.note_with(reason, &claim.key, format!("the volume {name} is {state}"));
        Ok(())
    }

    fn check_definition(&mut self, kv: &KeyValue, key: &ObjectKey<'_>) -> Result<()> {
        let Some(name) = key.definition() else { return Ok(()) };
        if !self.definitions.contains_key(&name) {
            let definition = self.destination.get(&self.layout.key(&[DEFINITIONS, &name]))?;
            self.definitions.insert(name.clone(), definition.is_some());
        }
        if !self.definitions[&name] {
            self.plan.note_with(UNDEFINED, &kv.key, name);
        }
        Ok(())
    }

    /// An unknown owner has no namespace, or could not be decoded.
    fn check_owners(&mut self) {
        for (key, owners) in &self.dependents {
            if owners.iter().any(|it| self.returning_uids.contains(&it.uid)) {
                continue;
            }
            let are_left_out = owners.iter().all(|it| self.left_out_uids.contains(&it.uid));
            let reason = if are_left_out { OWNER_LEFT_OUT } else { OWNER_UNKNOWN };
            let names: Vec<_> =
                owners.iter().map(|it| format!("{} {}", it.kind, it.name)).collect();
            self.plan.note_with(reason, key, names.join(", "));
        }
    }
}
