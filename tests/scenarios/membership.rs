//! Members that somebody removes, adds or moves by hand.

use std::fs;
use std::time::{Duration, Instant};

use quorate_testkit::cluster::Cluster;
use quorate_testkit::member::{Engine, Member};
use quorate_testkit::on_both_engines;
use quorate_testkit::wait::{SOON, eventually, now, throughout};
use quorate_testkit::writer::Writer;

use crate::remedies::Site;

on_both_engines![
    a_member_removed_by_hand_joins_again_under_a_new_id,
    the_leader_removed_by_hand_with_the_old_api_joins_again_under_a_new_id,
    a_member_added_by_hand_that_never_starts_is_removed_after_its_delay,
    a_peer_url_changed_by_hand_is_put_right_and_a_member_added_at_it_is_adopted,
    #[ignore = "slow, so the release check runs it"]
    a_stranger_that_joined_and_runs_is_named_but_never_removed,
    the_healthy_leader_is_replaced_on_request_and_no_write_fails,
    #[ignore = "slow, so the release check runs it"]
    a_healthy_follower_is_replaced_on_request_without_a_failed_or_slow_write,
    #[ignore = "slow, so the release check runs it"]
    the_healthy_leader_is_replaced_on_request_without_a_failed_or_slow_write,
];

/// The ID in the line `Member ID added to cluster …`.
fn added_id(text: &str) -> u64 {
    let mut words = text.split_whitespace();
    words.find(|word| *word == "Member").expect("etcdctl says whom it added");
    u64::from_str_radix(words.next().unwrap(), 16).expect("an ID is hexadecimal")
}

/// Removes a member as a person would, again and again until it is gone: on a busy machine it may
/// be done although nobody said so in time.
#[track_caller]
fn removed_by_hand(cluster: &Cluster, id: u64) {
    eventually("the removal by hand", SOON, || {
        let ran = cluster.etcdctl(3, &["member", "remove", &format!("{id:x}")]);
        let is_gone = || Ok::<_, String>(cluster.list()?.members.iter().all(|it| it.id != id));
        if ran.code == Some(0) || is_gone()? { Ok(()) } else { Err(ran.text()) }
    });
}

/// Adds a member at this URL as a person would, in the same way. Returns its ID, and the last moment
/// at which it was certainly not listed, because a young cluster refuses additions for seconds.
#[track_caller]
fn added_by_hand(cluster: &Cluster, name: &str, url: &str) -> (u64, Instant) {
    let mut unlisted_at = now();
    let id = eventually("the addition by hand", SOON, || {
        let ran = cluster.etcdctl(3, &["member", "add", name, "--peer-urls", url]);
        if ran.code == Some(0) {
            return Ok(added_id(&ran.stdout));
        }
        let asked = now();
        let members = cluster.list()?.members;
        if let Some(member) = members.iter().find(|member| member.peer_urls == [url]) {
            return Ok(member.id);
        }
        unlisted_at = asked;
        Err(ran.text())
    });
    (id, unlisted_at)
}

fn a_member_removed_by_hand_joins_again_under_a_new_id(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let (writer, history) = (cluster.writer(), cluster.history());
    let node = cluster.follower();
    let old = cluster.member_id(&node);
    writer.writes_at_once(10);
    let id = format!("{old:x}");
    // API 3 counts how long members have been connected; the removal itself is what is tested.
    removed_by_hand(&cluster, old);
    let new = cluster.replaced(&node, old);
    history.stop().replaced_in_the_safe_order(old, new);
    let asides = cluster.home.set_asides(&node);
    assert!(
        asides.iter().any(|dir| dir.to_string_lossy().contains(&id)),
        "the removed member's data is kept: {asides:?}"
    );
    cluster.verify(writer).none_failed();
    only_data_of_removed_members_is_pruned(&cluster, &node);
}

