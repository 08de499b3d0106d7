//! What an upstream etcd of 3.4 has, and a watch does not show.

use quorate_testkit::member::{Engine, Member};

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

    let client = quorate_client::Client::new(std::time::Duration::from_secs(30));
    let change = quorate_cluster::auth::AuthChange::ChangePassword("app".to_owned());
    client.change_auth(&live.client, change, Some("second")).await.unwrap();
    state = job.wait_until(|next| next.last_full.unwrap().time > state.last_full.unwrap().time);

    etcdctl(&live, "role grant-permission app read /app");
    state = job.wait_until(|next| next.last_full.unwrap().time > state.last_full.unwrap().time);
    assert!(state.warnings.is_empty(), "{state:?}");
}
