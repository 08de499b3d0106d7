//! The hosts' part in a change of binaries or settings (safety 49). The lead agent judges the canary,
//! and its verdict reaches the others with the spec in force.

use std::collections::BTreeMap;

use quorate_client::observed_releases;
use quorate_cluster::rollout::{Program, RolloutRecord, Setup};
use quorate_cluster::spec::Engine;
use quorate_cluster::{NodeName, Observed, ObservedReleases, Release, Wanted};
use quorate_io::version;
use quorate_reconcile::rollout::RolloutReadings;

use super::agent::HostAgent;
use super::observe::observer::HostObserver;
use super::observe::survey::Survey;

/// The releases of the members and of the agents that have answered.
fn read_releases(survey: &Survey) -> ObservedReleases {
    // The two engines form no cluster together, so one agent of an upstream etcd also speaks for a silent host.
    let is_upstream = survey.pages().any(|page| page.is_upstream);
    let engine_of = |node: &NodeName| {
        let page = survey.places.get(node).and_then(|place| survey.node_at(place).ok());
        if page.is_some_and(|page| page.is_embedded) {
            return Some(Engine::Embedded);
        }
        is_upstream.then_some(Engine::Etcd)
    };

    let mut releases = observed_releases(&survey.statuses, engine_of);
    for (node, place) in &survey.places {
        if let Ok(page) = survey.page_at(place)
            && let Some(release) = Release::from_number(&page.version)
        {
            releases.agents.insert(node.clone(), release);
        }
    }
    releases
}

impl HostObserver {
    /// The home of a host that last ran 0.1 has the progress without the record of changes, and no higher
    /// number would bring that record.
    pub(super) fn complete_progress(&mut self, survey: &Survey) {
        let Some(own) = self.host.spec.as_mut() else { return };
        for other in survey.pages().filter_map(|page| page.spec.as_ref()) {
            if other.rank() == own.rank() && own.progress.rollout == RolloutRecord::default() {
                own.progress.rollout.clone_from(&other.progress.rollout);
            }
        }
    }

    pub(super) fn read_rollout(&self, wanted: &Wanted, survey: &Survey) -> RolloutReadings {
        let program = |name: &NodeName| {
            Some((name.clone(), survey.node_at(survey.places.get(name)?).ok()?.program.clone()?))
        };
        let programs: BTreeMap<_, _> = wanted.nodes.keys().filter_map(program).collect();
        RolloutReadings {
            record: self.progress().rollout,
            target: Setup::new(wanted, programs.values().map(|program| program.id.clone())),
            programs,
            releases: read_releases(survey),
            backup: self.home.read_status().unwrap_or_default(),
            ..RolloutReadings::default()
        }
    }
}

impl HostAgent {
    /// Puts on the page what is installed, and what the nodes are started with.
    pub(super) fn note_installed_programs(&mut self) {
        let quorate = format!("{}-{} ", version::NUMBER, version::commit());
        let engine = self.local.engine_in_force();

        // The agent is the new `quorate` itself, so only an etcd can be rolled back.
        let proven = self.observer.progress().rollout.proven.unwrap_or_default();
        let is_same_quorate = proven.programs.iter().any(|id| id.starts_with(&quorate));
        let program = self.local.installed_engine().map(|installed| Program {
            id: format!("{quorate}{}", installed.id),
            is_reversible: installed.is_reversible && is_same_quorate,
            is_rolled_back: engine != self.options.engine,
            is_unstarted: false,
        });

        let nodes = &mut self.observer.source.lock().nodes;
        nodes.engine = Some(engine);
        nodes.program = program;
    }

    /// Has this host's nodes started as the verdict on the last change says.
    pub(super) fn follow_rollout(&mut self, seen: &Observed) {
        let installed = self.observer.source.lock().nodes.program.clone().map(|program| program.id);
        self.local.follow_rollout(&self.observer.spec().wanted, seen, installed.as_deref());
        self.note_installed_programs();
    }
}
