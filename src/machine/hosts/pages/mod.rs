//! The page by which an agent tells the others what it knows: its content, its server and its client.

pub(super) mod agent_client;
pub(super) mod own_nodes;
pub(super) mod page;
pub(super) mod server;
