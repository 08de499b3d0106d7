//! One cluster as the operator knows it: its resource, the names of its objects, the spec in force, and the
//! places of its nodes. Pure: nothing is read or written here.
//!
//! Each member has its own place, which is its pod name with the host name and peer URL that follow
//! from it, and its volume. A new member gets a new place, and keeps it when its pod is restarted
//! (safety 22).

use std::collections::BTreeMap;

use quorate_cluster::rollout::Setup;
use quorate_cluster::spec::{ClusterSpec, SpecError};
use quorate_cluster::tls::{TlsStage, TlsStatus, with_scheme};
use quorate_cluster::{MemberId, NodeName, Wanted, WantedNode, founding_member_id};
use serde_json::json;

use crate::names::{ObjectNames, TLS_DIR};
use crate::resource::ClusterObject;
use crate::resource::spec_in_force::SpecChoice;
use crate::resource::status::{ClusterStatus, NodePlace};

/// The resource of one cluster, with all that decides which objects it should have.
pub(crate) struct Cluster {
    pub(crate) names: ObjectNames,
    /// The image of the members if the spec names none.
    pub(crate) node_image: String,
    /// The DNS domain of this Kubernetes, such as `cluster.local`.
    pub(crate) dns_domain: String,
    /// The resource as it was last read or written, but with the spec to follow in place of its own.
    pub(crate) object: ClusterObject,
    /// How that spec was chosen.
    pub(crate) spec_choice: SpecChoice,
    /// Set while a change is rolled back.
    pub(crate) fallback: Option<Box<Fallback>>,
    /// Places that were chosen for new members and are not written into the status yet. They are
    /// kept from turn to turn, because the addresses of the members follow from them.
    pub(crate) draft_places: BTreeMap<NodeName, NodePlace>,
    /// The stage of TLS that the turn works towards; `None` if the cluster has never had TLS, and is
    /// not to have it.
    pub(crate) tls_status: Option<TlsStatus>,
}

impl Cluster {
    pub(crate) fn new(
        mut object: ClusterObject,
        node_image: &str,
        cluster_domain: &str,
    ) -> Cluster {
        let of = |name: &Option<String>| name.clone().unwrap_or_default();
        let names = ObjectNames {
            cluster: of(&object.metadata.name),
            namespace: of(&object.metadata.namespace),
        };

        Cluster {
            names,
            node_image: node_image.to_owned(),
            dns_domain: cluster_domain.to_owned(),
            spec_choice: object.choose_spec(),
            object,
            fallback: None,
            draft_places: BTreeMap::new(),
            tls_status: None,
        }
    }

    /// Sets the resource as the API server has returned it, and chooses the spec to follow.
    pub(crate) fn set_object(&mut self, mut object: ClusterObject) {
        object.metadata.managed_fields = None;
        self.spec_choice = object.choose_spec();
        self.object = object;
    }

    /// Chooses the spec to follow as if the resource had this status already.
    pub(crate) fn choose_spec_for(&mut self, status: ClusterStatus) {
        let spec = self.spec_choice.written.clone();
        let mut object = ClusterObject { spec, status: Some(status), ..self.object.clone() };
        self.spec_choice = object.choose_spec();
        self.object.spec = object.spec;
    }

    /// Adds the spec in force to a status that is about to be written. Each step is written before it
    /// is taken, and so is the spec that it follows.
    pub(crate) fn with_spec_record(&self, mut status: ClusterStatus) -> ClusterStatus {
        if let Some(spec) = &self.spec_choice.in_force {
            status.set_recorded_spec(Some(json!(spec).to_string()));
        }
        status
    }

    /// Whether the status calls the cluster ready under the present spec.
    pub(crate) fn is_ready(&self) -> bool {
        let status = self.status();
        status.is_true("Ready") && status.observed_generation == self.object.metadata.generation
    }

    /// Why the present spec is invalid; `None` if it is valid.
    pub(crate) fn spec_error(&self) -> Option<&SpecError> {
        self.spec_choice.error.as_ref()
    }

    /// Whether no valid spec is known, so that nothing may be changed.
    pub(crate) fn is_only_observed(&self) -> bool {
        self.spec_choice.in_force.is_none()
    }

