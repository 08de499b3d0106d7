//! The commands `quorate ui` and `kubectl quorate ui`, which serve a live page on loopback.
//! The browser (`assets/`) gets its JSON from `server.rs`, and that from `src/access/pages/`.

mod server;

pub(super) use self::server::serve;
use super::prelude::*;

/// Serve a live page of a cluster
///
/// Shows what needs a person, the members, the step under way, past steps, backups, certificates and
/// load. The page is read-only, and is served on loopback until Ctrl-C. No `quorate up` has to run.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate ui\n  \
    quorate ui --endpoints 10.0.0.1:2379                    any etcd\n  \
    ssh -t -L 2390:localhost:2390 HOST sudo quorate ui      a cluster on other hosts\n  \
    kubectl quorate ui                                      clusters in Kubernetes")]
pub(crate) struct Args {
    /// The port on 127.0.0.1; 0 takes a free one [default: 2390, or a free one if that is taken]
    #[arg(long)]
    port: Option<u16>,
}

impl ClusterCommand for Args {
    const INTENT: Intent = Intent::Read;

    async fn carry_out(self, cluster: &Cluster) -> Result<ExitCode> {
        serve(cluster.pages().await?, self).await
    }
}
