//! Makes the agent responsible for an etcd that runs by itself (safety 38).
//!
//! Until the agents of all hosts have found their members, nothing outside of the home is changed.
//! Then the data is stamped and the unit is blocked. The process keeps running until the planner
//! restarts it.

use quorate_agent::systemd::systemctl;
use quorate_cluster::{Disk, Founding, Incarnation, NodeName, Timestamp, render};
use quorate_home::data::read_ids;
use quorate_home::{Service, ServiceState, Stamp};
use quorate_io::clock::Clock;
use quorate_reconcile::test_abort::abort_if_requested;

use super::{RunningEtcd, blocking_drop_in, write_system_file};
use crate::machine::hosts::{HostAgent, HostError, HostSpec};
use crate::machine::nodes::LocalError;

/// How often the running etcd is read again while the agents wait for each other.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// Whether the etcd of this host can be adopted with a certain cluster file.
#[derive(Debug)]
pub(in crate::machine::hosts) struct AdoptionCheck {
    file_text: String,
    checked_at: Timestamp,
    refusal: Option<String>,
}

impl AdoptionCheck {
    fn is_recent(&self, spec: &HostSpec, now: Timestamp) -> bool {
        self.file_text == spec.text && now.since(self.checked_at) < CHECK_INTERVAL_MS
    }
}

impl HostAgent {
    /// Why this host is not ready to adopt the cluster of its file.
    pub(in crate::machine::hosts) fn adoption_veto(&self) -> Option<String> {
        let check = self.adoption_check.as_ref();
        match check.filter(|check| check.file_text == self.observer.host.file.text) {
            Some(check) => check.refusal.clone(),
            None => Some("its agent is looking at its etcd".to_owned()),
        }
    }

    /// Before a founding is known, finds and records the etcd that the host's file is to adopt.
    pub(in crate::machine::hosts) async fn look_for_etcd_to_adopt(
        &mut self,
    ) -> Result<(), HostError> {
        let spec = self.observer.spec();
        let now = Clock.steady_now();
        if spec.adopted_cluster.is_none()
            || self.observer.record.founding.is_some()
            || self.adoption_check.as_ref().is_some_and(|check| check.is_recent(spec, now))
        {
            return Ok(());
        }

        let homes = self.observer.source.lock().nodes.homes();
        let mut refusal = homes.is_empty().then(|| "it has no node yet".to_owned());
        for (node, home) in homes {
            let recorded = home.read_service()?;
            match self.find_etcd(spec, &node).await {
                Err(why) => refusal = Some(why),
                Ok(found) => {
                    if recorded.is_none_or(|recorded| {
                        recorded.state == ServiceState::Found && recorded != found
                    }) {
                        home.write_service(&found)?;
                    }
                }
            }
        }

        let file_text = spec.text.clone();
        self.adoption_check = Some(AdoptionCheck { file_text, checked_at: now, refusal });
        Ok(())
    }

    async fn find_etcd(&self, spec: &HostSpec, node: &NodeName) -> Result<Service, String> {
        let wanted = spec.wanted.nodes.get(node).ok_or_else(|| format!("the file lacks {node}"))?;
        let found = RunningEtcd::find_at(wanted, spec.given.root_password_file()).await?;
        let Some(etcd) = found else {
            return Err(format!(
                "no etcd listens at {}; start the member that is to be adopted",
                wanted.peer_url
            ));
        };

        etcd.check_adoption(spec, node, &self.options.engine).await?;
        Ok(etcd.service)
    }

    /// Brings the `service.json` of each node in line with the spec in force. A node is adopted
    /// again if its release was taken back.
    pub(in crate::machine::hosts) async fn follow_adoption(&mut self) -> Result<(), HostError> {
        let Some(founding) = self.observer.record.founding.clone() else { return Ok(()) };
        let is_releasing = self.observer.spec().is_releasing;
        let homes = self.observer.source.lock().nodes.homes();

        for (node, home) in homes {
            let Some(service) = home.read_service()? else { continue };
            match (service.state, is_releasing) {
                (ServiceState::Managed, _) | (ServiceState::Released, true) => {}
                (ServiceState::Releasing, true) => self.complete_release(&node, service)?,
                (ServiceState::Released, false) => {
                    let service = self.read_released_etcd(&node, service).await?;
                    self.adopt(&node, service, &founding).await?;
                }
                (ServiceState::Found, _) | (_, false) => {
                    self.adopt(&node, service, &founding).await?;
                }
            }
        }
        Ok(())
    }

