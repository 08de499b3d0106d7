//! The command `quorate render`, which prints an etcd configuration for each node in a cluster
//! file, for users who start the members themselves.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use quorate_cluster::render::{
    NodeConfig, RenderError, node_config, print_env, print_flags, print_systemd, print_yaml,
};
use quorate_cluster::{NodeName, Wanted};

use super::{BadInput, print_finding};
use crate::local::{cluster_file, null_fields};

/// Print the static configuration of each node
///
/// Writes the settings with which etcd starts on each host: its name, its URLs and the list of all
/// members. Nothing is started and no host is contacted. A setting that the cluster file does not
/// have is left out, so etcd uses its own default.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate render -f cluster.yaml                       all nodes, as environment files
  quorate render -f cluster.yaml --node etcd1          one node
  quorate render -f cluster.yaml --out etcd.d          etcd.d/etcd1.env, etcd.d/etcd2.env, …
  quorate render -f cluster.yaml --format systemd --out units

Use of each form:
  env      systemd's EnvironmentFile=, or: set -a; . ./etcd1.env; exec etcd
  yaml     etcd --config-file etcd1.yaml
  flags    eval \"etcd $(quorate render -f cluster.yaml --node etcd1 --format flags)\"
  systemd  /etc/systemd/system/etcd.service on that host

Every node is rendered with the initial cluster state `new`, to bootstrap the cluster. A member that
joins later needs the live list: that is what `quorate up` and `quorate node` render from.")]
pub(crate) struct Args {
    /// The cluster file; - reads standard input
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// With spec.tls: the directory on each host that has ca.crt, server.pem and peer.pem. The last two
    /// have a certificate and its key; that of peer.pem has the common name quorate-peer
    #[arg(long, value_name = "DIR", default_value = "/etc/etcd/tls")]
    tls_dir: String,
    /// Render only this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// The format of the configuration
    #[arg(long, value_enum, default_value_t = RenderFormat::Env)]
    format: RenderFormat,
    /// Write one file per node into this directory instead of printing
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// The directory for data; each node uses a subdirectory with its name
    #[arg(long, value_name = "DIR", default_value = "/var/lib/etcd")]
    data_root: String,
}

/// The form in which a configuration is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum RenderFormat {
    /// ETCD_* environment file
    Env,
    /// etcd's config file
    Yaml,
    /// Command-line flags, quoted for a shell
    Flags,
    /// A systemd unit that runs /usr/bin/etcd
    Systemd,
}

impl RenderFormat {
    /// The configuration of a node as text.
    fn to_text(self, config: &NodeConfig) -> Result<String, RenderError> {
        match self {
            RenderFormat::Env => print_env(config),
            RenderFormat::Yaml => print_yaml(config),
            RenderFormat::Flags => print_flags(config),
            RenderFormat::Systemd => print_systemd(config, "/usr/bin/etcd"),
        }
    }

    /// The extension of the name of a file with this format.
    fn extension(self) -> &'static str {
        match self {
            RenderFormat::Env => "env",
            RenderFormat::Yaml => "yaml",
            RenderFormat::Flags => "flags",
            RenderFormat::Systemd => "service",
        }
    }
}

#[allow(clippy::needless_pass_by_value, reason = "all commands take their arguments by value")]
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let file = args.file.display().to_string();
    let loaded = cluster_file::read_spec(Some(&args.file))?;
    let cluster = &loaded.spec;
    for path in cluster.kubernetes_only_fields() {
        eprintln!("note: {file}: {path} means something on Kubernetes only; passed over");
    }
    null_fields::warn(cluster, loaded.source(), &mut print_finding);
    let wanted = cluster
        .resolve(&BTreeMap::new())
        .map_err(|error| cluster_file::SpecSource::spec_error(loaded.source(), error))?;
    let wanted = wanted.with_tls(&cluster.spec.tls_goal().unwrap_or_default(), &args.tls_dir);
    if wanted.options.tls.is_some() {
        eprintln!("note: each node needs its certificates in {}; see --help", args.tls_dir);
    }
    let nodes = selected_nodes(&wanted, &file, args.node.as_deref())?;
    let data_root = args.data_root.trim_end_matches('/');
    let mut rendered = Vec::new();
    for node in nodes {
        let mut config = node_config(&wanted, &[], &node, &format!("{data_root}/{node}"));
        if wanted.options.tls.is_some() {
            config = config.for_upstream(None);
        }
        let text = args.format.to_text(&config).map_err(|error| BadInput(error.to_string()))?;
        rendered.push((node, text));
    }
    match &args.out {
        Some(directory) => write_configs(directory, args.format, &rendered)?,
        None => print_configs(&rendered),
    }
    Ok(ExitCode::SUCCESS)
}

/// The nodes whose configurations are printed: all of them, or the one that the user named. An
/// error if there is no node with that name.
fn selected_nodes(
    wanted: &Wanted,
    file: &str,
    node: Option<&str>,
) -> anyhow::Result<Vec<NodeName>> {
    let Some(node) = node.map(NodeName::from) else {
        return Ok(wanted.nodes.keys().cloned().collect());
    };
    if !wanted.nodes.contains_key(&node) {
        let known: Vec<_> = wanted.nodes.keys().map(|name| name.0.as_str()).collect();
        let known = known.join(", ");
        return Err(
            BadInput(format!("{file}: there is no node {node}; take one of {known}")).into()
        );
    }
    Ok(vec![node])
}

/// Prints the configurations. If there are several, each begins with a comment that names its node.
fn print_configs(rendered: &[(NodeName, String)]) {
    let texts: Vec<_> = match rendered {
        [(_, only)] => vec![only.clone()],
        all => all.iter().map(|(node, text)| format!("# {node}\n{text}")).collect(),
    };
    print!("{}", texts.join("\n"));
}

/// Writes the configuration of each node into a file of its own. Each file is written under a
/// temporary name and then renamed, so that no other program reads an incomplete file.
fn write_configs(
    directory: &Path,
    format: RenderFormat,
    rendered: &[(NodeName, String)],
) -> anyhow::Result<()> {
    std::fs::create_dir_all(directory)
        .with_context(|| format!("cannot make the directory {}", directory.display()))?;
    for (node, text) in rendered {
        let path = directory.join(format!("{node}.{}", format.extension()));
        let write = || -> std::io::Result<()> {
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            file.write_all(text.as_bytes())?;
            file.as_file().set_permissions(std::fs::Permissions::from_mode(0o644))?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            Ok(())
        };
        write().with_context(|| format!("cannot write {}", path.display()))?;
        println!("wrote {}", path.display());
    }
    Ok(())
}
