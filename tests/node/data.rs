//! Whose data lies there: its own, another's, damaged, deleted under a running engine.

use std::fs::{self, OpenOptions};
use std::path::PathBuf;

use quorate_cluster::{Disk, ExitKind};
use quorate_home::aside;
use quorate_home::{data, wal};
use quorate_testkit::files::{copy_dir, delete_dir};
use quorate_testkit::small_disk::{SmallDisk, fill};

use super::support::{Cluster, Engine, Node, bare, eventually, on_both_engines, quorate, spoil};

on_both_engines![
    data_put_back_from_elsewhere_is_stale_and_data_of_strangers_foreign,
    safety_10_a_data_dir_deleted_under_a_running_engine_is_reported_and_the_engine_goes_on,
];

fn segments(node: &Node) -> Vec<PathBuf> {
    super::support::segments(&wal::wal_dir(&node.home.data_dir()), "wal")
}

#[test]
fn a_log_is_read_to_its_end_and_damage_is_told_by_its_place() {
    let cluster = Cluster::running(Engine::Etcd, 1);
    let node = &cluster.nodes[0];
    for i in 0..20 {
        node.put(&format!("k{i}"), &"v".repeat(100));
    }
    let status = node.ask(&["endpoint", "status", "-w", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    node.stop();
    let data = node.home.data_dir();
    let whole = wal::check_records(&data).unwrap().expect("a log");
    assert_eq!((&whole.damage, &whole.torn_tail), (&None, &None));
    assert_eq!(whole.ids, wal::read_ids(&data).unwrap());
    // The engine may have written on after it was asked.
    assert!(whole.last_index >= status[0]["Status"]["raftIndex"].as_u64().expect("an index"));
    assert_eq!(Some(whole.term), status[0]["Status"]["raftTerm"].as_u64());
    assert_eq!(whole.first_index, Some(1));
    let segment = segments(node).remove(0);
    let end = whole.bytes;
    let home = node.home.dir().display().to_string();
    assert_eq!(quorate(&["inspect", &home]).0, 0);

    // Cut short within the last record, as a crash leaves it: etcd repairs that by itself.
    let full = fs::read(&segment).unwrap();
    OpenOptions::new().write(true).open(&segment).unwrap().set_len(end - 3).unwrap();
    let cut = wal::check_records(&data).unwrap().unwrap();
    assert!(cut.damage.is_none() && cut.torn_tail.is_some(), "{cut:?}");
    assert_eq!(cut.records, whole.records - 1);

    // Damaged in the middle: what follows was acknowledged and cannot be read.
    fs::write(&segment, &full).unwrap();
    spoil(&segment, end / 2, 40);
    let broken = wal::check_records(&data).unwrap().unwrap();
    let spot = broken.damage.expect("damage");
    assert!(spot.file == segment && spot.offset > end / 4 && spot.offset <= end / 2, "{spot:?}");
    assert!(broken.last_index < whole.last_index);
    assert!(matches!(node.home.disk(), Disk::Holds(_)));
    let (code, said) = quorate(&["inspect", &home]);
    assert!(code == 3 && said.contains("damaged"), "{said}");
    node.refuses(cluster.start(node)).is(ExitKind::DataDamaged);

    // Damaged where it says whose it is.
    fs::write(&segment, &full).unwrap();
    spoil(&segment, 20, 8);
    let stamp = node.home.read_stamp().unwrap().unwrap().data_owner();
    assert_eq!(node.home.disk(), Disk::Damaged { stamp: stamp.clone() });
    node.refuses(cluster.start(node)).is(ExitKind::DataDamaged);

    // Cut to nothing, or not readable as a file at all: never empty.
    fs::write(&segment, b"").unwrap();
    assert_eq!(node.home.disk(), Disk::Damaged { stamp });
    fs::remove_file(&segment).unwrap();
    fs::create_dir(&segment).unwrap();
    assert!(matches!(node.home.disk(), Disk::Unknown(_)), "{:?}", node.home.disk());
    node.refuses(cluster.start(node)).is(ExitKind::Unknown);

    // And whole again, it serves.
    fs::remove_dir(&segment).unwrap();
    fs::write(&segment, &full).unwrap();
    node.run(cluster.start(node));
    node.serves();
}

fn data_put_back_from_elsewhere_is_stale_and_data_of_strangers_foreign(engine: Engine) {
    let cluster = Cluster::running(engine, 1);
    let node = &cluster.nodes[0];
    node.stop();
    let (data, own) = (node.home.data_dir(), cluster.dir().join("own"));
    copy_dir(&data, &own);
    let back = |from: &PathBuf| {
        fs::remove_dir_all(&data).unwrap();
        copy_dir(from, &data);
    };

    // Data of the same member IDs, of another founding: a token and a list used twice.
    fs::remove_dir_all(node.home.dir()).unwrap();
    node.run(cluster.start(node));
    node.serves();
    node.stop();
    back(&own);
    let log = data::read_ids(&data).unwrap().unwrap();
    assert_eq!(log.member, node.home.read_stamp().unwrap().unwrap().member);
    node.refuses(cluster.start(node)).is(ExitKind::StaleData);

    // Without the stamp's copy nobody can tell which of the two it is.
    fs::remove_file(data.join("quorate-stamp.json")).unwrap();
    node.refuses(cluster.start(node)).is(ExitKind::StaleData);

    // In a home without a stamp it is a stranger's, but for an etcd that is to run on it.
    fs::remove_file(node.home.dir().join("member.json")).unwrap();
    if engine == Engine::Embedded {
        node.refuses(cluster.start(node)).is(ExitKind::Foreign).says(log.member.to_string());
    }
    // And so is a directory of anything else under a name that the engines have.
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir_all(data.join("store")).unwrap();
    fs::write(data.join("store/thesis.tex"), "years of work").unwrap();
    node.refuses(cluster.start(node)).is(ExitKind::Foreign);
    assert!(data.join("store/thesis.tex").exists());
    // A restore that was killed leaves its temporary home, by which the advice differs.
    fs::create_dir(data.join(".restore")).unwrap();
    node.refuses(cluster.start(node)).is(ExitKind::Foreign).says("restore` has not finished");
}

fn safety_10_a_data_dir_deleted_under_a_running_engine_is_reported_and_the_engine_goes_on(
    engine: Engine,
) {
    let cluster = Cluster::running(engine, 3);
    let [a, _, c] = [&cluster.nodes[0], &cluster.nodes[1], &cluster.nodes[2]];
    delete_dir(c.home.data_dir());
    eventually("the deleted data dir is noticed", || c.state().filter(|it| it.data_gone));
    assert!(!c.has_ended());
    c.ask(&["put", "k", "still a good voter"]);
    assert_eq!(a.ask(&["get", "k", "--print-value-only"]), "still a good voter\n");
    let (code, said) = quorate(&["inspect", &c.home.dir().display().to_string()]);
    assert!(code == 0 && said.contains("it is lost"), "{said}");
}

#[test]
fn the_engines_first_files_are_no_data_and_do_not_stand_in_a_new_members_way() {
    let cluster = Cluster::of(Engine::Etcd, 1);
    let node = &cluster.nodes[0];
    // An engine that is killed before it has made its log leaves a store behind.
    let store = node.home.data_dir().join("member/snap");
    fs::create_dir_all(&store).unwrap();
    fs::write(store.join("db"), "half made").unwrap();
    // Without a stamp: not ours to judge.
    node.refuses(cluster.start(node)).is(ExitKind::Foreign);
    // Under the stamp of a founding that came to nothing: out of the way, but kept.
    delete_dir(node.home.data_dir());
    node.run(cluster.start(node).arg("--founding-id", "f1"));
    node.serves();
    node.stop();
    fs::remove_dir_all(wal::wal_dir(&node.home.data_dir())).unwrap();
    assert_eq!(node.home.disk(), Disk::Empty);
    node.refuses(cluster.start(node).arg("--founding-id", "f1")).is(ExitKind::DataLost);
    node.run(cluster.start(node).arg("--founding-id", "f2"));
    node.serves();
    assert_eq!(aside::list(&node.home).unwrap().len(), 1);
    let ls =
        bare("ls").arg(aside::list(&node.home).unwrap()[0].path.join("data/member/snap")).output();
    assert!(String::from_utf8_lossy(&ls.unwrap().stdout).contains("db"));
}

fn last_purged_index(node: &Node) -> Option<u64> {
    let said = node.said();
    let (_, rest) = said.rsplit_once("purged the log up_to=")?;
    rest.split_whitespace().next()?.parse().ok()
}

#[test]
fn a_member_without_room_for_a_snapshot_ends_and_catches_up_once_it_has_room() {
    let mut cluster = Cluster::of(Engine::Embedded, 3);
    cluster.disk = SmallDisk::mount(cluster.nodes[2].home.dir().to_owned(), 300);
    if cluster.disk.is_none() {
        return;
    }
    let start =
        |node| cluster.start(node).arg("--snapshot-count", 10).arg("--snapshot-catchup-entries", 1);
    cluster.nodes.iter().for_each(|node| node.run(start(node)));
    cluster.nodes.iter().for_each(Node::serves);
    let (first, lagging) = (&cluster.nodes[0], &cluster.nodes[2]);
    lagging.stop();
    let put = ["bench", "put", "--total=200", "--value-size=65536", "--endpoints", &first.client];
    assert_eq!(quorate(&put).0, 0);

    // Until then, the leader would send entries. A purge takes two flushes of the checkpoint, and new entries.
    eventually("both others have purged half of these puts", || {
        first.put("last", "value");
        cluster.nodes[..2].iter().all(|node| last_purged_index(node) > Some(100)).then_some(())
    });

    // The room that is left is enough for a start.
    let filler = lagging.home.dir().join("filler");
    fill(&filler);
    let file = OpenOptions::new().write(true).open(&filler).unwrap();
    file.set_len(file.metadata().unwrap().len() - (4 << 20)).unwrap();
    drop(file);
    let advice = format!("make room in {}", lagging.home.data_dir().display());
    lagging.refuses(start(lagging)).is(ExitKind::DiskFull).says(advice);
    assert!(lagging.said().contains("refused a snapshot"), "{}", lagging.said());

    fs::remove_file(filler).unwrap();
    lagging.run(start(lagging));
    lagging.serves();
    assert!(lagging.ask(&["get", "last"]).contains("value"));
}
