//! The option with which a reconciler asks for a packed snapshot file.

use quorate_cluster::render::backup::PACKED_VARIABLE;
use quorate_engine::snapshot_file::FileFormat;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(in crate::cli) struct FormatArgs {
    /// Prefer a format that only Quorate's engine restores, and much faster.
    #[arg(long, hide = true, env = PACKED_VARIABLE)]
    pub(super) packed: bool,
}

impl FormatArgs {
    pub(in crate::cli) fn preferred(self) -> FileFormat {
        if self.packed { FileFormat::Packed } else { FileFormat::Etcd }
    }
}