    pub(crate) fn status(&self) -> &ClusterStatus {
        self.object.status_or_empty()
    }

    /// Whether a replacement is being prepared. No watch reports on trial pods.
    pub(crate) fn has_successors(&self) -> bool {
        self.status().places.values().any(|place| place.successor.is_some())
    }

    /// Whether the recorded founding has been given up and there is no new one yet.
    pub(crate) fn is_founding_given_up(&self) -> bool {
        let status = self.status();
        let founding = status.founding.as_ref().filter(|founding| founding.cluster.is_none());
        founding.is_some_and(|founding| status.given_up == Some(founding.id))
    }

    /// Resolves the spec with the addresses that follow from the places.
    pub(crate) fn resolve_spec(&self) -> Result<Wanted, SpecError> {
        let file = self.object.to_cluster_file();
        let places: BTreeMap<NodeName, WantedNode> = file
            .node_names()
            .into_iter()
            .filter_map(|node| {
                let at = self.names.member_addresses(&self.object.spec, &self.place(&node)?.pod);
                Some((node, at))
            })
            .collect();
        let mut wanted = file.resolve_on_kubernetes(&places)?.with_tls(&self.tls_stage(), TLS_DIR);

        let founding =
            self.status().founding.as_ref().filter(|founding| founding.cluster.is_none());
        let corrected = founding.and_then(|_| self.object.spec.token.clone());
        let recorded = || Some(self.status().founding.as_ref()?.spec_token().to_owned());
        wanted.token = corrected.or_else(recorded).unwrap_or_else(|| self.cluster_token());

        wanted.is_restored |= self.status().is_recovering();
        wanted.follow_defaults(self.status().defaults());
        wanted.follow_standby_record(self.object.standby_record());
        Ok(wanted
            .with_fallback(self.fallback.as_ref().map(|fallback| &fallback.setup))
            .into_owned())
    }

    /// The cluster token: the one that the cluster was founded with, or the one in the spec.
    /// Otherwise it contains the uid of the resource, so that no other resource of this name has
    /// the same one (safety 4).
    pub(crate) fn cluster_token(&self) -> String {
        if let Some(founding) = &self.status().founding {
            return founding.token.clone();
        }
        self.object.spec.token.clone().unwrap_or_else(|| {
            let uid = self.object.metadata.uid.as_deref().unwrap_or_default();
            let short: String = uid.chars().filter(|character| *character != '-').take(8).collect();
            format!("{}-{short}", self.names.cluster)
        })
    }

    /// The URLs of the member in a place, in the present stage of TLS.
    pub(crate) fn addresses_of(&self, node: &NodeName, place: &NodePlace) -> WantedNode {
        let addresses = self.names.member_addresses(&self.object.spec, &place.pod);
        addresses.in_tls_stage(node, &self.tls_stage())
    }

    /// A node's place: the one that was chosen for its new member, or the present one.
    pub(crate) fn place(&self, node: &NodeName) -> Option<&NodePlace> {
        self.draft_places.get(node).or_else(|| self.status().places.get(node))
    }

    /// The member that a place was made for, as recorded in the status or as derived from the
    /// founding.
    pub(crate) fn member_of(&self, place: &NodePlace) -> Option<MemberId> {
        let url = self.names.member_addresses(&self.object.spec, &place.pod).peer_url;
        place.member.or_else(|| {
            let founding = self.status().founding.as_ref()?;
            let url = founding
                .nodes
                .values()
                .find(|founder_url| with_scheme(founder_url, false) == url)?;
            Some(founding_member_id([url.as_str()], &founding.token))
        })
    }

    /// The stage in which pods are created.
    pub(crate) fn tls_stage(&self) -> TlsStage {
        self.tls_status.as_ref().map_or_default(|tls| tls.stage.clone())
    }

    /// The stage that the spec asks for, or that the cluster has by default.
    pub(crate) fn tls_goal(&self) -> TlsStage {
        self.object.spec.tls_goal().unwrap_or_default()
    }
}

/// What pods are made from after a rollback.
pub(crate) struct Fallback {
    pub(crate) setup: Setup,
    pub(crate) spec: ClusterSpec,
    pub(crate) node_image: String,
}
