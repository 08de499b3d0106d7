//! Chooses calls by the oldest member of a cluster (safety 42).
//!
//! The member that gets a call writes it to the raft log in its own format, and etcd does not check
//! whether the others can apply that. All such calls of this crate are listed in [`NewerEntry`]. Every
//! other one makes an entry that 3.4 to 3.7 apply alike (etcd's `raft_internal.proto`).

use futures_util::future::join_all;
use quorate_cluster::{EtcdVersion, Member, MemberId};

use super::peer::PeerClient;
use super::{Client, ClientError};

/// A log entry that older members cannot apply.
#[derive(Clone, Copy, Debug)]
pub(super) enum NewerEntry {
    /// That of `AuthStatus`. etcd before 3.4.31 panics at it, and again at each start.
    AuthStatus,
    /// That of `UserAdd` or `UserChangePassword` with only the hash of the password. etcd 3.4 ignores
    /// the hash, and gives the user the empty password.
    HashedPassword,
}

impl NewerEntry {
    /// The first version that writes and applies it.
    pub(super) fn since(self) -> EtcdVersion {
        match self {
            NewerEntry::AuthStatus | NewerEntry::HashedPassword => EtcdVersion(3, 5),
        }
    }
}

impl Client {
    /// Whether every member of the endpoint's cluster is known to apply this entry.
    pub(super) async fn can_all_apply(
        &self,
        endpoint: &str,
        entry: NewerEntry,
    ) -> Result<bool, ClientError> {
        let oldest = self.oldest_version(endpoint).await?;
        Ok(oldest.is_some_and(|version| version >= entry.since()))
    }

    /// Fails if the endpoint could write this entry, and some member might not apply it.
    pub(super) async fn require_all_to_apply(
        &self,
        call: &'static str,
        endpoint: &str,
        entry: NewerEntry,
    ) -> Result<(), ClientError> {
        if self.can_all_apply(endpoint, entry).await? {
            return Ok(());
        }

        let needed = entry.since();
        match EtcdVersion::from_number(&self.status(endpoint).await?.version) {
            Some(own) if own < needed => Ok(()),
            _ => Err(ClientError::OlderMember { call, endpoint: endpoint.to_owned(), needed }),
        }
    }

    /// A version that all members have reached; `None` if that of any member is unknown.
    ///
    /// It is read anew each time, because a restore can bring an older cluster to the same endpoint.
    async fn oldest_version(&self, endpoint: &str) -> Result<Option<EtcdVersion>, ClientError> {
        // The cluster version also covers members that are down. It rises only after all have been
        // upgraded, and from then on no older one starts.
        match PeerClient::new(self.tls.clone()).version(endpoint, self.page_limit()).await {
            Ok(page) => {
                if let Some(version) = page.cluster.as_deref().and_then(EtcdVersion::from_number) {
                    return Ok(Some(version));
                }
            }
            Err(error @ ClientError::Timeout { .. }) => return Err(error),
            // With `listen-client-http-urls`, this port speaks only gRPC.
            Err(_) => {}
        }

        let (answering, list) = self.list_members(endpoint).await?;
        let ask = |member| self.version_of(member, endpoint, answering);
        let versions = join_all(list.members.iter().map(ask).collect::<Vec<_>>()).await;

        // `None` sorts before every version.
        Ok(versions.into_iter().min().flatten())
    }

    /// Asks one member for its version. `answering` is the member at `endpoint`.
    async fn version_of(
        &self,
        member: &Member,
        endpoint: &str,
        answering: MemberId,
    ) -> Option<EtcdVersion> {
        let url = if member.id == answering {
            endpoint
        } else {
            // The credentials must not leave in plain text if the endpoint has TLS.
            let needs_tls = endpoint.starts_with("https://");
            member.client_urls.iter().find(|url| !needs_tls || url.starts_with("https://"))?
        };

        let status = self.status(url).await.ok().filter(|status| status.member == member.id)?;
        EtcdVersion::from_number(&status.version)
    }
}
