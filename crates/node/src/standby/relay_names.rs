//! Finds out whether relayed clients can verify the source's certificate.
//!
//! The relay does not open TLS, so a client dials a name of the standby and gets the certificate of
//! the source. After the promotion it gets that of the standby. Which name it dials is unknown, but
//! if the two certificates have none in common, none can work.

use std::collections::BTreeSet;

use quorate_cluster::Fault;
use quorate_engine::apply::moves::MoveState;
use quorate_io::tls::{find_rejection, read_hosts, split_url};

use super::Standby;
use super::source::{SourceCluster, SourceMember};
use crate::listen_urls::is_https;

/// Most certificates have these names, and clients on other machines cannot dial them.
const LOCAL_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

impl SourceCluster {
    /// Tries the standby's names on a member of the source, and returns the fault if it is known
    /// that none fits.
    pub(super) async fn compare_names(&self, member: &SourceMember) -> Option<Fault> {
        let names = self.own_names().filter(|_| self.options.relays && is_https(&member.url));
        let mut fault = None;
        if let Some(names) = names
            && self.rejects_all(&names, member).await
        {
            let cause = format!(
                "relayed clients cannot verify the source's certificate, because it is valid for none of this cluster's names ({})",
                Vec::from_iter(names).join(", ")
            );
            let fix = "put the name that clients dial into both certificates, here with spec.tls.client.names";
            fault = Some(Fault::new(cause, fix));
        }
        self.name_fault.lock().clone_from(&fault);
        fault
    }

    /// The names under which this member can be verified; `None` if it has no certificate.
    fn own_names(&self) -> Option<BTreeSet<String>> {
        let mut names =
            BTreeSet::from_iter(read_hosts(self.options.own_certificate.as_ref()?).ok()?);
        // Clients on this machine do dial them if the member is meant to serve those.
        names.retain(|it| self.options.serves_local_clients || !LOCAL_NAMES.contains(&it.as_str()));
        // A wildcard cannot be dialed, so one of the names that it covers stands for it.
        let dialed = |name: String| match name.strip_prefix("*.") {
            Some(domain) => format!("any.{domain}"),
            None => name,
        };
        let advertised = self.options.own_urls.iter().filter_map(|url| {
            let url = url.parse().ok()?;
            Some(split_url(&url)?.0.to_owned())
        });
        Some(names.into_iter().map(dialed).chain(advertised).collect())
    }

    async fn rejects_all(&self, names: &BTreeSet<String>, member: &SourceMember) -> bool {
        for name in names {
            let Ok(client) = self.options.new_client_for_name(name) else { return false };
            if !client.status(&member.url).await.is_err_and(|it| find_rejection(&it).is_some()) {
                return false;
            }
        }
        // This shows that only the names were wrong.
        !names.is_empty() && member.current_status().await.is_ok()
    }
}

impl Standby {
    /// Why relayed clients cannot verify the source, as long as clients are relayed.
    pub(super) fn find_relay_fault(&self, state: &MoveState) -> Option<Fault> {
        self.source.as_ref().filter(|_| state.is_standby())?.name_fault.lock().clone()
    }
}
