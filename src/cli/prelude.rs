//! What nearly every command needs: its errors and exit codes, its cluster, and its output.

pub(super) use std::path::{Path, PathBuf};
pub(super) use std::process::ExitCode;
pub(super) use std::time::Duration;

pub(super) use anyhow::{Context as _, Result, anyhow, bail, ensure};

pub(super) use super::cluster_command::{ClusterCommand, block_on, until_signal};
pub(super) use super::terminal::output::{
    OutputArg, count, human_bytes, or_dash, print_lines, table, warn_of,
};
pub(super) use super::{BadInput, EXIT_DEGRADED, EXIT_NO_QUORUM, Failure};
pub(super) use crate::access::homes::next_command::shell_quote;
pub(super) use crate::access::{Cluster, Intent, refuse};
