//! Calls are chosen by the oldest member of the cluster (safety 42).

use std::time::Duration;

use quorate_client::{Client, ClientError};
use quorate_cluster::auth::AuthChange;
use quorate_testkit::member::{Engine, Member, free_url};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

/// What a client port does with a request for a page.
#[derive(Clone, Copy)]
enum Pages {
    ClusterVersion(&'static str),
    Refused,
    Unanswered,
}

/// Relays gRPC to the member, and returns the URL. The pages have no metrics.
async fn relay(member: &Member, pages: Pages) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let address = member.client.trim_start_matches("http://").to_owned();

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, address.clone(), pages));
        }
    });
    url
}

async fn serve(mut stream: TcpStream, address: String, pages: Pages) -> std::io::Result<()> {
    let mut request = vec![0; 4096];
    let length = stream.read(&mut request).await?;
    if !request.starts_with(b"GET") {
        let mut member = TcpStream::connect(address).await?;
        member.write_all(&request[..length]).await?;
        return copy_bidirectional(&mut stream, &mut member).await.map(drop);
    }

    match pages {
        Pages::ClusterVersion(version) => {
            let body = format!(r#"{{"etcdserver":"3.5.0","etcdcluster":"{version}"}}"#);
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            stream.write_all((head + &body).as_bytes()).await
        }
        Pages::Refused => Ok(()),
        Pages::Unanswered => std::future::pending().await,
    }
}

/// Asserts whether the calls are made that a member of etcd 3.4 could not apply.
async fn assert_newer_calls(member: &Member, pages: Pages, user: &str, are_made: bool) {
    let client = Client::new(Duration::from_secs(30));
    let endpoint = relay(member, pages).await;

    // Without metrics, only `AuthStatus` tells a revision.
    let (is_enabled, revision) = client.auth_state(&endpoint).await.unwrap();
    assert_eq!((is_enabled, revision.is_some()), (false, are_made), "{user}");

    let add = || AuthChange::AddUser(user.to_owned());
    let added = client.change_auth(&endpoint, add(), Some("secret")).await;
    if are_made {
        added.unwrap();
    } else {
        assert!(matches!(added, Err(ClientError::OlderMember { .. })), "{user}: {added:?}");
        // This would fail if the first call had been sent.
        client.change_auth(&endpoint, add(), None).await.unwrap();
    }
}

#[tokio::test]
async fn newer_calls_are_made_only_if_every_member_is_known_to_apply_them() {
    let member = Member::tuned(Engine::Embedded, "only");
    member.start(&["--bcrypt-cost=4"]).wait_ready().await;
    assert_newer_calls(&member, Pages::ClusterVersion("3.4.0"), "mixed", false).await;
    assert_newer_calls(&member, Pages::ClusterVersion("3.5.0"), "upgraded", true).await;
    assert_newer_calls(&member, Pages::Refused, "each-member-tells", true).await;

    let client = Client::new(Duration::from_secs(30));
    client.add_learner(std::slice::from_ref(&member.client), &[free_url()]).await.unwrap();
    assert_newer_calls(&member, Pages::Refused, "one-is-silent", false).await;
    assert_newer_calls(&member, Pages::ClusterVersion("not_decided"), "undecided", false).await;
    assert_newer_calls(&member, Pages::ClusterVersion("3.5.0"), "agreed-before", true).await;

    let slow = relay(&member, Pages::Unanswered).await;
    let asked = Client::new(Duration::from_millis(300)).auth_state(&slow).await;
    assert!(matches!(asked, Err(ClientError::Timeout { .. })), "{asked:?}");
}
