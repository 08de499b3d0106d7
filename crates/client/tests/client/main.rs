//! The client, on a real etcd and on peer ports.

mod peer;
mod real_etcd;
mod wire_new;
