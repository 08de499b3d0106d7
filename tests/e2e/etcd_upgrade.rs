//! An upstream etcd is upgraded from 3.5 to 3.6, which panics at requests of the v2 API in its log.

use serde_json::json;

use super::bed::variable;
use super::rolling::image;
use super::scenario::scenario;
use super::wait::{seconds, until};

#[tokio::test]
#[ignore = "needs the images of two releases of etcd, which `make upgrade` makes"]
async fn etcd_3_5_is_upgraded_to_3_6_after_the_kubelet_has_probed_it() {
    let [old, new] =
        ["QUORATE_E2E_ETCD_3_5", "QUORATE_E2E_ETCD_3_6"].map(|it| variable(it).expect(it));
    scenario("etcd-upgrade", async |it| {
        // A pod is ready only after a probe, so each member has been probed when this returns.
        it.make(json!({"replicas": 3, "engine": "Etcd", "image": old})).await;
        let ids = async || it.status().await.members.iter().map(|m| m.id).collect::<Vec<_>>();
        let members = ids().await;
        it.patch(json!({"image": new})).await;
        until("the canary to refuse its start", seconds(240), async || {
            let status = json!(it.status().await).to_string();
            let is_refused =
                status.contains("CanaryFailed") && status.contains("serves the v2 API");
            if is_refused { Ok(()) } else { Err(status) }
        })
        .await;

        let prepared = json!({"snapshotCount": 1, "settings": {"enable-v2": "false"}});
        it.patch(json!({"image": old, "options": prepared})).await;
        it.settles(3, seconds(240)).await;
        it.patch(json!({"image": new, "options": null})).await;
        it.settles(3, seconds(240)).await;
        for pod in it.pods().await {
            assert_eq!(image(&pod), new);
        }
        assert_eq!(ids().await, members);
        it.writer().none_failed("an upgrade of etcd").await;
    })
    .await;
}
