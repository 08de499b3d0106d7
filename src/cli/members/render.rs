//! The command `quorate render`, which prints an etcd configuration for each node in a cluster
//! file, for users who start the members themselves.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;

use quorate_agent::cluster_file::{self, null_fields};
use quorate_cluster::render::{node_config, print_env, print_flags, print_systemd, print_yaml};
use quorate_home::files::replace_file;

use crate::access::show_finding;
use crate::cli::prelude::*;

/// Print the static configuration of each node
///
/// Writes the settings with which etcd starts on each host: its name, its URLs and the list of all
/// members. Nothing is started and no host is contacted. A setting that the cluster file does not
/// have is left out, so etcd uses its own default.
#[derive(clap::Args)]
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

pub(crate) fn run(args: Args) -> Result<()> {
    let file = args.file.display().to_string();
    let loaded = cluster_file::read_spec(Some(&args.file))?;
    let cluster = &loaded.spec;
    for path in cluster.kubernetes_only_fields() {
        eprintln!("note: {file}: {path} means something on Kubernetes only; passed over");
    }
    null_fields::warn(cluster, loaded.source(), &mut show_finding);

    let wanted = cluster
        .resolve(&BTreeMap::new())
        .map_err(|error| cluster_file::SpecSource::spec_error(loaded.source(), error))?;
    let wanted = wanted.with_tls(&cluster.spec.tls_goal().unwrap_or_default(), &args.tls_dir);
    if wanted.options.tls.is_some() {
        eprintln!("note: each node needs its certificates in {}; see --help", args.tls_dir);
    }

    let is_chosen = |name: &str| args.node.as_ref().is_none_or(|chosen| chosen == name);
    let mut rendered = Vec::new();
    for node in wanted.nodes.keys().filter(|node| is_chosen(&node.0)) {
        let data_dir = format!("{}/{node}", args.data_root.trim_end_matches('/'));
        let mut config = node_config(&wanted, &[], node, &data_dir);
        if wanted.options.tls.is_some() {
            config = config.for_upstream(None);
        }

        let (text, extension) = match args.format {
            RenderFormat::Env => (print_env(&config), "env"),
            RenderFormat::Yaml => (print_yaml(&config), "yaml"),
            RenderFormat::Flags => (print_flags(&config), "flags"),
            RenderFormat::Systemd => (print_systemd(&config, "/usr/bin/etcd"), "service"),
        };
        rendered.push((node, extension, text.map_err(|error| BadInput(error.to_string()))?));
    }

    match (&args.out, &rendered[..], &args.node) {
        (_, [], Some(node)) => {
            let known: Vec<_> = wanted.nodes.keys().map(|name| name.0.as_str()).collect();
            refuse!("{file}: there is no node {node}; take one of {}", known.join(", "));
        }
        (None, [(_, _, only)], _) => print!("{only}"),
        (None, all, _) => {
            let texts: Vec<_> =
                all.iter().map(|(node, _, text)| format!("# {node}\n{text}")).collect();
            print!("{}", texts.join("\n"));
        }
        (Some(dir), all, _) => {
            for (node, extension, text) in all {
                check_replaceable(&dir.join(format!("{node}.{extension}")), text)?;
            }

            std::fs::create_dir_all(dir)
                .with_context(|| format!("cannot make the directory {}", dir.display()))?;
            for (node, extension, text) in all {
                let path = dir.join(format!("{node}.{extension}"));
                replace_file(&path, text.as_bytes(), |written| {
                    written.set_permissions(Permissions::from_mode(0o644))
                })
                .with_context(|| format!("cannot write {}", path.display()))?;
                println!("wrote {}", path.display());
            }
        }
    }
    Ok(())
}

/// Only an empty file is replaced, or one that begins as `text` does, because this command has written that.
fn check_replaceable(path: &Path, text: &str) -> Result<()> {
    let Ok(found) = path.symlink_metadata() else { return Ok(()) };
    let shown = path.display();

    if found.is_file() {
        let first_line = text.lines().next().unwrap_or_default();
        let mut beginning = Vec::new();
        File::open(path)
            .and_then(|file| file.take(first_line.len() as u64).read_to_end(&mut beginning))
            .with_context(|| format!("cannot read {shown}"))?;
        if beginning.is_empty() || beginning == first_line.as_bytes() {
            return Ok(());
        }
    }
    refuse!(
        "{shown} exists, and was not written by `quorate render`; move it away, or choose another --out"
    )
}
