//! The `quorate` binary. It sets up the allocator and the environment, and starts the command line in `quorate::cli`.

use std::process::ExitCode;

use quorate_io::programs;

#[cfg(feature = "jemalloc")]
mod allocator {
    use std::ffi::{CStr, c_char};
    use std::sync::atomic::AtomicPtr;

    /// The allocator of glibc keeps most of the memory that is freed after many writes.
    #[global_allocator]
    static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

    /// Without its background thread, jemalloc returns freed memory only while the program allocates.
    /// The last three options save a member 6 MiB: threads cache fewer freed blocks, and sled's large
    /// tables of zeros get fresh pages, which take no memory until they are used.
    const ALLOCATOR_OPTIONS: &CStr = c"\
        background_thread:true,max_background_threads:1,dirty_decay_ms:1000,muzzy_decay_ms:0,narenas:2,\
        tcache_max:4096,tcache_nslots_small_max:64,calloc_madvise_threshold:262144";

    /// The options are in the program, so that they hold however it is built.
    #[allow(
        unsafe_code,
        reason = "jemalloc reads a `const char *` of this name, and has a weak default"
    )]
    #[unsafe(export_name = "malloc_conf")]
    #[used]
    static MALLOC_CONF: AtomicPtr<c_char> = AtomicPtr::new(ALLOCATOR_OPTIONS.as_ptr().cast_mut());
}

fn main() -> ExitCode {
    // With this feature, all files are kept in memory. Nobody would notice before the data is lost.
    if quorate_io::IS_SIMULATED {
        eprintln!("error: this binary is built with the feature `simulation`, which keeps no data");
        eprintln!("  build it without: cargo build --release --locked --bin quorate");
        return ExitCode::FAILURE;
    }
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_name_services();

    let args: Vec<_> = std::env::args_os().collect();
    if quorate::cli::may_open_a_store(&args) {
        hide_programs_from_sled();
    }
    quorate::cli::run(args)
}

/// Keeps sled from running the program `sync`; [`programs`] says why.
#[allow(unsafe_code, reason = "the environment can only be changed while no other thread uses it")]
fn hide_programs_from_sled() {
    programs::keep_search_path();
    // SAFETY: The only other thread is jemalloc's, which does not read the environment.
    unsafe { std::env::set_var("PATH", programs::EMPTY_SEARCH_PATH) };
}

/// A static glibc would load the modules that the machine's `nsswitch.conf` names, and crash if they
/// were built for another version. It has the services `files` and `dns` itself.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code, reason = "no crate wraps this function of <nss.h>")]
fn use_built_in_name_services() {
    use std::ffi::c_char;

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> i32;
    }
    for (database, services) in
        [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"services", c"files")]
    {
        // SAFETY: Both are static C strings, and no other thread looks up a name yet.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}
