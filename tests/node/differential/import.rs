//! `--import-etcd` on the data of a real etcd, compared with what that etcd serves from a copy (safety 57).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_cluster::{Disk, ExitKind};
use quorate_home::NodeHome;
use quorate_io::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_io::proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_io::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_io::proto::etcdserverpb::lease_client::LeaseClient;
use quorate_io::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberListRequest, PutRequest, RangeRequest,
    RequestOp, ResponseHeader, StatusRequest, TxnRequest,
};
use quorate_io::proto::mvccpb::KeyValue;
use quorate_testkit::chance::Chance;
use quorate_testkit::disks::power::Power;
use quorate_testkit::disks::undo::{Loss, take_away};
use quorate_testkit::files::{copy_dir, delete_dir, delete_dir_if_exists};
use quorate_testkit::member::Engine::{Embedded, Etcd};
use quorate_testkit::member::{Member, bare, free_url, succeeded};
use quorate_testkit::small_disk::SmallDisk;
use rustix::process::Signal;

use super::{seeds, variable};

const IMPORT: &[&str] = &["--import-etcd"];
const LEASES: u64 = 6;

/// All that a client can tell about a member's data.
#[derive(Debug, PartialEq)]
struct Content {
    /// The IDs of the cluster and the member.
    ids: (u64, u64),
    revision: i64,
    /// The keys at each of the last revisions, or the error for a compacted one.
    history: Vec<Result<Vec<KeyValue>, String>>,
    /// The granted TTL and the number of keys of each lease.
    leases: Vec<(i64, usize)>,
    /// The ID and the peer URLs of each member.
    members: Vec<(u64, Vec<String>)>,
}

async fn header(member: &Member) -> ResponseHeader {
    member.wait_ready().await;
    let any = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    member.kv().range(any).await.unwrap().into_inner().header.unwrap()
}

async fn content(member: &Member) -> Content {
    let ResponseHeader { cluster_id, member_id, revision, .. } = header(member).await;
    let (mut kv, mut history, mut leases) = (member.kv(), Vec::new(), Vec::new());
    for revision in (1..=revision).rev().take(60) {
        let (key, range_end) = ("\0".into(), "\0".into());
        let all = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
        let found = kv.range(all).await;
        history.push(found.map(|it| it.into_inner().kvs).map_err(|it| it.message().to_owned()));
    }
    let mut lessor = LeaseClient::new(member.channel());
    for id in 1..LEASES.cast_signed() {
        let lease = lessor.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await;
        leases.push(lease.map(|it| (it.get_ref().granted_ttl, it.get_ref().keys.len())).unwrap());
    }
    let list = ClusterClient::new(member.channel()).member_list(MemberListRequest::default()).await;
    let members = list.unwrap().into_inner().members.into_iter();
    let members = members.map(|it| (it.id, it.peer_urls)).collect();
    Content { ids: (cluster_id, member_id), revision, history, leases, members }
}

/// Makes random changes, also ones that fail, until `count` are made or the member is killed. Returns the
/// last revision that was acknowledged.
async fn write_randomly(member: &Member, mut chance: Chance, count: usize) -> i64 {
    let (mut kv, mut lessor) = (member.kv(), LeaseClient::new(member.channel()));
    let mut acknowledged = 1;
    for _ in 0..count {
        let letter = b'a' + u8::try_from(chance.below(12)).unwrap();
        let (key, lease) = (vec![letter].into(), chance.below(LEASES).cast_signed());
        let value = chance.below(1000).to_string().into();
        let put = PutRequest { key, value, lease, ..PutRequest::default() };
        let (key, range_end) = (put.key.clone(), vec![letter + 2].into());
        let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
        let answer = match chance.below(24) {
            0 => kv.delete_range(delete).await.map(|it| it.into_inner().header),
            1 => {
                let revision = (acknowledged - 30).max(1);
                let request = CompactionRequest { revision, physical: false };
                kv.compact(request).await.map(|it| it.into_inner().header)
            }
            2 => {
                let revoked = lessor.lease_revoke(LeaseRevokeRequest { id: lease }).await;
                revoked.map(|it| it.into_inner().header)
            }
            3..=6 => {
                let request = LeaseGrantRequest { id: lease.max(1), ttl: 900 + acknowledged };
                lessor.lease_grant(request).await.map(|it| it.into_inner().header)
            }
            7..=11 => {
                let compare = vec![Compare {
                    result: CompareResult::Less.into(),
                    target: CompareTarget::Version.into(),
                    key: put.key.clone(),
                    target_union: Some(TargetUnion::Version(4)),
                    ..Compare::default()
                }];
                let [success, failure] =
                    [Request::RequestPut(put), Request::RequestDeleteRange(delete)]
                        .map(|it| vec![RequestOp { request: Some(it) }]);
                let request = TxnRequest { compare, success, failure };
                kv.txn(request).await.map(|it| it.into_inner().header)
            }
            _ => kv.put(put).await.map(|it| it.into_inner().header),
        };
        match answer {
            Ok(header) => acknowledged = acknowledged.max(header.unwrap().revision),
            Err(_) if member.has_ended() => break,
            Err(_) => {}
        }
    }
    acknowledged
}

