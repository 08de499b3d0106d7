//! Runs one node, which is what `quorate node` does: prepares its home, and then runs the
//! [embedded engine](quorate_engine) or an upstream etcd until it ends.
//!
//! 1. `settings` reads the configuration from flags, environment variables and a file.
//! 2. `node_process` locks the node's home, and `discovery` finds the peers if the settings do not
//!    list them. `prepare` finds out whose data is there, and asks the peers for a member list that
//!    a quorum confirms. On request, `import` has converted the data of a single etcd before that.
//! 3. `decide` refuses to start, or chooses how: from the node's data, as a member of a new
//!    cluster, or as a new member of an existing one.
//! 4. `prepare` sets old data aside, or waits for the other nodes of the new cluster.
//! 5. `embedded` or `upstream` runs the engine.
//!
//! Nothing here decides which members the cluster should have; the planner does. A node only
//! refuses to start where a start would do harm: on the data of another member, without data under
//! an ID that has already voted, or to create a cluster that exists already.

pub mod barrier;
pub mod data;
pub mod decide;
pub mod discovery;
mod disk_failure;
pub mod embedded;
mod engine_check;
mod force_new_cluster;
mod founders;
pub mod home;
mod import;
pub mod listen_urls;
mod lone_founder;
mod node_process;
pub mod notify;
mod peer_address;
pub mod prepare;
mod quorum_answer;
pub mod record_file;
pub mod restore;
mod restored_founding;
pub mod run;
pub mod settings;
mod standby;
pub mod state_page;
pub mod state_reporter;
pub mod tls;
pub mod unverified_data;
pub mod upstream;
mod waiting;
pub mod wal;

pub use restored_founding::{DraftRequest, check_without_certificates, requires_certificates};
