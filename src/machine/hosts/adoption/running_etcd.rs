//! Reads an etcd that runs on this machine without Quorate.
//!
//! Its settings are taken from its process, and not from a file at a known path, so that it does
//! not matter whether they come from a unit, an environment file, flags or a config file.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_agent::passwords::read_password;
use quorate_agent::systemd;
use quorate_client::{Client, ClientError, Credentials, Refusal};
use quorate_cluster::render::{NodeConfig, flag_settings};
use quorate_cluster::tls::{TlsMode, TlsStage, with_scheme};
use quorate_cluster::{MemberId, MemberList, WantedNode};
use quorate_home::data::read_ids;
use quorate_home::{NodeHome, Service, ServiceConfigFile, ServiceFormat, ServiceState};
use quorate_io::sockets::find_listening_process;
use quorate_node::listen_urls::{is_https, socket_address};
use quorate_node::settings::read_settings;
use quorate_node::upstream::messages::{EtcdVersion, OLDEST_VERSION};
use quorate_reconcile::membership::authorization_refusal;

use super::certificates::{OVERRIDE_DIR, resolve_paths, root_connector, stage_of};
use super::cluster_file::{is_dropped_setting, is_rendered_setting};
use super::listeners::split_url;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const CONFIG_FILE_VARIABLE: &str = "ETCD_CONFIG_FILE";

/// An etcd of this machine, and its cluster.
#[derive(Clone, Debug)]
pub struct RunningEtcd {
    /// Its process.
    pub pid: u32,
    /// How it is started.
    pub service: Service,
    /// The members of its cluster, confirmed by a quorum.
    pub members: MemberList,
    pub(super) config: NodeConfig,
    pub(super) member: MemberId,
    pub(super) version: EtcdVersion,
    pub(super) stage: TlsStage,
    pub(super) root_password_file: Option<String>,
    /// The keys of its config file and the variables that its version does not know.
    pub(super) ignored_settings: Vec<String>,
}

/// The pids of all programs called `etcd`, except in containers that have a network of their own.
pub fn find_etcd_processes() -> impl Iterator<Item = u32> {
    let own_network = fs::read_link("/proc/self/ns/net").ok();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|it| it.file_name().to_str()?.parse().ok()).filter(move |pid| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it.trim() == "etcd")
            && fs::read_link(format!("/proc/{pid}/ns/net")).ok() == own_network
    })
}

impl RunningEtcd {
    /// Reads the etcd that has the peer port of this node; `None` if nothing listens there.
    ///
    /// # Errors
    ///
    /// As [`Self::read`].
    pub async fn find_at(
        node: &WantedNode,
        root_password_file: Option<&str>,
    ) -> Result<Option<RunningEtcd>, String> {
        let Some(pid) = find_listener(node).await? else { return Ok(None) };
        RunningEtcd::read(pid, root_password_file).await.map(Some)
    }

    /// The same for an etcd that was released, which `client` can call as root.
    pub(super) async fn find_released(
        node: &WantedNode,
        client: Client,
    ) -> Result<Option<RunningEtcd>, String> {
        let Some(pid) = find_listener(node).await? else { return Ok(None) };
        RunningEtcd::read_with(pid, |_, _| Ok(client)).await.map(Some)
    }

    /// Reads the etcd with this pid, and asks it for its members.
    ///
    /// # Errors
    ///
    /// Why it cannot be adopted, with what to do.
    pub async fn read(pid: u32, root_password_file: Option<&str>) -> Result<RunningEtcd, String> {
        let password = root_password_file.map(read_password).transpose();
        let password = password.map_err(|it| it.to_string())?;
        let credentials = password.map(|it| Credentials::new("root", it.into_text()));
        let connect = |service: &Service, stage: &TlsStage| {
            let tls = root_connector(&service.reserved_settings, stage).map_err(|it| it.0)?;
            Ok(Client::with_tls(ANSWER_TIMEOUT, tls).with_credentials(credentials))
        };
        let root_password_file = root_password_file.map(str::to_owned);
        Ok(RunningEtcd { root_password_file, ..RunningEtcd::read_with(pid, connect).await? })
    }

