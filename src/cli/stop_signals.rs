//! Waits for the signals that stop `quorate up`.

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives the signals that stop `quorate up`: SIGINT (Ctrl-C) and SIGTERM.
pub(super) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    pub(super) fn new() -> std::io::Result<Self> {
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for a signal.
    pub(super) async fn wait_for_signal(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Waits for a signal, but no longer than `pause`. Returns whether a signal has arrived.
    pub(super) async fn wait_for_signal_within(&mut self, pause: Duration) -> bool {
        tokio::time::timeout(pause, self.wait_for_signal()).await.is_ok()
    }
}
