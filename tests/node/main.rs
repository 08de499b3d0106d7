//! The safe start of one node, on the embedded engine and on the real etcd: who may found, who may
//! join, who starts from its data, and the typed reason of everyone else (safety 1-4 and 9-13);
//! its settings, and what it bears once it runs.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod across;
mod called_as_etcd;
mod config;
mod container;
mod corruption;
mod data;
mod differential;
mod discovery;
mod engine;
mod extract;
mod flag_coverage;
mod force_new_cluster;
mod founding;
mod guard;
mod hostile;
mod inspect;
mod joining;
mod lone_founder;
mod memory;
mod metrics;
mod mixed_versions;
mod names;
mod outcomes;
mod page;
mod runbooks;
mod salvage;
mod service;
mod settings;
mod support;
mod tls;
mod torn;
mod unstamped;
mod v2_api;
mod versions;
