//! Keeps the tunnels to the ports of pods that the page reads.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_cluster::with_causes;
use quorate_io::clock::{Clock, Moment};
use tokio::sync::watch;

use crate::access::Kubernetes;

/// How long a tunnel is kept that nobody uses, and how long the failure of one.
const LINGER: Duration = Duration::from_secs(10);

/// The local address of a tunnel or its failure; `None` while it is being opened.
type Tunnel = watch::Receiver<Option<Result<String, String>>>;

/// By namespace, pod and port, each with when it was last used.
#[derive(Default)]
pub(super) struct Tunnels(BTreeMap<(String, String, u16), (Tunnel, Moment)>);

impl Tunnels {
    /// Forgets the tunnels that have ended, and ends those that nobody uses.
    pub(super) fn close_unused(&mut self) {
        let now = Clock.monotonic();
        self.0.retain(|_, (it, used_at)| it.has_changed().is_ok() && now.since(*used_at) < LINGER);
    }

    /// The local address of a pod's port, or why it has none; `None` while its tunnel is being opened.
    pub(super) fn address(
        &mut self,
        kubernetes: &Kubernetes,
        pod: &str,
        port: u16,
    ) -> Option<Result<String, String>> {
        let now = Clock.monotonic();
        let entry = self.0.entry((kubernetes.namespace().to_owned(), pod.to_owned(), port));
        let (tunnel, used_at) =
            entry.or_insert_with(|| (open(kubernetes.clone(), pod.to_owned(), port), now));
        *used_at = now;
        tunnel.borrow().clone()
    }
}

/// A tunnel is opened in the background, so that a lost machine does not hold up the page.
fn open(kubernetes: Kubernetes, pod: String, port: u16) -> Tunnel {
    let (sender, tunnel) = watch::channel(None);
    tokio::spawn(async move {
        match kubernetes.kubectl.forward(kubernetes.namespace(), &pod, port).await {
            Ok((address, mut process)) => {
                sender.send_replace(Some(Ok(address)));
                tokio::select! {
                    _ = process.wait() => {}
                    () = sender.closed() => {}
                }
            }
            Err(error) => {
                sender.send_replace(Some(Err(with_causes(&error))));
                tokio::time::sleep(LINGER).await;
            }
        }
    });
    tunnel
}