    async fn read_with(
        pid: u32,
        connect: impl FnOnce(&Service, &TlsStage) -> Result<Client, String>,
    ) -> Result<RunningEtcd, String> {
        let read = tokio::task::spawn_blocking(move || {
            let (mut config, service) = read_process(pid)?;
            let ignored_settings = remove_ignored_settings(&mut config, &service);
            let url = find_client_url(&config)?;
            Ok::<_, String>((stage_of(&config)?, config, service, ignored_settings, url))
        });
        let read = read.await.map_err(|it| it.to_string())?;
        let (stage, config, service, ignored_settings, url) =
            read.map_err(|why| format!("the etcd with pid {pid} {why}"))?;
        let client = connect(&service, &stage)?;
        let url = with_scheme(&url, stage.client != TlsMode::Disabled);
        let unanswered = |error| explain_failure(&url, &error);
        let status = client.status(&url).await.map_err(unanswered)?;
        let version = EtcdVersion::from_number(&status.version);
        let Some(version) = version.filter(|it| *it >= OLDEST_VERSION) else {
            return Err(format!(
                "etcd {} has no learners; upgrade it to 3.4 first",
                status.version
            ));
        };
        let members = client.linearizable_members(std::slice::from_ref(&url)).await;
        let members = members.map_err(unanswered)?;
        // Any user may read the members, but only root may change them or read the users.
        client.read_accounts(&url, |_| false).await.map_err(unanswered)?;
        let ids = read_ids(&service.data_dir).map_err(|it| it.to_string())?;
        if ids.is_none_or(|it| (it.cluster, it.member) != (members.cluster, status.member)) {
            let dir = service.data_dir.display();
            return Err(format!(
                "{dir} does not hold the data of the member that answers at {url}"
            ));
        }
        Ok(RunningEtcd {
            pid,
            service,
            members,
            config,
            member: status.member,
            version,
            stage,
            root_password_file: None,
            ignored_settings,
        })
    }
}

/// The process that has the peer port of a node.
async fn find_listener(node: &WantedNode) -> Result<Option<u32>, String> {
    let url = node.peer_url.clone();
    let find = move || {
        let address = socket_address(&url).ok()?;
        // A host often resolves its own name to a loopback address, at which etcd does not listen.
        let by_name = || {
            find_etcd_processes().filter(|_| address.ip().is_loopback()).find(|pid| {
                let has_url = |it: &String| split_url(it) == split_url(&url);
                read_process(*pid)
                    .is_ok_and(|it| it.0.initial_advertise_peer_urls.iter().any(has_url))
            })
        };
        find_listening_process(address).map(|it| it.0).or_else(by_name)
    };
    tokio::task::spawn_blocking(find).await.map_err(|it| it.to_string())
}

/// The advertised URL at which the agents call this etcd. The error continues a sentence about it.
fn find_client_url(config: &NodeConfig) -> Result<String, String> {
    let urls = &config.advertise_client_urls;
    let url = urls.iter().find(|it| is_https(it)).or(urls.first()).cloned().unwrap_or_default();
    let mut listeners = config.listen_client_urls.iter().filter_map(|it| socket_address(it).ok());
    if let Ok(resolved) = socket_address(&url)
        && resolved.ip().is_loopback()
        && !listeners.any(|it| it == resolved || it.ip().is_unspecified())
    {
        return Err(format!(
            "advertises {url}, which this host resolves to {}, where it does not listen; give that name the \
             host's address in /etc/hosts, which needs no restart",
            resolved.ip()
        ));
    }
    Ok(url)
}