/// A member of the embedded engine at the addresses of an etcd, with a copy of its data.
fn successor(etcd: &Member) -> Member {
    let mut ours = Member::tuned(Embedded, &etcd.name);
    (ours.client, ours.peer) = (etcd.client.clone(), etcd.peer.clone());
    copy_without_zeros(&etcd.data(), &ours.data());
    ours
}

/// etcd reserves 128 MB for its log, which would take longer to write than all else in these tests.
fn copy_without_zeros(from: &Path, to: &Path) {
    succeeded(bare("cp").args(["-a", "--sparse=always"]).args([from, to]).output().unwrap());
}

/// An etcd that was killed before its database had all writes, and what it serves from that data.
async fn killed_etcd() -> (Member, Content) {
    let etcd = Member::tuned(Etcd, "only").with_flags(&["--backend-batch-interval=1m"]);
    etcd.start(&[]).wait_ready().await;
    write_randomly(&etcd, Chance(1), 60).await;
    let expected = content(&etcd).await;
    etcd.kill();
    (etcd, expected)
}

/// Whether an etcd that is started on the data of `ours` serves, and if so what.
async fn served_by_etcd(ours: &Member) -> Option<Content> {
    let mut etcd = Member::tuned(Etcd, &ours.name);
    (etcd.client, etcd.peer) = (ours.client.clone(), ours.peer.clone());
    // etcd changes what it starts from, and the import has to go on from the state that it left itself.
    copy_without_zeros(&ours.data(), &etcd.data());
    etcd.start(&[]);
    let any = || RangeRequest { key: "k".into(), ..RangeRequest::default() };
    etcd.wait_until(async || etcd.has_ended() || etcd.kv().range(any()).await.is_ok()).await;
    if etcd.has_ended() { None } else { Some(content(&etcd).await) }
}

/// The length and the checksum of each file below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, (usize, u32)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let (path, name) = entry.map(|it| (it.path(), PathBuf::from(it.file_name()))).unwrap();
        if path.is_dir() {
            found.extend(files(&path).into_iter().map(|(below, it)| (name.join(below), it)));
        } else {
            let bytes = fs::read(path).unwrap();
            found.insert(name, (bytes.len(), crc32c::crc32c(&bytes)));
        }
    }
    found
}

#[track_caller]
fn assert_refused_untouched(ours: &Member, kind: ExitKind, reason: &str) {
    let before = files(&ours.data());
    ours.start(IMPORT).ended().is(kind).says(reason);
    assert_eq!(files(&ours.data()), before);
}