    /// Reads a released etcd again, because people may have changed it since. Refuses to take it
    /// back if it would lose a setting or its version.
    async fn read_released_etcd(
        &mut self,
        node: &NodeName,
        recorded: Service,
    ) -> Result<Service, HostError> {
        let spec = self.observer.spec();
        let now = Clock.steady_now();
        let last = self.adoption_check.as_ref().filter(|check| check.is_recent(spec, now));
        if let Some(why) = last.and_then(|check| check.refusal.clone()) {
            return Err(HostError::Refused(why));
        }

        let read = async {
            let Some(wanted) = spec.wanted.nodes.get(node) else { return Ok(recorded) };
            let client = self.local.client.clone();
            let Some(mut etcd) = RunningEtcd::find_released(wanted, client).await? else {
                return Ok(recorded);
            };
            etcd.check_restart(spec, node, &self.options.engine).await?;

            // A copy that the agent writes cannot be the source of that copy.
            for (name, value) in &mut etcd.service.reserved_settings {
                if let Some(former) = recorded.reserved_settings.get(name)
                    && value.contains("/tls/members/")
                {
                    value.clone_from(former);
                }
            }
            Ok(Service { unit: etcd.service.unit.clone().or(recorded.unit), ..etcd.service })
        };
        let read: Result<_, String> = read.await;

        let file_text = spec.text.clone();
        let refusal = read.as_ref().err().cloned();
        self.adoption_check = Some(AdoptionCheck { file_text, checked_at: now, refusal });
        read.map_err(HostError::Refused)
    }

    async fn adopt(
        &mut self,
        node: &NodeName,
        service: Service,
        founding: &Founding,
    ) -> Result<(), HostError> {
        // A stamp must not name a founding that a power loss can take out of the record.
        self.persist()?;
        let home = self.observer.home.node_home(node).link_data_dir(&service.data_dir)?;
        let data = home.data_dir();
        if let Disk::Unknown(why) = home.disk() {
            return Err(HostError::Refused(why));
        }

        // Without intact data there is nothing to stamp, and the planner deals with what is there.
        if let Ok(Some(ids)) = read_ids(&data)
            && Some(ids.cluster) == founding.cluster
            && !home.is_locked()?
        {
            let (_, lock) = self.lock_node(node)?;
            let wanted = &self.observer.spec().wanted;
            let config = render::node_config(wanted, &[], node, &data.to_string_lossy());
            let text = render::print_env(&config)
                .map_err(|source| LocalError::Config { path: home.config_env_path(), source })?;
            home.write_config_env(&text)?;

            let incarnation = Incarnation(getrandom::u64()?);
            let stamp = Stamp::new(ids.cluster, ids.member, incarnation, Some(founding.id));
            home.write_stamp_copy(&lock, &stamp, &config.initial_advertise_peer_urls)?;
            home.write_stamp(&lock, &stamp)?;
        }
        abort_if_requested("adopt", "stamped");

        if let Some(unit) = service.unit.clone() {
            tokio::task::spawn_blocking(move || block_unit(&unit)).await??;
        }

        let unit = service.unit.as_ref().map(|unit| format!(", and {unit} no longer starts"));
        home.write_service(&Service { state: ServiceState::Managed, ..service })?;
        let data = data.display();
        let unit = unit.unwrap_or_default();
        self.events.push(format!("{node} is adopted: its data stays in {data}{unit}"));
        Ok(())
    }
}

/// Keeps a unit from starting or restarting, and leaves its process alone. `systemctl mask` fails
/// for a unit in /etc, and would also fail all units that require this one.
fn block_unit(unit: &str) -> Result<(), HostError> {
    let path = blocking_drop_in(unit);
    let text = format!(
        "# quorate.service runs this etcd now. `quorate release` gives it back.\n\
         [Unit]\nConditionPathExists=!{}\n[Service]\nRestart=no\n",
        path.display()
    );
    write_system_file(&path, &text)?;
    Ok(systemctl(&["daemon-reload"]).map(drop)?)
}
