//! Brings back a deleted prefix or Kubernetes namespace, while all else keeps its present state.
//!
//! 1. `moment` searches the backups for the revision before the deletion.
//! 2. The keys of that revision are read, and compared with the cluster. The result is a [`Plan`].
//! 3. On request, the missing keys are written in the order of their creation, each only if it is
//!    still absent.
//!
//! Nothing is recorded between runs. The search looks only for deletions, and a run only creates
//! keys, so a run after a killed one finds the same moment, and writes the remaining keys.
//!
//! `kubernetes` has all that is known of Kubernetes.

mod kubernetes;
mod moment;
mod plan;

use quorate_io::proto::mvccpb::KeyValue;

use self::kubernetes::{ControllerLease, Layout};
pub use self::kubernetes::{DEFAULT_ETCD_PREFIX, Namespace};
pub use self::moment::{Deletion, Moment};
use self::plan::{EXISTS_AGAIN, LEASE_ENDED, TOO_LARGE};
pub use self::plan::{Note, Plan, Reason, Severity};
use crate::{BackupError, Destination, OldKeys, Point, PutOutcome, Reader, Result};

/// What was deleted.
#[derive(Clone, Debug)]
pub enum Target {
    /// The keys that begin with these bytes.
    Prefix(Vec<u8>),
    /// A namespace with its objects.
    Namespace(Namespace),
}

/// What to bring back, and where to.
#[derive(Debug)]
pub struct Undelete<'a> {
    /// What was deleted.
    pub target: Target,
    /// The flag `--etcd-prefix` of kube-apiserver.
    pub etcd_prefix: String,
    /// The cluster.
    pub destination: &'a Destination,
}

/// The target's keys before the deletion.
#[derive(Debug)]
pub struct Former {
    /// The revision at which they were read.
    pub revision: i64,
    /// Why the result may not be what the user expects.
    pub warnings: Vec<String>,
    keys: OldKeys,
    is_kubernetes: bool,
}

/// The proof that old keys can be written back without a controller manager of Kubernetes deleting them again.
pub struct ControllerGuard(Option<ControllerLease>);

impl ControllerGuard {
    /// Makes the check of [`Undelete::write`] for any keys. It takes time only if they are objects of a
    /// Kubernetes in this cluster, whose `--etcd-prefix` is `etcd_prefix`.
    ///
    /// # Errors
    ///
    /// If its controller manager runs, or the cluster fails.
    pub fn prove(
        keys: &OldKeys,
        etcd_prefix: &str,
        destination: &Destination,
        are_controllers_stopped: bool,
        progress: &dyn Fn(String),
    ) -> Result<ControllerGuard> {
        let layout = Layout::new(etcd_prefix);
        if kubernetes::warn_of_prefix(&layout, keys, destination)?.is_none() {
            return Ok(ControllerGuard(None));
        }
        let lease =
            ControllerLease::prove_idle(&layout, destination, are_controllers_stopped, progress)?;
        Ok(ControllerGuard(Some(lease)))
    }

    /// The guard for [`Destination::put_in_order`].
    pub fn condition(&self) -> Option<(&[u8], i64)> {
        self.0.as_ref().map(ControllerLease::condition)
    }

    /// Tells a put that has failed by this guard from one whose key exists.
    ///
    /// # Errors
    ///
    /// If a controller manager has started since the proof.
    pub fn check_unchanged(&self, destination: &Destination) -> Result<()> {
        self.0.as_ref().map_or(Ok(()), |lease| lease.check_unchanged(destination))
    }
}