#[tokio::test]
async fn after_random_kills_the_import_has_what_etcd_itself_recovers() {
    let etcd = Member::tuned(Etcd, "only").with_flags(&["--snapshot-count=150"]);
    for seed in seeds() {
        println!("SEED={seed}");
        let mut chance = Chance(seed);
        // With the longer interval, more writes are only in the log.
        let interval =
            format!("--backend-batch-interval={}", ["1m", "100ms"][usize::from(seed % 2 == 0)]);
        etcd.start(&[&interval]).wait_ready().await;
        let term = header(&etcd).await.raft_term;
        let writers = (0..4).map(|n| write_randomly(&etcd, Chance(seed << 8 | n), usize::MAX));
        let kill = async {
            tokio::time::sleep(Duration::from_millis(chance.between(100, 900))).await;
            etcd.kill();
        };
        let acknowledged = tokio::join!(join_all(writers), kill).0.into_iter().max().unwrap();

        let (ours, original) = (successor(&etcd), files(&etcd.data().join("member")));
        let imported = content(ours.start(IMPORT)).await;
        assert!(imported.revision >= acknowledged && header(&ours).await.raft_term > term);
        assert_eq!(files(&ours.data().join("member.etcd")), original);
        ours.kill();
        assert_eq!(content(ours.start(IMPORT)).await, imported);
        ours.kill();
        assert_eq!(content(etcd.start(&[])).await, imported);
        etcd.kill();
    }
}

#[tokio::test]
async fn after_a_former_member_has_left_or_was_forced_out_the_import_has_what_etcd_itself_recovers()
{
    const LATE_COMMITS: &str = "--backend-batch-interval=1m";

    for seed in seeds() {
        println!("SEED={seed}");
        let (mut chance, is_forced) = (Chance(seed), seed % 3 != 0);
        let flags = ["--strict-reconfig-check=false", LATE_COMMITS];
        let etcd = Member::tuned(Etcd, "only").with_flags(&flags);
        etcd.start(&[]).wait_ready().await;
        let former = Member::tuned(Etcd, "former").joining(&etcd);
        etcd.run(Etcd, &["member", "add", "former", "--peer-urls", &former.peer]);
        let id = header(former.start(&["--initial-cluster-state=existing"])).await.member_id;
        // Only a leader has entries that the other member lacks.
        let (own, status) = (header(&etcd).await.member_id, StatusRequest::default());
        let status = MaintenanceClient::new(etcd.channel()).status(status).await.unwrap();
        if status.get_ref().leader != own {
            former.run(Etcd, &["move-leader", &format!("{own:x}")]);
        }
        write_randomly(&etcd, Chance(seed), 30).await;
        if !is_forced {
            etcd.run(Etcd, &["member", "remove", &format!("{id:x}")]);
        }
        let writers = (0..4).map(|n| write_randomly(&etcd, Chance(seed << 8 | n), usize::MAX));
        let kills = async {
            for member in [&former, &etcd] {
                tokio::time::sleep(Duration::from_millis(chance.between(50, 150))).await;
                member.kill();
            }
        };
        tokio::join!(join_all(writers), kills);
        if is_forced {
            etcd.start(&["--force-new-cluster"]).wait_ready().await;
            write_randomly(&etcd, Chance(seed + 1), chance.below(5).try_into().unwrap()).await;
            etcd.kill();
        }
        let ours = successor(&etcd);
        let imported = content(ours.start(IMPORT)).await;
        ours.kill();
        assert_eq!(content(etcd.start(&[])).await, imported);
    }
}

