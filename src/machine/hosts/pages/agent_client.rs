//! Asks the agents of other hosts, with or without TLS (safety 36).

use quorate_agent::port::{AGENT_PORT, page_url};
use quorate_client::peer::PeerClient;
use quorate_client::{HttpAnswer, TimeLimit};
use quorate_io::tls::{PLAIN_TEXT_REFUSAL, find_rejection};

use crate::machine::hosts::observe::survey::NoPage;

/// How this host calls other agents.
#[derive(Clone, Debug)]
pub(crate) struct AgentClient {
    /// Both clients keep their connections, because a lease has no time for a handshake with a distant host.
    plain: PeerClient,
    /// Has this host's peer certificate; `None` if there is none.
    with_certificate: Option<PeerClient>,
    /// Whether answers in plain text are not trusted. A page can change the spec, so it needs the
    /// same protection as the peer port.
    pub(crate) requires_tls: bool,
}

impl AgentClient {
    pub(crate) fn new() -> AgentClient {
        let plain = PeerClient::default().keeping_connections();
        AgentClient { plain, with_certificate: None, requires_tls: false }
    }

    /// Calls with the certificate of this client from now on, on new connections.
    pub(crate) fn set_certificate(&mut self, client: &PeerClient) {
        self.with_certificate = Some(client.keeping_connections());
    }

    /// Reads a path of the agent at this address.
    pub(crate) async fn get(
        &self,
        address: &str,
        path: &str,
        limit: TimeLimit,
    ) -> Result<HttpAnswer, NoPage> {
        let url = |uses_tls| page_url(uses_tls, address, AGENT_PORT, path);
        if !self.requires_tls {
            let answer = self.plain.http_get(&url(false), limit).await;
            let answer = answer.map_err(|_| NoPage::Silent)?;
            // The other host may be one stage ahead of this one, or behind it.
            if !answer.body.starts_with(PLAIN_TEXT_REFUSAL.as_bytes()) {
                return Ok(answer);
            }
        }

        let client = self.with_certificate.as_ref().ok_or(NoPage::NeedsTls)?;
        let answer = client.http_get(&url(true), limit).await;
        answer.map_err(|error| find_rejection(&error).map_or(NoPage::Silent, NoPage::Untrusted))
    }
}