/// Puts older set-asides beside the one that the node has, each with one change in its stamp.
fn only_data_of_removed_members_is_pruned(cluster: &Cluster, node: &str) {
    let newest = cluster.home.set_asides(node).remove(0);
    let stamp = fs::read(newest.join("member.json")).unwrap();
    let plant = |name: &str, key: &str, value: &str| {
        let mut stamp: serde_json::Value = serde_json::from_slice(&stamp).unwrap();
        stamp[key] = value.into();
        let dir = newest.with_file_name(name);
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("member.json"), stamp.to_string()).unwrap();
        fs::create_dir(dir.join("data")).unwrap();
        dir
    };
    let kept = [
        plant("1-1", "cluster", "c2"),
        plant("1-2", "founding", "f2"),
        plant("1-3", "member", &format!("{:x}", cluster.member_id(node))),
        plant("1-4", "member", "unreadable"),
    ];
    let removed = plant("1-5", "member", "1");
    eventually("the pruning and its warning", SOON, || {
        let printed = cluster.printed();
        let is_done = !removed.exists() && printed.contains("1-1 is kept");
        if is_done { Ok(()) } else { Err(printed) }
    });
    assert!(newest.exists() && kept.iter().all(|it| it.exists()));
    let ran = cluster.quorate(&["aside", "prune", node, "--keep", "0"]);
    assert_eq!(kept.each_ref().map(|it| it.exists()), [true, true, false, false], "{}", ran.text());
    let ran = cluster.quorate(&["aside", "prune", node, "--keep", "0", "--force"]);
    assert!(cluster.home.set_asides(node).is_empty(), "{}", ran.text());
}

fn the_leader_removed_by_hand_with_the_old_api_joins_again_under_a_new_id(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let writer = cluster.writer();
    let node = cluster.leader();
    let old = cluster.member_id(&node);
    let id = format!("{old:x}");
    let removed = eventually("the removal by hand", SOON, || {
        let ran = cluster.etcdctl(2, &["member", "remove", &id]);
        if ran.code == Some(0) {
            return Ok(Some(ran.stdout));
        }
        // The leader may be gone before it could say so.
        let is_gone = cluster.list()?.members.iter().all(|member| member.id != old);
        if is_gone { Ok(None) } else { Err(ran.text()) }
    });
    if let Some(removed) = removed {
        assert_eq!(removed.trim(), format!("Removed member {id} from cluster"));
    }
    cluster.replaced(&node, old);
    cluster.verify(writer).none_failed();
}

fn a_member_added_by_hand_that_never_starts_is_removed_after_its_delay(engine: Engine) {
    const DELAY_MS: u64 = 3000;
    let cluster = Cluster::declared_on(engine, 3).with_delay("foreignMemberStartMs", DELAY_MS);
    cluster.up();
    let before = cluster.healed();
    let (writer, history) = (cluster.writer(), cluster.history());
    let url = format!("http://{}:2380", cluster.addresses.host(77));
    let (added, unlisted_at) = added_by_hand(&cluster, "nobody", &url);
    let delay = Duration::from_millis(DELAY_MS);
    throughout("its time to start", delay, || {
        let listed = cluster.answered().members.iter().any(|member| member.id == added);
        // A look may itself take long.
        let is_due = unlisted_at.elapsed() >= delay;
        if listed || is_due { Ok(()) } else { Err("it was removed too early") }
    });
    let after = cluster.healed();
    assert_eq!(after, before, "only the stranger may go");
    assert_eq!(history.stop().fewest_voters(), 3);
    cluster.verify(writer).none_failed();
}