#[tokio::test]
async fn a_power_loss_at_any_point_leaves_all_data_to_one_engine() {
    let ((etcd, expected), power) = (killed_etcd().await, Power::new());
    // etcd's segments are mostly unused, and would be copied and read in every round.
    for entry in fs::read_dir(etcd.data().join("member/wal")).unwrap() {
        fs::File::options()
            .write(true)
            .open(entry.unwrap().path())
            .unwrap()
            .set_len(1 << 20)
            .unwrap();
    }
    for when in ["before", "after"] {
        let mut ours = successor(&etcd).with_env("QUORATE_TEST_ABORT", &format!("import:{when}"));
        assert_eq!(ours.start(IMPORT).wait().code(), None, "{}", ours.log());
        assert!(matches!(NodeHome::of_data_dir(&ours.data()).disk(), Disk::Unknown(_)));
        let served = served_by_etcd(&ours).await;
        assert_eq!(served.as_ref(), (when == "before").then_some(&expected));
        // Once it is committed, the import is completed even without the flag.
        ours.env.clear();
        assert_eq!(
            content(ours.start(if served.is_some() { IMPORT } else { &[] })).await,
            expected
        );
    }
    // `make clients` tries every sync, which takes minutes.
    for sync in (1..).step_by(variable("SYNC_STEP", 19).try_into().unwrap()) {
        let mut ours = successor(&etcd).with_flags(IMPORT);
        let (disk, undo) = (ours.dir().join("disk"), ours.dir().join("undo"));
        for dir in [&disk, &undo] {
            fs::create_dir(dir).unwrap();
        }
        fs::rename(ours.data(), disk.join("data")).unwrap();
        ours.data_dir = disk.join("data");
        let mut command = ours.command();
        command.args(ours.settings().map(|(flag, value)| format!("--{flag}={value}"))).args(IMPORT);
        power.on(&mut command, &disk, &undo);
        ours.spawn(command.env("PL_LAST_SYNC", sync.to_string()).env("PL_SYNC_MICROS", "0"));
        let is_imported = || ours.log().contains("etcd's data is imported");
        ours.wait_until(async || ours.has_ended() || is_imported()).await;
        let is_last = is_imported();
        assert!(is_last || ours.wait().code() == Some(99), "{}", ours.log());
        ours.kill();
        take_away(&disk, &undo, if sync % 2 == 0 { Loss::All } else { Loss::Part(sync) });
        let names = files(&ours.data().join("member"));
        let is_guarded = names.keys().any(|it| it.to_string_lossy().contains("not-etcd"));
        assert!(
            is_guarded || names == files(&etcd.data().join("member")),
            "sync {sync}: {names:?}"
        );
        assert_eq!(content(ours.start(&[])).await, expected, "sync {sync}");
        if is_last {
            return assert!(sync > 10, "there were only {sync} syncs");
        }
    }
}

#[tokio::test]
async fn what_cannot_be_imported_exactly_is_refused_and_left_to_etcd() {
    let etcd = Member::started(Etcd).await;
    let mut beside = Member::tuned(Embedded, "only");
    beside.data_dir = etcd.data();
    beside.start(IMPORT).ended().is(ExitKind::Locked);
    let stop = || {
        etcd.signal(Signal::TERM);
        etcd.wait();
        successor(&etcd)
    };

    let member_id = header(&etcd).await.member_id;
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
    let raised = MaintenanceClient::new(etcd.channel())
        .alarm(AlarmRequest { action, member_id, alarm })
        .await;
    raised.unwrap();
    let with_alarm = stop();
    assert_refused_untouched(&with_alarm, ExitKind::Foreign, "an alarm is active");
    etcd.start(&[]).wait_ready().await;
    etcd.run(Etcd, &["alarm", "disarm"]);
    etcd.run(Etcd, &["put", "k", "v"]);

    let mut ours = stop();
    ours.start(&[]).ended().is(ExitKind::Foreign).says("--import-etcd");
    fs::create_dir(ours.data().join("log")).unwrap();
    assert_refused_untouched(&ours, ExitKind::Foreign, "log is in the way");
    delete_dir(ours.data().join("log"));
    // With --wal-dir, the data directory has no log, or one that is outdated.
    let log = ours.data().join("member/wal");
    fs::rename(&log, ours.dir().join("wal")).unwrap();
    assert_refused_untouched(&ours, ExitKind::Foreign, "it has no log; if etcd ran with --wal-dir");
    copy_dir(&with_alarm.data().join("member/wal"), &log);
    assert_refused_untouched(&ours, ExitKind::Foreign, "its log is older than its database");
    let database = ours.data().join("member/snap/db");
    fs::File::options().write(true).open(&database).unwrap().set_len(9000).unwrap();
    assert_refused_untouched(&ours, ExitKind::DataDamaged, "member/snap/db");
    fs::remove_file(database).unwrap();
    assert_refused_untouched(&ours, ExitKind::DataDamaged, "is missing");
    if let Some(_disk) = SmallDisk::mount(ours.dir().join("small"), 150) {
        ours.data_dir = "small/data".into();
        copy_dir(&etcd.data(), &ours.data());
        let taken: usize = files(&ours.data()).values().map(|it| it.0).sum();
        fs::write(
            ours.dir().join("small/filler"),
            vec![1; (140_usize << 20).saturating_sub(taken)],
        )
        .unwrap();
        assert_refused_untouched(&ours, ExitKind::DiskFull, "make room");
    }

    // The flags still list only this member, as on kubeadm's first node, and the database lacks the change.
    etcd.start(&["--backend-batch-interval=1m"]).wait_ready().await;
    etcd.run(Etcd, &["member", "add", "second", "--learner", "--peer-urls", &free_url()]);
    etcd.kill();
    assert_refused_untouched(&successor(&etcd), ExitKind::Foreign, "is one of 2");
}

