//! What `kubectl quorate ui` serves. `tests/monitoring/` looks at the page itself in a browser.

use std::process::Stdio;

use quorate_client::peer::http_get;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::scenario::{CLUSTER, Scenario};
use super::wait::{seconds, until};

/// Checks the page of a healthy cluster of three, in which a member was replaced.
pub(crate) async fn shows_a_repair(it: &Scenario) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["kubectl", "ui", "--port=0"]).stdout(Stdio::piped()).kill_on_drop(true);
    let (mut server, mut line) = (command.spawn().expect("it runs"), String::new());
    BufReader::new(server.stdout.as_mut().unwrap()).read_line(&mut line).await.unwrap();
    let url = line.split(' ').find(|it| it.starts_with("http")).expect("the address");
    let read = async |name: &str| {
        let answer =
            http_get(&format!("{url}clusters/{name}"), seconds(20)).await.expect("an answer");
        serde_json::from_slice::<Value>(&answer.body).expect("JSON")
    };
    let name = format!("{}/{CLUSTER}", it.namespace);
    assert!(read("").await.as_array().unwrap().iter().any(|it| it["name"] == name));
    until("the page to have the metrics, the disks and the Events", seconds(90), async || {
        let page = read(&name).await;
        let is_whole = page["tolerance"] == 1
            && page["pastSteps"].to_string().contains("promote ")
            && (0..3).map(|it| &page["members"][it]).all(|it| {
                it["quotaBytes"].as_u64() > Some(0)
                    && it["volume"]["freeBytes"].as_u64() > Some(0)
                    && it["downSince"].is_null()
            });
        if is_whole { Ok(()) } else { Err(page.to_string()) }
    })
    .await;
    // Unlike a kill, this also ends the server's tunnels.
    Command::new("kill").arg(server.id().unwrap().to_string()).status().await.unwrap();
    assert!(server.wait().await.unwrap().success());
}
