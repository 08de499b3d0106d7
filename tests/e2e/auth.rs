//! `spec.auth`: users and roles are created, changed and deleted, and the operator keeps its access.

use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::ListParams;
use quorate::operator::bundle_of;
use quorate_cluster::auth::{AuthPhase, AuthStatus};
use serde_json::json;

use super::bed::skips_on_etcd;
use super::exec::try_run_in_member;
use super::scenario::{Scenario, scenario};
use super::wait::{seconds, until};

async fn applied(it: &Scenario, holds: impl Fn(&AuthStatus) -> bool) -> (AuthStatus, Duration) {
    until("spec.auth to be applied", seconds(120), async || {
        it.settled(3).await?;
        match it.status().await.auth {
            Some(auth) if auth.phase == AuthPhase::Applied && holds(&auth) => Ok(auth),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

/// Writes one key on the leader, as `USER:PASSWORD` or without a user.
async fn put_as(it: &Scenario, user: Option<&str>, prefix: &str) -> Result<String, String> {
    let pod = it.pod(&it.leader().await).await.name_any();
    let endpoint = format!("--endpoints=https://{pod}.c-peers.{}.svc:2379", it.namespace);
    let mut args = vec!["bench", "put", "--total=1", "--prefix", prefix, &endpoint];
    // The member's certificate names no user, like the one for applications.
    args.extend(["--cert=/etc/quorate/tls/server.pem", "--key=/etc/quorate/tls/server.pem"]);
    args.push("--cacert=/etc/quorate/tls/ca.crt");
    args.extend(user.into_iter().flat_map(|it| ["--user", it]));
    try_run_in_member(it, &pod, &args)
}

async fn is_refused(it: &Scenario, user: Option<&str>, prefix: &str, words: &str) {
    let error = put_as(it, user, prefix).await.expect_err("the put is refused");
    assert!(error.contains(words), "{user:?} below {prefix}: {error}");
}

#[tokio::test]
async fn users_and_roles_follow_the_spec_without_a_failed_write() {
    scenario("auth", async |it| {
        it.make(json!({"replicas": 3, "tls": {}})).await;
        let role = json!({"name": "app", "permissions": [
            {"prefix": "/app/", "access": "ReadWrite"},
            {"prefix": "/shared/", "access": "Read"},
        ]});
        let alice = json!({"name": "alice", "roles": ["app"]});
        let bob = json!({"name": "bob", "roles": ["app"], "passwordSecret": {"name": "bob"}});
        it.patch(json!({"auth": {"roles": [role], "users": [alice, bob]}})).await;
        until("the missing password to be named", seconds(60), async || {
            match it.status().await.blocked {
                Some(why) if why.reason == "AuthNotApplied" && why.message.contains("bob") => {
                    Ok(())
                }
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        it.store_secret("bob", json!({"password": "first"})).await;
        let (first, _) = applied(it, |auth| auth.enabled).await;
        let secret = it.api::<Secret>().get("c-user-alice").await.expect("alice's certificate");
        assert!(bundle_of(&secret).0.contains_key("tls.key"));
        put_as(it, Some("bob:first"), "/app/").await.expect("bob may write his keys");
        is_refused(it, Some("bob:first"), "/shared/", "permission denied").await;
        is_refused(it, None, "/app/", "permission denied").await;

        // The version in the status is that with which the operator has logged in as bob.
        it.store_secret("bob", json!({"password": "second"})).await;
        let (_, took) = applied(it, |auth| auth.passwords["bob"] != first.passwords["bob"]).await;
        println!("  a new password is in force after {took:.1?}");
        put_as(it, Some("bob:second"), "/app/").await.expect("the new password works");
        is_refused(it, Some("bob:first"), "/app/", "the password is wrong").await;

        let member = it.member(&it.leader().await).await;
        it.ask_to_replace(&member.name.0).await;
        it.replaced(&member).await;
        it.patch(json!({"auth": {"users": [], "prune": true}})).await;
        applied(it, |auth| auth.users.is_empty()).await;
        is_refused(it, Some("bob:second"), "/app/", "the password is wrong").await;
        it.patch(json!({"auth": {"enabled": false}})).await;
        applied(it, |auth| !auth.enabled).await;
        put_as(it, None, "/shared/").await.expect("everybody may write again");
        it.writer().none_failed("authentication on and off, and a new member").await;
    })
    .await;
}

#[tokio::test]
async fn a_tenant_gets_its_own_account_and_ids_and_one_secret_to_copy() {
    scenario("tenant", async |it| {
        it.apply(json!({
            "replicas": 1,
            "tls": {},
            "auth": {"users": [{"name": "app"}]},
            "clientSecrets": [{"user": "app", "annotations": {"copy-to": "shop"}}],
            "inheritedMetadata": {"annotations": {"reflect": "all"}, "onPrivilegedSecrets": ["reflect"]},
            "podTemplate": {
                "serviceAccountName": "default",
                "securityContext": {"defaultIds": false, "fsGroup": 2000},
            },
        }))
        .await;
        it.settles(1, seconds(180)).await;
        let pod = it.pod("c-0").await.spec.expect("a spec");
        assert_eq!(pod.service_account_name.as_deref(), Some("default"));
        let ids = pod.security_context.expect("a security context");
        assert_eq!((ids.run_as_user, ids.run_as_group, ids.fs_group), (None, None, Some(2000)));

        let url = format!("https://c-client.{}.svc:2379", it.namespace);
        assert_eq!(it.status().await.endpoints, [url.as_str()]);
        let secrets = it.api::<Secret>().list(&ListParams::default()).await.expect("the Secrets");
        let marked: Vec<_> =
            secrets.iter().filter(|it| it.annotations().contains_key("copy-to")).collect();
        assert_eq!(marked.iter().map(|it| it.name_any()).collect::<Vec<_>>(), ["c-user-app"]);
        assert_eq!(marked[0].data.as_ref().expect("data")["endpoints"].0, url.as_bytes());
        for name in ["c-client", "c-root", "c-user-app"] {
            let secret = secrets.iter().find(|it| it.name_any() == name).expect("the Secret");
            let data = secret.data.as_ref().expect("data");
            assert_eq!(data["host"].0, format!("c-client.{}.svc", it.namespace).as_bytes());
            assert_eq!(data["port"].0, b"2379");
        }

        // Every Secret has the mark now, as 0.4 left them. It goes, even once the spec has forgotten it.
        assert!(secrets.iter().all(|secret| secret.annotations().contains_key("reflect")));
        let inherited = json!({"annotations": {"reflect": null, "sync": "all"}, "onPrivilegedSecrets": null});
        it.patch(json!({"inheritedMetadata": inherited})).await;
        until("the marks to leave the privileged Secrets", seconds(90), async || {
            let secrets = it.api::<Secret>().list(&ListParams::default()).await.expect("the Secrets");
            let marked_with = |key: &str| -> Vec<_> {
                let marked = secrets.iter().filter(|secret| secret.annotations().contains_key(key));
                marked.map(ResourceExt::name_any).collect()
            };
            let marked = ["reflect", "sync"].map(marked_with);
            let is_right = marked.iter().all(|names| *names == ["c-client", "c-user-app"]);
            if is_right { Ok(()) } else { Err(format!("{marked:?}")) }
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn a_password_is_enough_where_certificates_are_optional() {
    // For an upstream etcd, the API server refuses this spec.
    if skips_on_etcd() {
        return;
    }
    scenario("passwords", async |it| {
        it.store_secret("app", json!({"password": "secret"})).await;
        let user = json!({"name": "app", "roles": ["root"], "passwordSecret": {"name": "app"}});
        let tls = json!({"client": {"certificates": "Optional"}});
        it.apply(json!({"replicas": 1, "tls": tls, "auth": {"users": [user]}})).await;
        it.settles(1, seconds(180)).await;
        let pod = it.pod("c-0").await.name_any();
        let put = [
            "bench",
            "put",
            "--total=1",
            "--endpoints=https://localhost:2379",
            "--cacert=/etc/quorate/tls/ca.crt",
        ];
        try_run_in_member(it, &pod, &[&put[..], &["--user=app:secret"]].concat()).expect("the put");
        let refusal = try_run_in_member(it, &pod, &put).expect_err("there is no user");
        assert!(refusal.contains("user name is empty"), "{refusal}");
    })
    .await;
}
