//! Lets users call the program by the name `etcd`, with etcd's own arguments. They are translated
//! into the arguments of `quorate node`, which runs one member.

use std::ffi::OsString;

use quorate_engine::api::ETCD_VERSION;

/// Whether the arguments ask for the version. etcd is written in Go, where a flag may begin with
/// one dash or two, and where a boolean flag may have a value, as in `--version=true`.
pub(in crate::cli) fn wants_version(args: &[OsString]) -> bool {
    let flags = args.iter().skip(1).filter_map(|arg| arg.to_str()?.strip_prefix('-'));
    let mut flags = flags.map(|flag| flag.strip_prefix('-').unwrap_or(flag));
    flags.any(|flag| matches!(flag, "version" | "version=true" | "version=1"))
}

/// Replaces the other help flags of etcd (`-h`, `--h`, `-help`) by `--help`, which is the only help
/// flag of `quorate node`. That command cannot have the flag `-h`, because clap would take etcd's
/// flag `-heartbeat-interval` for it.
pub(in crate::cli) fn with_long_help_flag(args: Vec<OsString>) -> Vec<OsString> {
    let is_help_flag = |arg: &OsString| arg == "-h" || arg == "--h" || arg == "-help";
    args.into_iter().map(|arg| if is_help_flag(&arg) { "--help".into() } else { arg }).collect()
}

/// The output of `etcd --version`, in etcd's format, because scripts parse its first two lines.
pub(in crate::cli) fn version_text() -> String {
    let own_version = crate::cli::VERSION;
    let system = std::env::consts::OS;
    let machine = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };

    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: none, this is quorate {own_version}\n\
         Go Version: none\nGo OS/Arch: {system}/{machine}\n"
    )
}

/// Turns the arguments of `etcd` into those of `quorate node`.
pub(in crate::cli) fn to_node_args(args: Vec<OsString>) -> Vec<OsString> {
    let mut rest = args.into_iter();
    let program = rest.next().unwrap_or_default();
    with_long_help_flag([program, OsString::from("node")].into_iter().chain(rest).collect())
}

/// The help or the error for arguments from [`to_node_args`], as of a program without subcommands.
/// A user who called the program as `etcd` did not type `node`.
pub(in crate::cli) fn find_parse_error(node_args: &[OsString]) -> Option<clap::Error> {
    let etcd = clap::Command::new("quorate-node").bin_name("etcd").version(crate::cli::VERSION);
    // clap takes `node`, which is now the first argument, for the name of the program.
    let args = node_args.iter().skip(1);
    <super::node::Args as clap::Args>::augment_args(etcd).try_get_matches_from(args).err()
}