fn explain_failure(url: &str, error: &ClientError) -> String {
    let certificate = format!("into {OVERRIDE_DIR}/root, as tls.crt and tls.key");
    match (error.refusal(), authorization_refusal(error)) {
        (Some(Refusal::WrongPassword), _) => {
            format!("{url} refuses the password of root; correct its file")
        }
        (Some(_), Some(_)) => format!(
            "the cluster has authentication, and the agents have to be root; name a file with root's password \
             with `quorate adopt --root-password-file`, or, with client-cert-auth, put a certificate of root {certificate}"
        ),
        (None, Some(why)) => format!(
            "at {url}, {why}; if etcd needs another client certificate, put it {certificate}"
        ),
        (_, None) => format!("no quorum answers at {url} ({error}); repair the cluster first"),
    }
}

/// Takes out the settings that this etcd does not know, and returns their names. It ignores them in a file
/// or a variable, and would refuse them as flags. It is asked, because patch releases have added settings.
fn remove_ignored_settings(config: &mut NodeConfig, service: &Service) -> Vec<String> {
    let mut remove_one = || {
        let kept = config.extra.iter().filter(|it| !is_dropped_setting(it.0) && !it.1.is_empty());
        let mut command = quorate_io::programs::command(&service.program);
        command.arg("--version").args(kept.map(|(name, value)| format!("--{name}={value}")));
        let output =
            command.env_clear().uid(service.user_id).gid(service.group_id).output().ok()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        let name =
            errors.lines().find_map(|it| it.strip_prefix("flag provided but not defined: -"))?;
        Some(config.extra.remove_entry(name)?.0)
    };
    std::iter::from_fn(&mut remove_one).collect()
}

/// Reads how a process was started. The error continues a sentence about that process.
fn read_process(pid: u32) -> Result<(NodeConfig, Service), String> {
    let entry = |name: &str| PathBuf::from(format!("/proc/{pid}/{name}"));
    let unreadable = |error| format!("cannot be read ({error}); check the pid, and use sudo");
    let read_list = |name| {
        let text =
            String::from_utf8_lossy(&fs::read(entry(name)).map_err(unreadable)?).into_owned();
        Ok::<Vec<_>, String>(text.split_terminator('\0').map(str::to_owned).collect())
    };
    let file_id = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).map_err(unreadable);
    if file_id(&entry("root"))? != file_id(Path::new("/"))? {
        return Err("runs in a container; only an etcd of the host can be adopted".to_owned());
    }
    let working_dir = fs::read_link(entry("cwd")).map_err(unreadable)?;
    let flags: Vec<_> = read_list("cmdline")?.into_iter().skip(1).collect();
    let environment = read_list("environ")?;
    let environment = environment.iter().filter_map(|it| it.split_once('='));
    let environment: Vec<_> = environment.map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
    let yaml = find_config_file(&flags, &environment).map(|it| working_dir.join(it));
    let settings = match &yaml {
        Some(path) => read_settings(&[format!("--config-file={}", path.display())], []),
        None => read_settings(&flags, environment),
    };
    let unusable =
        |error| format!("has a setting that must be changed before an adoption: {error}");
    let settings = settings.map_err(unusable)?;
    if settings.discovery.is_some() || settings.forces_new_cluster {
        return Err("uses discovery or force-new-cluster; take that out, and restart it".to_owned());
    }
    let mut config = settings.config;
    resolve_paths(&mut config.extra, &working_dir);
    let mut urls = config.listen_peer_urls.iter().chain(&config.listen_client_urls);
    if let Some(url) = urls.find(|it| !it.starts_with("http")) {
        return Err(format!("listens at {url}; take that socket out, and restart it"));
    }
    let data = NodeHome::new("").with_data(working_dir.join(&config.data_dir));
    if data.etcd_using_data().is_none_or(|it| it.pid != pid) {
        return Err(format!(
            "does not use {}, which its settings name; if they were changed, restart it",
            data.data_dir().display()
        ));
    }
    let parts = ["member", "member/wal", "member/snap"].map(|it| data.data_dir().join(it));
    if let Some(link) = parts.iter().find(|it| it.is_symlink()) {
        return Err(format!("has data behind the link {}; move the data there", link.display()));
    }
    let program = fs::read_link(entry("exe")).map_err(unreadable)?;
    let unit = find_unit(pid);
    let as_flags: Option<BTreeSet<_>> =
        flag_settings(&flags).ok().map(|it| it.into_keys().collect());
    let has_only_log_flags = as_flags
        .as_ref()
        .is_some_and(|it| it.iter().all(|it| is_dropped_setting(it) && !is_rendered_setting(it)));
    let environment_file =
        unit.as_deref().filter(|_| has_only_log_flags).and_then(find_environment_file);
    let mut reserved_settings = config.extra.clone();
    // etcd refuses a setting that is both a flag of its unit and a variable.
    let stays_a_flag =
        |name: &String| environment_file.is_some() && as_flags.iter().any(|it| it.contains(name));
    reserved_settings
        .retain(|name, value| !value.is_empty() && is_dropped_setting(name) && !stays_a_flag(name));
    let id = |field| read_status(pid, field).ok_or("has ended");
    let service = Service {
        format: ServiceFormat,
        state: ServiceState::Found,
        unit,
        // The kernel adds these words if the binary was replaced by an upgrade.
        program: program.to_string_lossy().trim_end_matches(" (deleted)").into(),
        user_id: id("Uid:")?,
        group_id: id("Gid:")?,
        data_dir: data.data_dir(),
        mount_point: Some(
            data.data_mount_point().map_err(|it| format!("has an unknown disk: {it}"))?,
        ),
        config_file: yaml
            .map(ServiceConfigFile::Yaml)
            .or(environment_file.map(ServiceConfigFile::Environment)),
        reserved_settings,
    };
    Ok((config, service))
}

