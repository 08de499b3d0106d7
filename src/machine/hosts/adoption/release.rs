//! Gives a stopped node to systemd, with a configuration from the live member list (safety 39).

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use quorate_agent::systemd::{read_property, systemctl};
use quorate_cluster::render::{self, InitialState, NodeConfig, released};
use quorate_cluster::spec::is_tls_setting;
use quorate_cluster::{Disk, NodeName};
use quorate_home::files::replace_file;
use quorate_home::{Service, ServiceConfigFile, ServiceFormat, ServiceState, User};
use quorate_node::listen_urls::{HTTP_URLS_SETTING, extra_urls, socket_address};
use quorate_node::upstream::v2_requests::{self, Peers};
use quorate_node::upstream::{EtcdBinary, admission, findings};
use quorate_plan::StartNode;
use quorate_reconcile::Outcome;
use quorate_reconcile::membership::not_now;
use quorate_reconcile::test_abort::abort_if_requested;

use super::certificates::restore_paths;
use super::{UNITS_DIR, blocking_drop_in, file_error, sync_parent, write_system_file};
use crate::machine::hosts::observe::survey::Survey;
use crate::machine::hosts::{HostAgent, HostError};
use crate::machine::nodes::member_user::choose_user;
use crate::machine::nodes::{Engine, LocalError};

const DEFAULT_UNIT: &str = "etcd.service";
const CONFIG_DIR: &str = "/etc/etcd";

impl HostAgent {
    /// Has systemd start a node, if the spec in force releases the cluster. `None` if the agent has
    /// to start it: a member that joins needs the checks of `quorate node`, and is released later.
    pub(in crate::machine::hosts) async fn start_as_service(
        &mut self,
        survey: &Survey,
        start: &StartNode,
    ) -> Result<Option<Outcome>, HostError> {
        let spec = self.observer.spec();
        let node = &start.node;
        let Engine::Upstream(program) = self.options.engine.clone() else { return Ok(None) };
        let home = self.observer.home.node_home(node);
        let has_data = || matches!(home.disk(), Disk::Holds(owner) if owner.member == start.member);
        let is_due = spec.is_releasing && spec.wanted.nodes.contains_key(node) && has_data();
        if !is_due {
            return Ok(None);
        }

        // There is no list while the only voter is stopped. The nodes of the spec then take its
        // place.
        let members = survey.members.known().map_or(&[][..], |list| &list.members);
        let user = choose_user(&home, self.options.member_user)?;
        let recorded = home.read_service()?;
        let mut service = recorded.unwrap_or_else(|| new_service(&program, home.data_dir(), user));
        let unit = service.unit.clone().unwrap_or_else(|| DEFAULT_UNIT.to_owned());
        if self.local.must_delay_start(node) {
            return Ok(Some(not_now("it was started a moment ago")));
        }

        let data = home.data_dir();
        let mut config = render::node_config(&spec.wanted, members, node, &data.to_string_lossy());
        config.initial_cluster_state = InitialState::Existing;
        let mut former = service.reserved_settings.clone();
        former.retain(|name, _| !is_tls_setting(name) && !config.extra.contains_key(name));
        config.extra.extend(former);
        let for_http = extra_urls(&config, HTTP_URLS_SETTING);
        config.listen_client_urls.retain(|client_url| {
            !for_http.iter().any(|url| socket_address(url).ok() == socket_address(client_url).ok())
        });
        if self.uses_adopted_certificates() {
            let of_kubeadm = spec.given.tls_issuer().kubeadm.map(|issuer| issuer.settings());
            restore_paths(&mut config, of_kubeadm.as_ref().unwrap_or(&service.reserved_settings));
        }

        let binary = EtcdBinary::new(&program)
            .await
            .map_err(|refusal| HostError::Refused(refusal.detail))?;
        let peers: Vec<_> = members.iter().flat_map(|member| member.peer_urls.clone()).collect();
        let client = &self.observer.certificates.peer_client;
        let for_status = &self.observer.surveyor.clients.for_status;
        let others = Peers { urls: &peers, peer_client: client, client: for_status };
        let admitted = admission::check_start_from_data(binary.version(), &home, &others).await;
        admitted.map_err(|refusal| HostError::Refused(refusal.detail))?;

        let mut config = config.for_upstream(Some(binary.version().1));
        // The released etcd keeps its v2 API as it would be under a node.
        let turns_v2_off = spec.wanted.avoids_v2_api(self.observer.progress().auth.as_ref())
            || v2_requests::would_end_a_peer(binary.version(), &peers, client).await;
        findings::prepare_start(&mut config, binary.version(), home.clone(), turns_v2_off).await;
        self.local.prepare_user(&home, &self.options.engine, &config)?;

        // After an upgrade to another binary, the unit's own command would start an older etcd.
        if service.unit.is_none()
            || program.canonicalize().ok() != service.program.canonicalize().ok()
        {
            service.config_file = None;
        }
        let service = Service {
            state: ServiceState::Releasing,
            unit: Some(unit.clone()),
            program,
            ..service
        };
        home.write_service(&service)?;
        abort_if_requested("release", "recorded");

        let written = tokio::task::spawn_blocking(move || {
            let path = write_config(&service, &unit, &config)?;
            start_unit(&unit)?;
            Ok::<_, HostError>(format!("{unit} starts with {}", path.display()))
        });
        self.events.push(written.await??);
        Ok(Some(Outcome::Done))
    }

