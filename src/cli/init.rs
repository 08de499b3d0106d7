//! The command `quorate init`, which writes an example of a cluster file, the YAML file in which
//! the user describes a cluster.

use std::fs::{OpenOptions, remove_file};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;

use super::BadInput;

/// Write a first cluster file, with comments
///
/// The file can be used as it is. Its comments explain further settings. An existing file is not
/// overwritten.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  quorate init                    cluster.yaml, for `quorate up -f cluster.yaml`
  quorate init hosts              the same for hosts of your own
  quorate init kubernetes -f -    print one for `kubectl apply`")]
pub(crate) struct Args {
    /// Where the cluster will run
    #[arg(value_name = "PLACE", value_enum, default_value_t = Platform::Local)]
    platform: Platform,
    /// The file to write; - prints it instead
    #[arg(short, long, value_name = "FILE", default_value = DEFAULT_FILE)]
    file: PathBuf,
}

/// Where a cluster runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Platform {
    /// On this machine
    Local,
    /// On hosts with known addresses
    Hosts,
    /// As pods, where the operator runs
    Kubernetes,
}

const DEFAULT_FILE: &str = "cluster.yaml";

impl Platform {
    /// The text of the example.
    fn template(self) -> &'static str {
        match self {
            Platform::Local => include_str!("../../deploy/samples/init-local.yaml"),
            Platform::Hosts => include_str!("../../deploy/samples/init-hosts.yaml"),
            Platform::Kubernetes => include_str!("../../deploy/samples/init-kubernetes.yaml"),
        }
    }

    /// Tells the user in one line which command to run with the new file. `file` is its path,
    /// quoted for a shell.
    fn next_command(self, file: &str) -> String {
        match self {
            Platform::Local => format!("run it:  quorate up -f {file}"),
            Platform::Hosts => format!(
                "write your hosts' addresses into it, then on each host:  quorate install -f {file}"
            ),
            Platform::Kubernetes => format!("create it:  kubectl apply -f {file}"),
        }
    }
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let path = &args.file;
    if path == Path::new("-") {
        print!("{}", args.platform.template());
        return Ok(ExitCode::SUCCESS);
    }
    // The comments of the example contain commands with the default file name. It is replaced by
    // the name that the user chose.
    let name = path.display().to_string();
    let text = args.platform.template().replace(DEFAULT_FILE, &quote_for_shell(&name));
    let mut file = match OpenOptions::new().write(true).create_new(true).open(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let line = format!("{name} exists and is left as it is; name another file with -f");
            return Err(BadInput(line).into());
        }
        opened => opened.with_context(|| format!("cannot write {name}"))?,
    };
    if let Err(error) = file.write_all(text.as_bytes()).and_then(|()| file.sync_all()) {
        // An incomplete file is removed, because otherwise the user could not run `init` again: it
        // does not overwrite an existing file.
        let _ = remove_file(path);
        return Err(error).with_context(|| format!("cannot write {name}"));
    }
    println!("wrote {name}; {}", args.platform.next_command(&quote_for_shell(&name)));
    Ok(ExitCode::SUCCESS)
}

/// The path as a single word of a shell. It gets quotes only if it contains special characters.
fn quote_for_shell(path: &str) -> String {
    let plain = |c: char| c.is_alphanumeric() || "_./-+,:@%=".contains(c);
    if path.chars().all(plain) {
        path.to_owned()
    } else {
        format!("'{}'", path.replace('\'', r"'\''"))
    }
}