/// Waits until an etcd with users serves. etcdctl would pause for a second after a connection that fails.
async fn wait_for_refusal(etcd: &Member) {
    let is_refused = async || {
        let any = RangeRequest { key: "k".into(), ..RangeRequest::default() };
        etcd.kv()
            .range(any)
            .await
            .is_err_and(|error| error.message().contains("user name is empty"))
    };
    etcd.wait_until(is_refused).await;
}

#[tokio::test]
async fn users_are_kept_and_a_denied_write_is_never_applied() {
    let etcd = Member::tuned(Etcd, "only").with_flags(&["--bcrypt-cost=4"]);
    etcd.start(&[]).wait_ready().await;
    for command in [
        "user add root:r",
        "user add app:a",
        "role add app",
        "role grant-permission app readwrite own --prefix",
        "user grant-role app app",
        "auth enable",
        "--user=app:a put own1 v",
    ] {
        etcd.run(Etcd, &command.split(' ').collect::<Vec<_>>());
    }
    etcd.signal(Signal::TERM);
    etcd.wait();
    etcd.start(&["--backend-batch-interval=1m"]);
    wait_for_refusal(&etcd).await;
    etcd.run(Etcd, &["--user=app:a", "put", "own1", "last"]);
    etcd.kill();
    let ours = successor(&etcd);
    ours.start(IMPORT);
    ours.wait_until(async || ours.log().contains("ready to serve") || ours.has_ended()).await;
    ours.assert_alive();
    assert_eq!(ours.run(Etcd, &["--user=app:a", "get", "own1"]), "own1\nlast\n");
    let put_foreign_key = || {
        let mut put = Etcd.tool();
        put.args([
            "--endpoints",
            &etcd.client,
            "--dial-timeout=20s",
            "--user=app:a",
            "put",
            "k",
            "v",
        ]);
        assert!(
            String::from_utf8_lossy(&put.output().unwrap().stderr).contains("permission denied")
        );
    };
    put_foreign_key();
    ours.kill();

    etcd.start(&["--backend-batch-interval=1m"]);
    wait_for_refusal(&etcd).await;
    put_foreign_key();
    etcd.kill();
    assert_refused_untouched(&successor(&etcd), ExitKind::Foreign, "may have been denied");
}

#[tokio::test]
async fn a_restore_by_etcds_tool_opens_and_beside_our_data_a_person_chooses() {
    let etcd = Member::started(Etcd).await;
    write_randomly(&etcd, Chance(2), 40).await;
    etcd.run(Etcd, &["snapshot", "save", "saved.db"]);
    etcd.kill();
    delete_dir(etcd.data());
    succeeded(etcd.restore(&etcd.dir().join("saved.db"), &[]));
    let ours = successor(&etcd).with_flags(IMPORT);
    let restored = content(ours.start(&[])).await;
    ours.run(Etcd, &["put", "later", "v"]);
    ours.stop();
    assert_eq!(served_by_etcd(&ours).await, None);

    // People restore by replacing `member`.
    delete_dir(ours.data().join("member"));
    copy_dir(&etcd.data().join("member"), &ours.data().join("member"));
    let (theirs, later) = (restored.revision, restored.revision + 1);
    let both = format!("Quorate has revision {later}, and etcd has revision {theirs}");
    ours.start(&[]).ended().is(ExitKind::BadConfig).says(both);
    for dir in ["log", "store"] {
        delete_dir_if_exists(&ours.data().join(dir));
    }
    assert_eq!(content(ours.start(&[])).await, restored);
    assert!(ours.data().join("member.etcd.2").is_dir());
    ours.kill();
    for dir in ["member", "log", "store"] {
        delete_dir(ours.data().join(dir));
    }
    ours.start(&[]).ended().is(ExitKind::Foreign).says("which an import has kept");
    assert_eq!(content(etcd.start(&[])).await, restored);
}
