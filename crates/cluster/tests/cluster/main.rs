//! Reading cluster files, and rendering the configuration of nodes.

mod adopted_hosts;
mod render_forms;
mod spec_nulls;
mod spec_read;
mod spec_refusals;
mod spec_secrets;
mod spec_sizes;