fn find_config_file<'a>(
    flags: &'a [String],
    environment: &'a [(String, String)],
) -> Option<&'a str> {
    let in_flags = flags.iter().enumerate().rev().find_map(|(at, flag)| {
        match flag.strip_prefix('-')?.trim_start_matches('-').strip_prefix("config-file")? {
            "" => flags.get(at + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        }
    });
    let variable = environment.iter().find(|it| it.0 == CONFIG_FILE_VARIABLE);
    in_flags.or(variable.map(|it| it.1.as_str())).filter(|it| !it.is_empty())
}

/// The first number in a line of `/proc/PID/status`.
fn read_status(pid: u32, field: &str) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|it| it.strip_prefix(field))?.split_whitespace().next()?.parse().ok()
}

/// The unit whose main process is this one, or a shell script that has started it. Being in the
/// cgroup of a unit is not enough: that may be `ssh.service` or `cron.service`.
fn find_unit(pid: u32) -> Option<String> {
    let is_shell = |pid: &u32| {
        let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        ["sh", "bash", "dash"].iter().any(|it| program.ends_with(it))
    };
    let shell = read_status(pid, "PPid:").filter(is_shell);
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let names = cgroups.lines().filter_map(|it| it.rsplit('/').next());
    let mut units = names.filter(|it| it.ends_with(".service")).take(1).chain(["etcd.service"]);
    let unit = units.find(|unit| {
        let main = systemd::read_property(unit, "MainPID").and_then(|it| it.parse().ok());
        main.is_some_and(|it| it == pid || Some(it) == shell && unit.contains("etcd"))
    });
    unit.map(str::to_owned)
}

/// The unit's environment file, if it has exactly one.
fn find_environment_file(unit: &str) -> Option<PathBuf> {
    let files = systemd::read_property(unit, "EnvironmentFiles")?;
    let (path, _) = files.rsplit_once(" (ignore_errors=").filter(|_| files.lines().count() == 1)?;
    Some(PathBuf::from(path)).filter(|it| it.is_file())
}
