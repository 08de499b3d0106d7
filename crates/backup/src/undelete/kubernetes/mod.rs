//! All that an undelete knows of Kubernetes. The sources named here are those of Kubernetes 1.35.
//!
//! Objects are written back byte for byte, so they keep their UIDs, and encrypted ones need no key.
//! They are only decoded to find the moment, and to tell what cannot return. What cannot be decoded
//! is named, and nothing is concluded from it.
//!
//! `layout` knows the keys and `objects` the values. `namespace` finds a namespace's deletion,
//! `checks` decides which of its objects return, and `controllers` proves that none of them is
//! deleted again while the others are still missing.

mod checks;
mod controllers;
mod layout;
mod namespace;
mod objects;

pub(super) use self::checks::{EXPIRED, is_same_address, make_plan};
pub(super) use self::controllers::ControllerLease;
pub use self::layout::DEFAULT_ETCD_PREFIX;
pub(super) use self::layout::Layout;
pub use self::namespace::Namespace;
use crate::{Destination, OldKeys, Result};

/// A warning if keys that were selected by a prefix belong to a Kubernetes in this cluster.
pub(super) fn warn_of_prefix(
    layout: &Layout,
    keys: &OldKeys,
    destination: &Destination,
) -> Result<Option<&'static str>> {
    let is_kubernetes = keys.with_prefix(&layout.key(&[""])).next().is_some()
        && destination.get(&layout.key(&[layout::NAMESPACES, "kube-system"]))?.is_some();
    Ok(is_kubernetes.then_some(
        "these are objects of Kubernetes; --prefix also revives those that were deleted on purpose \
         since, and checks no addresses, volumes or owners, as --namespace does",
    ))
}
