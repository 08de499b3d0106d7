//! The `quorate` binary. It only starts the command line in `quorate::cli`.

use std::process::ExitCode;

/// Replaces the allocator of musl, which is slow when there are many small allocations. With
/// mimalloc, a member serves twice as many reads, and takes twice as much memory.
#[cfg(target_env = "musl")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Replaces the allocator of glibc, which keeps most of the memory that sled frees after many writes.
#[cfg(all(target_env = "gnu", not(tokio_unstable)))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    // With this feature, all files are kept in memory. Nobody would notice before the data is lost.
    if cfg!(feature = "simulation") {
        eprintln!("error: this binary is built with the feature `simulation`, which keeps no data");
        eprintln!("  build it without: cargo build --release --locked --bin quorate");
        return ExitCode::FAILURE;
    }
    quorate::cli::run(std::env::args_os())
}
