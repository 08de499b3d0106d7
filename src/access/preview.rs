//! Observes a cluster as `quorate up` would with another cluster file, and changes nothing.

use std::path::Path;

use quorate_cluster::auth::AuthStatus;
use quorate_cluster::spec::{AuthSpec, ClusterSpec};
use quorate_cluster::tls::TlsStatus;
use quorate_cluster::{Observed, Wanted};
use quorate_plan::report::Platform;
use quorate_plan::security::{SecurityProgress, TlsSituation, founding_stage};

use super::{AccessError, OnProgress, Progress, Result, homes};
use crate::hosts::checks::{FileUse, check_host_spec, check_null_fields};
use crate::hosts::{HostObserver, is_host_home};
use crate::local::cluster_file::{self, SpecSource};
use crate::local::finding::{Finding, OnFinding};
use crate::local::home::ClusterHome;
use crate::local::{Engine, LocalExecutor, checks};

/// What the planner would get.
pub(crate) struct Preview {
    pub(crate) wanted: Wanted,
    pub(crate) observed: Observed,
    pub(crate) platform: Platform,
}

/// `named_home` and `engine` are the options of `quorate up`. The cluster need not exist yet.
pub(crate) async fn preview(
    file: &Path,
    named_home: Option<&Path>,
    engine: Option<&Path>,
    on_progress: OnProgress,
) -> Result<Preview> {
    let found = &mut |it| on_progress(Progress::Finding(it));
    let loaded = cluster_file::read_spec(Some(file))?;
    let spec = &loaded.spec;
    let home = homes::find_home_of_spec(named_home, &loaded, on_progress)?;
    let recorded = home.read_record()?;
    let (wanted, _) = cluster_file::resolve_spec(spec, loaded.source(), recorded.as_ref())?;
    let is_founded = recorded.as_ref().is_some_and(|it| it.record.founding.is_some());
    if !is_founded && spec.spec.hosts.as_ref().is_some_and(|it| it.adopt.is_some()) {
        let what = "this file adopts a running cluster, whose members then restart one at a time; \
                    `quorate install --check -f FILE` shows what that changes on this host";
        return Err(AccessError::refused(what));
    }
    if is_host_home(&home) {
        check_host_spec(spec, &wanted, loaded.source())?;
    } else if recorded.is_some() {
        // This cluster runs on one machine, so `up` refuses addresses of others.
        cluster_file::refuse_remote_addresses(spec, &wanted, loaded.source())?;
    }
    check_null_fields(spec, loaded.source(), &home, FileUse::Applied, found)?;
    let engine = checks::choose_engine(&home, engine)?;
    checks::check_engine_of_data(&engine, &home)?;
    let mut tls = home.read_status::<TlsStatus>()?.unwrap_or_default();
    let goal = spec.spec.tls_goal().unwrap_or_default();
    if is_founded {
        let is_auth_enabled = Some(spec.spec.auth.as_ref().is_some_and(AuthSpec::is_enabled));
        let (is_settled, nodes) = (tls.previous_stage.is_none(), &spec.node_names());
        let mut progress = SecurityProgress { tls, ..SecurityProgress::default() };
        progress.move_tls(TlsSituation { goal: &goal, is_settled, is_auth_enabled, nodes });
        tls = progress.tls;
    } else {
        tls.stage = founding_stage(&goal, &tls.stage);
    }
    if spec.spec.auth.is_some() || home.read_status::<AuthStatus>()?.is_some() {
        found(Finding::Note(
            "the plan leaves out users and authentication, for which TLS may have to wait"
                .to_owned(),
        ));
    }
    if spec.spec.is_paused() {
        found(Finding::Note(
            "spec.paused is true; these steps are taken after the pause".to_owned(),
        ));
    }
    if tls.stage != goal {
        found(Finding::Note(
            "spec.tls is reached in several stages; the plan shows the next one".to_owned(),
        ));
    }
    let (plain, mut wanted) = (&wanted, home.wanted_in_stage(&wanted, &tls.stage));
    home.follow_standby_record(&mut wanted);
    let (observed, platform) =
        check_and_observe(&home, &spec.spec, plain, &wanted, &engine, loaded.source(), found)
            .await?;
    Ok(Preview { wanted, observed, platform })
}

/// Reads the present state of the cluster, and where it runs. Before that, it makes the same checks as
/// `up`, so that a plan is shown only if `up` would accept the cluster file.
async fn check_and_observe(
    home: &ClusterHome,
    spec: &ClusterSpec,
    without_tls: &Wanted,
    wanted: &Wanted,
    engine: &Engine,
    source: Option<SpecSource<'_>>,
    found: OnFinding<'_>,
) -> Result<(Observed, Platform)> {
    checks::check_settings(engine, spec, without_tls, home, source).await?;
    checks::warn_of_ignored_settings(engine, without_tls, found);
    if is_host_home(home) {
        let mut observer = HostObserver::open(home.clone())?;
        let observation = observer.preview(wanted).await?;
        let platform = observer.platform(&observation);
        return Ok((observation.observed, platform));
    }
    checks::check_addresses_are_free(wanted, home).await?;
    let mut executor = LocalExecutor::new(home.clone(), engine.clone());
    let mut observed = executor.observe_from_outside(wanted).await?;
    home.add_outage_of_up(&mut observed)?;
    Ok((observed, Platform::Machine(home.paths())))
}
