//! Lets a test kill this process between two steps, to check that its successor continues from there.

/// Kills this process if `QUORATE_TEST_ABORT` is `STEP:WHEN`.
pub fn abort_if_requested(step: &str, when: &str) {
    if std::env::var("QUORATE_TEST_ABORT").is_ok_and(|v| v == format!("{step}:{when}")) {
        // The signal ends this process, so there is no error to handle.
        let _ =
            rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
}