    /// Records that a node is released, once the etcd that systemd has started answers.
    pub(super) fn complete_release(
        &mut self,
        node: &NodeName,
        service: Service,
    ) -> Result<(), HostError> {
        let home = self.observer.home.node_home(node);
        let answers = self.observer.source.lock().nodes.answering.contains(node);
        if answers && !home.is_locked()? && home.etcd_using_data().is_some() {
            home.write_service(&Service { state: ServiceState::Released, ..service })?;
            self.events.push(format!("{node} is released: systemd runs it from now on"));
        }
        Ok(())
    }
}

/// The service for a node that was never adopted. It runs as the node's `user`, or else as the agent's,
/// because nobody else can reach data in the home.
fn new_service(program: &Path, data_dir: PathBuf, user: Option<User>) -> Service {
    Service {
        format: ServiceFormat,
        state: ServiceState::Managed,
        unit: None,
        program: program.to_owned(),
        user_id: user.map_or(rustix::process::geteuid().as_raw(), |user| user.id),
        group_id: user.map_or(rustix::process::getegid().as_raw(), |user| user.group_id),
        data_dir,
        mount_point: None,
        config_file: None,
        reserved_settings: BTreeMap::new(),
    }
}

/// Writes the configuration into the file that the unit had before, or else into a new file that a
/// drop-in names. Returns the path of that file.
fn write_config(service: &Service, unit: &str, config: &NodeConfig) -> Result<PathBuf, HostError> {
    let unit_file = Path::new(UNITS_DIR).join(unit);
    let drop_in = blocking_drop_in(unit).with_file_name("released.conf");
    let is_missing = read_property(unit, "LoadState").is_some_and(|state| state == "not-found");

    let original = if is_missing || drop_in.exists() { None } else { service.config_file.as_ref() };
    let in_place = original.and_then(|file| match file {
        ServiceConfigFile::Yaml(path) => Some((path, released::print_yaml(config).ok()?)),
        ServiceConfigFile::Environment(path) => {
            Some((path, released::print_env(config, &fs::read_to_string(path).ok()?).ok()?))
        }
    });
    if let Some((path, text)) = in_place {
        replace_config(path, &text)?;
        return Ok(path.clone());
    }

    let path = Path::new(CONFIG_DIR).join(format!("{}.conf", config.name));
    let text = released::print_env(config, "")
        .map_err(|source| LocalError::Config { path: path.clone(), source })?;
    replace_config(&path, &text)?;

    let program = service.program.to_string_lossy();
    let user = (service.user_id, service.group_id);
    write_system_file(&drop_in, &released::print_drop_in(&program, &path.to_string_lossy(), user))?;
    if is_missing {
        write_system_file(&unit_file, released::UNIT)?;
    }
    Ok(path)
}

/// Writes a config file with the owner and the mode of the one that it replaces. The file from
/// before the first release is kept beside it.
fn replace_config(path: &Path, text: &str) -> Result<(), HostError> {
    let path = &path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let Ok(old) = path.metadata() else { return write_system_file(path, text) };
    if fs::read_to_string(path).is_ok_and(|present| present == text) {
        return Ok(());
    }

    let backup = path.with_added_extension("before-release");
    if !backup.exists() {
        fs::hard_link(path, &backup).map_err(file_error("create", &backup))?;
    }

    let written = replace_file(path, text.as_bytes(), |file| {
        fchown(file, Some(old.uid()), Some(old.gid()))?;
        file.set_permissions(old.permissions())
    });
    written.map_err(file_error("write", path))
}

fn start_unit(unit: &str) -> Result<(), HostError> {
    let block = blocking_drop_in(unit);
    if block.exists() {
        let removed = fs::remove_file(&block).and_then(|()| sync_parent(&block));
        removed.map_err(file_error("remove", &block))?;
    }

    systemctl(&["daemon-reload"])?;
    systemctl(&["enable", unit])?;
    // With `Type=notify`, a start lasts until the member has caught up.
    Ok(systemctl(&["start", "--no-block", unit]).map(drop)?)
}