impl Undelete<'_> {
    fn layout(&self) -> Layout {
        Layout::new(&self.etcd_prefix)
    }

    /// Checks what needs no backups, which can take minutes to read.
    ///
    /// # Errors
    ///
    /// The user is not root, or the namespace is still terminating.
    pub fn check(&self) -> Result<()> {
        self.destination.require_root()?;
        self.refuse_if_terminating()
    }

    fn refuse_if_terminating(&self) -> Result<()> {
        match &self.target {
            Target::Namespace(it) => it.refuse_if_terminating(&self.layout(), self.destination),
            Target::Prefix(_) => Ok(()),
        }
    }

    /// Searches the backups for the deletion. The caller should [wait for the job](Reader::wait_for_job)
    /// first, because without a deletion of a few seconds ago, the search would find an earlier one.
    ///
    /// # Errors
    ///
    /// If they show none, or cannot show that it is the last one.
    pub fn find_moment(&self, reader: &mut Reader<'_>) -> Result<Moment> {
        match &self.target {
            Target::Prefix(prefix) => moment::find_for_prefix(reader, prefix),
            Target::Namespace(it) => it.find_moment(&self.layout(), reader, self.destination),
        }
    }

    /// Reads the target's keys at a point.
    ///
    /// # Errors
    ///
    /// If the point cannot be restored, or is none at which the target was intact.
    pub fn read(&self, reader: &mut Reader<'_>, point: Point) -> Result<Former> {
        let (resolved, layout) = (reader.resolve(point)?, self.layout());
        let keys = reader.read_keys(&resolved, |kv| match &self.target {
            Target::Prefix(prefix) => kv.key.starts_with(prefix),
            Target::Namespace(namespace) => namespace.selects(&layout, kv),
        })?;
        let (revision, mut warnings) = (resolved.revision, resolved.warnings);
        let is_kubernetes = match &self.target {
            Target::Namespace(it) => it.check_intact(&layout, &keys, revision).map(|()| true)?,
            Target::Prefix(_) if keys.is_empty() => {
                return Err(BackupError::Invalid(format!(
                    "no key had this prefix at revision {revision}; leave --at out, or see \
                     `quorate backup find --prefix`"
                )));
            }
            Target::Prefix(_) => {
                let warning = kubernetes::warn_of_prefix(&layout, &keys, self.destination)?;
                warnings.extend(warning.map(str::to_owned));
                warning.is_some()
            }
        };
        Ok(Former { revision, warnings, keys, is_kubernetes })
    }

    /// Compares the former keys with the cluster, and writes nothing.
    ///
    /// # Errors
    ///
    /// If the cluster cannot be read.
    pub fn plan(&self, former: &Former, progress: &dyn Fn(String)) -> Result<Plan> {
        progress(format!("comparing {} keys with the cluster", former.keys.len()));
        let mut plan = match &self.target {
            Target::Prefix(_) => Plan::for_prefix(&former.keys, self.destination)?,
            Target::Namespace(_) => {
                kubernetes::make_plan(&self.layout(), &former.keys, self.destination)?
            }
        };
        if former.is_kubernetes {
            plan.preparation = Some(ControllerLease::advise(&self.layout(), self.destination)?);
        }
        Ok(plan)
    }

    /// Makes a plan and carries it out. `are_controllers_stopped` is the user's word, which counts
    /// only where the cluster cannot show it.
    ///
    /// # Errors
    ///
    /// If Kubernetes' controller manager runs, or the cluster fails. The run can be repeated.
    pub fn write(
        &self,
        former: &Former,
        are_controllers_stopped: bool,
        progress: &dyn Fn(String),
    ) -> Result<Plan> {
        let (layout, destination) = (self.layout(), self.destination);
        let lease = former.is_kubernetes.then(|| {
            ControllerLease::prove_idle(&layout, destination, are_controllers_stopped, progress)
        });
        let lease = lease.transpose()?;
        // The proof takes a while, so everything else is read after it.
        self.refuse_if_terminating()?;
        let mut plan = self.plan(former, progress)?;
        let planned = std::mem::take(&mut plan.writes);
        let keys = planned.iter().filter_map(|key| former.keys.get(key).transpose());
        let (guard, total) = (lease.as_ref().map(ControllerLease::condition), planned.len());
        let result = destination.put_in_order(keys, false, guard, |kv, outcome| {
            progress(format!("wrote {} of {total} keys", plan.writes.len()));
            self.note_outcome(kv, outcome, lease.as_ref(), &mut plan)
        });
        result.map_err(|error| {
            BackupError::Cluster(format!(
                "stopped after {} of {total} keys: {error}; to continue, run the command again \
                 with --at {}",
                plan.writes.len(),
                former.revision
            ))
        })?;
        Ok(plan)
    }

    fn note_outcome(
        &self,
        kv: &KeyValue,
        outcome: PutOutcome,
        lease: Option<&ControllerLease>,
        plan: &mut Plan,
    ) -> Result<()> {
        match outcome {
            PutOutcome::Written => plan.write(&kv.key),
            PutOutcome::LeaseEnded if lease.is_some() => plan.note(kubernetes::EXPIRED, &kv.key),
            PutOutcome::LeaseEnded => plan.note(LEASE_ENDED, &kv.key),
            PutOutcome::TooLarge => plan.note(TOO_LARGE, &kv.key),
            PutOutcome::Conflict => {
                lease.map(|it| it.check_unchanged(self.destination)).transpose()?;
                let is_equivalent = |it: KeyValue| {
                    it.value == kv.value || kubernetes::is_same_address(&self.layout(), kv, &it)
                };
                if self.destination.get(&kv.key)?.is_some_and(is_equivalent) {
                    plan.present += 1;
                } else {
                    plan.note(EXISTS_AGAIN, &kv.key);
                }
            }
        }
        Ok(())
    }

    /// The plan's writes by resource, the most first. Empty for a prefix.
    pub fn count_by_resource(&self, plan: &Plan) -> Vec<(String, usize)> {
        match self.target {
            Target::Prefix(_) => Vec::new(),
            Target::Namespace(_) => self.layout().count_by_resource(&plan.writes),
        }
    }
}
