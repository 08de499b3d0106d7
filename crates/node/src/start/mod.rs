//! All checks before a start, and what is done to the home once they are passed.
//!
//! ```text
//! prepare           gathers the facts, has them decided, and carries the decision out
//! data_origin       finds out whether unstamped or moved data is this node's, or a copy
//! decide            chooses how to start, or refuses; a pure function, with `unverified_data`
//! engine_check      refuses an engine that does not fit the data or the cluster
//! barrier           waits for the other nodes of a new cluster
//! room, claim       make room for a joining member's data, and lock and stamp the data directory
//! lone_founder      keeps a founder whose data was emptied from serving as a second cluster
//! ```

pub mod barrier;
pub(crate) mod claim;
mod data_origin;
pub mod decide;
pub mod decision;
mod engine_check;
pub(crate) mod lone_founder;
pub(crate) mod prepare;
mod request;
mod room;
pub mod unverified_data;

pub(crate) use self::request::PreparedNode;
pub use self::request::StartRequest;
