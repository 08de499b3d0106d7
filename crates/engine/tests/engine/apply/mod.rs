//! Apply against a naive model of etcd, against itself in other batchings, and (when asked for)
//! against a real etcd.

#![allow(unreachable_pub, missing_docs, reason = "a test's own modules have no outside")]
#![allow(clippy::unwrap_used, reason = "a test's helpers are tests too")]

mod alarms;
mod auth;
mod batchings;
mod etcd;
mod kept;
mod large_writes;
mod model;
mod ops;
mod requests;
mod sequences;
mod subject;
mod switch_model;
mod unread_values;