fn a_peer_url_changed_by_hand_is_put_right_and_a_member_added_at_it_is_adopted(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let before = cluster.members();
    let writer = cluster.writer();
    let node = cluster.follower();

    let id = before[&node].hex();
    let url = format!("http://{}:2380", cluster.addresses.host(66));
    let updated = cluster.etcdctl_says(2, &["member", "update", &id, &url]);
    assert_eq!(updated.trim(), format!("Updated member with ID {id} in cluster"));
    assert_eq!(cluster.healed(), before);

    // Both are done by hand before the reconciler looks again.
    let old = before[&node].id;
    let (added, _) = cluster.while_up_is_frozen(|| {
        removed_by_hand(&cluster, old);
        added_by_hand(&cluster, &node, &cluster.spec.peer_url(&node))
    });
    let new = cluster.replaced(&node, old);
    assert_eq!(new, added, "the member added by hand is the one to start, not another one");
    cluster.verify(writer).none_failed();
}

fn a_stranger_that_joined_and_runs_is_named_but_never_removed(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let before = cluster.members();
    let writer = cluster.writer();
    let mut stranger = Member::new(engine, "stranger").on_host(&cluster.addresses.host(88));
    let (added, _) = added_by_hand(&cluster, "stranger", &stranger.peer);
    let nodes = cluster.spec.names();
    let mut initial: Vec<_> =
        nodes.iter().map(|node| format!("{node}={}", cluster.spec.peer_url(node))).collect();
    initial.push(stranger.named_peer());
    stranger.initial_cluster = Some(initial.join(","));
    stranger.start(&["--initial-cluster-state=existing"]);
    let listed = || {
        let members = cluster.answered().members;
        members.iter().any(|member| member.id == added && !member.name.is_empty())
    };
    eventually("the stranger to have joined", SOON, || listed().then_some(()).ok_or("not yet"));
    let hex = format!("{added:x}");
    eventually("status to name the stranger", SOON, || {
        let (code, report) = cluster.try_status()?;
        let named = report.step.as_deref().is_some_and(|step| step.contains(&hex));
        if named && code == Some(3) { Ok(()) } else { Err(format!("{code:?} {report:#?}")) }
    });
    throughout("the stranger's membership", Duration::from_secs(8), || {
        if listed() { Ok(()) } else { Err("it was removed") }
    });
    cluster.run_remedy("ForeignMember");
    assert_eq!(cluster.healed(), before);
    cluster.verify(writer).none_failed();
}

/// A healthy member is replaced during `rate` writes a second, and no client notices.
#[track_caller]
fn replaced_under_load(engine: Engine, choose: impl Fn(&Cluster) -> String, rate: u16) {
    let cluster = Cluster::ready_on(engine, 3);
    let history = cluster.history();
    let node = choose(&cluster);
    let old = cluster.member_id(&node);
    let writer = Writer::start(&cluster.endpoints(), rate.into());
    writer.goes_on(rate.into());
    // Without -y it asks before it touches a healthy member, and there is nobody to answer.
    let asked = cluster.quorate(&["replace", &node]);
    assert_ne!(asked.code, Some(0), "{asked:#?}");
    cluster.quorate(&["replace", &node, "-y"]).ok();
    let new = cluster.replaced(&node, old);
    writer.goes_on(rate.into());
    let written = cluster.verify(writer);
    eprintln!("{} writes, the slowest took {:?}", written.acked.len(), written.slowest());
    // The goal of 2 s is the benchmark's; here, others may keep the machine busy.
    written.none_failed().none_slower_than(Duration::from_secs(10));
    history.stop().replaced_in_the_safe_order(old, new);
    let former = format!("{old:x}");
    let asides = cluster.home.set_asides(&node);
    assert!(asides.iter().any(|dir| dir.to_string_lossy().contains(&former)), "{asides:?}");
}

fn the_healthy_leader_is_replaced_on_request_and_no_write_fails(engine: Engine) {
    replaced_under_load(engine, Cluster::leader, 20);
}

fn a_healthy_follower_is_replaced_on_request_without_a_failed_or_slow_write(engine: Engine) {
    replaced_under_load(engine, Cluster::follower, 200);
}

fn the_healthy_leader_is_replaced_on_request_without_a_failed_or_slow_write(engine: Engine) {
    replaced_under_load(engine, Cluster::leader, 200);
}
