//! What an upstream etcd of 3.4 has, and a watch does not show.

use std::time::Duration;

use quorate_client::Client;
use quorate_cluster::auth::AuthChange;
use quorate_testkit::member::{Engine, Member, bare, succeeded};

use super::support::{Backups, etcdctl};

#[tokio::test]
async fn a_new_password_or_grant_causes_a_full() {
    let live = Member::tuned(Engine::Etcd, "only");
    live.start(&["--bcrypt-cost=4"]).wait_ready().await;
    etcdctl(&live, "user add app:first");
    etcdctl(&live, "role add app");
    let backups = Backups::new();
    let job = backups.start(&live, &["--no-drill"]);
    let mut state = job.wait_until(|state| state.ready);

    let client = Client::new(Duration::from_secs(30));
    let change = AuthChange::ChangePassword("app".to_owned());
    client.change_auth(&live.client, change, Some("second")).await.unwrap();
    state = job.wait_until(|next| next.last_full.unwrap().time > state.last_full.unwrap().time);

    etcdctl(&live, "role grant-permission app read /app");
    state = job.wait_until(|next| next.last_full.unwrap().time > state.last_full.unwrap().time);
    assert!(state.warnings.is_empty(), "{state:?}");
}

#[tokio::test]
async fn keys_of_the_v2_api_are_reported_as_missing_and_the_backups_stay_ready() {
    let live = Member::tuned(Engine::Etcd, "only");
    live.start(&["--enable-v2"]).wait_ready().await;
    let call_v2 = |arguments: &[&str]| {
        let mut command = bare("etcdctl");
        command.env("ETCDCTL_API", "2").args(["--endpoints", &live.client]).args(arguments);
        succeeded(command.output().unwrap())
    };
    call_v2(&["set", "old", "value"]);

    let backups = Backups::new();
    let job = backups.start(&live, &[]);
    let state = job.wait_until(|state| state.ready && state.last_drill.is_some());
    assert!(state.warnings["v2"].contains("missing from the backups"), "{state:?}");
    assert!(state.last_drill.unwrap().lacks_v2_keys);
    let verify = format!("verify --endpoints={}", live.client);
    backups.expect(&verify, 3, "missing   the keys of the v2 API");

    call_v2(&["rm", "old"]);
    backups.assert_equal_to(&live);
    job.wait_until(|state| state.warnings.is_empty());
}
