//! Logs of an upstream etcd as a power loss, or a fault of the disk, leaves them: what that etcd
//! starts from is whole for `quorate node`, and what it refuses is damaged.

use std::fs::{self, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_cluster::ExitKind;
use quorate_home::wal;
use quorate_io::proto::etcdserverpb::PutRequest;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_testkit::files::copy_dir;
use quorate_testkit::member::Member;
use tonic::transport::Endpoint;

use super::support::{Cluster, Engine, Node, eventually};

const SECTOR: usize = 512;

const LENGTH: &str = "a length that leads into other records";

/// What happens to a log.
type Change = Box<dyn Fn(&mut Vec<u8>)>;

/// A record in a file: where its length stands, and where the next one begins.
#[derive(Clone, Copy, Debug)]
struct Frame {
    begin: usize,
    end: usize,
}

impl Frame {
    /// Where its second sector begins, if it has more than one.
    fn boundary(self) -> Option<usize> {
        let next = (self.begin + 8) / SECTOR * SECTOR + SECTOR;
        (next < self.end).then_some(next)
    }
}

/// The records of a log file.
fn frames(log: &[u8]) -> Vec<Frame> {
    let mut found: Vec<Frame> = Vec::new();
    loop {
        let begin = found.last().map_or(0, |it| it.end);
        let field =
            log.get(begin..begin + 8).map_or(0, |it| u64::from_le_bytes(it.try_into().unwrap()));
        let (length, padding) = (field & (u64::MAX >> 8), (field >> 56) & 7);
        if field == 0 {
            return found;
        }
        let end = begin + 8 + usize::try_from(length + padding).unwrap();
        found.push(Frame { begin, end });
    }
}

/// The log's files, in order.
fn files(data: &Path) -> Vec<PathBuf> {
    super::support::segments(&wal::wal_dir(data), "wal")
}

/// A stopped node, and its data without the room that is reserved for later records.
fn stopped(keys: usize) -> (Cluster, PathBuf) {
    let cluster = Cluster::running(Engine::Etcd, 1);
    let node = &cluster.nodes[0];
    for i in 0..keys {
        node.put(&format!("k{i}"), &"v".repeat(37 * i % 400));
    }
    node.stop();
    let data = node.home.data_dir();
    let file = files(&data).pop().expect("a log");
    let end = frames(&fs::read(&file).unwrap()).last().expect("records").end;
    let whole = OpenOptions::new().write(true).open(file).unwrap();
    whole.set_len(u64::try_from(end + 8192).unwrap()).unwrap();
    for reserved in super::support::segments(&wal::wal_dir(&data), "tmp") {
        fs::remove_file(reserved).unwrap();
    }
    (cluster, data)
}

/// Whether the real etcd gets past its log.
fn etcd_takes(cluster: &Cluster, node: &Node, data: &Path) -> bool {
    let start = cluster.start(node).set("ETCD_DATA_DIR", data.display().to_string());
    let etcd = Member::new(Engine::Etcd, &node.name);
    etcd.spawn(etcd.command().args(start.flags()).args(["--logger=zap", "--log-outputs=stderr"]));
    eventually("etcd has read its log", || {
        // What it says once it has read all of it and knows whose it is.
        let takes = etcd.log().contains("\"msg\":\"starting etcd server\"");
        (takes || etcd.has_ended()).then_some(takes)
    })
}

#[test]
fn a_log_is_whole_if_etcd_starts_from_it_and_damaged_if_etcd_refuses_it() {
    let (cluster, data) = stopped(40);
    let node = &cluster.nodes[0];
    let log = fs::read(files(&data).pop().unwrap()).unwrap();
    let frames = frames(&log);
    let end = frames.last().unwrap().end;
    let middle = frames[frames.len() / 2];
    let crosses = |it: &&Frame| it.boundary().is_some();
    // One whose part beyond the boundary is shorter than a sector.
    let torn = *frames.iter().rev().find(crosses).expect("a record in two sectors");
    let boundary = torn.boundary().unwrap();
    let inner = *frames[..frames.len() / 2].iter().rev().find(crosses).unwrap();
    let inner = inner.boundary().unwrap()..inner.end.min(inner.boundary().unwrap() + SECTOR);
    let zero = |range: Range<usize>| -> Change { Box::new(move |log| log[range.clone()].fill(0)) };
    let length = |at: usize, to: u64| -> Change {
        Box::new(move |log| log[at..at + 8].copy_from_slice(&to.to_le_bytes()))
    };
    let cut = |at: usize| -> Change { Box::new(move |log| log.truncate(at)) };
    let flip = |at: usize| -> Change { Box::new(move |log| log[at] ^= 0xff) };
    let cases = [
        ("nothing", cut(log.len())),
        ("zero from a sector boundary on", zero(boundary..end)),
        ("one sector of a record before others is zero", zero(inner)),
        (
            "all of the last record but its length is zero",
            zero(frames.last().unwrap().begin + 8..end),
        ),
        ("the length in the middle is zero", zero(middle.begin..middle.begin + 8)),
        ("cut within the last record", cut(end - 3)),
        ("cut within a length", cut(frames.last().unwrap().begin + 5)),
        ("cut after the last record", cut(end)),
        ("a flipped byte in the middle", flip(middle.begin + 30)),
        ("a flipped byte in the last record", flip(end - 12)),
        (LENGTH, length(middle.begin, 200)),
        ("noise after the last record", length(end, 16)),
    ];
    let (mut verdicts, mut damage) = (Vec::new(), Vec::new());
    for (n, (what, change)) in cases.iter().enumerate() {
        let place = cluster.dir().join(format!("case{n}"));
        copy_dir(&data, &place);
        let mut log = log.clone();
        change(&mut log);
        fs::write(files(&place).pop().unwrap(), log).unwrap();
        damage.push(wal::check_records(&place).unwrap().and_then(|it| it.damage));
        verdicts.push((*what, judged(&place), etcd_takes(&cluster, node, &place)));
    }
    // From 3.5.5 on etcd would cut off here what it has acknowledged.
    let place = cluster.dir().join("length");
    copy_dir(&data, &place);
    let mut spoilt = log.clone();
    length(middle.begin, 0x7f00_0000)(&mut spoilt);
    fs::write(files(&place).pop().unwrap(), spoilt).unwrap();
    assert!(!judged(&place));

    // Files beside the log's own.
    let last = files(&data).pop().unwrap();
    let broken = format!("{}.broken", last.file_name().unwrap().display());
    let (next, later) =
        ("0000000000000001-00000000000000ff.wal", "0000000000000002-00000000000000ff.wal");
    for (n, (what, name, length)) in [
        ("an empty next file", next, 0),
        ("a next file that is only reserved", next, 4096),
        ("a gap before the next file", later, 4096),
        ("a file that was being made", "1.tmp", 100),
        ("a file that a repair has left", broken.as_str(), 9),
    ]
    .into_iter()
    .enumerate()
    {
        let place = cluster.dir().join(format!("beside{n}"));
        copy_dir(&data, &place);
        fs::write(wal::wal_dir(&place).join(name), vec![0; length]).unwrap();
        verdicts.push((what, judged(&place), etcd_takes(&cluster, node, &place)));
    }
    // Where a record is longer than that, etcd cuts off all that it has acknowledged since.
    let may_differ = |what: &str, ours: bool| what == LENGTH && !ours;
    let differ = verdicts.iter().filter(|it| it.1 != it.2 && !may_differ(it.0, it.1));
    let differ: Vec<_> = differ.collect();
    assert!(differ.is_empty(), "ours and etcd's verdict differ: {differ:?}, {damage:?}");
    assert!(verdicts.iter().any(|it| it.1) && verdicts.iter().any(|it| !it.1), "{verdicts:?}");
}

/// Whether a log counts as whole.
fn judged(data: &Path) -> bool {
    wal::read_ids(data).is_ok()
        && wal::check_records(data).unwrap().expect("a log").damage.is_none()
}

/// A power loss leaves the last record in two sectors, of which the second one is zero.
fn tear(data: &Path) {
    let file = files(data).pop().expect("a log");
    let frames = frames(&fs::read(&file).unwrap());
    let torn = frames.iter().rev().find_map(|it| it.boundary()).expect("a record in two sectors");
    let end = frames.last().unwrap().end;
    let file = OpenOptions::new().write(true).open(file).unwrap();
    file.write_all_at(&vec![0; end - torn], u64::try_from(torn).unwrap()).unwrap();
}

#[test]
fn a_node_whose_last_write_broke_off_at_a_sector_starts_from_its_data() {
    let (cluster, data) = stopped(20);
    let node = &cluster.nodes[0];
    tear(&data);
    assert!(wal::check_records(&data).unwrap().unwrap().torn_tail.is_some());
    node.run(cluster.start(node));
    node.serves();
    assert_eq!(node.ask(&["get", "k0", "--keys-only"]).trim(), "k0");
}

/// Puts 11 MiB, which etcdctl does not send.
fn put_long(node: &Node) -> Result<(), tonic::Status> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let endpoint = Endpoint::from_shared(node.client.clone()).unwrap();
        let mut kv = KvClient::new(endpoint.connect_lazy()).max_encoding_message_size(usize::MAX);
        let value = vec![b'v'; LONG].into();
        let request = PutRequest { key: "long".into(), value, ..PutRequest::default() };
        kv.put(request).await.map(|_| ())
    })
}

const LONG: usize = 11 << 20;

#[test]
fn a_request_of_more_than_ten_mib_is_read_again_and_reaches_every_member() {
    let cluster = Cluster::of(Engine::Embedded, 3);
    // The last one accepts no such requests itself, as in the midst of a change of the setting.
    let start = |node: &Node| match node.name.as_str() {
        "n3" => cluster.start(node),
        _ => cluster.start(node).arg("--max-request-bytes", 16 << 20),
    };
    let begin = || {
        for node in &cluster.nodes {
            node.run(start(node));
        }
        for node in &cluster.nodes {
            node.serves();
        }
    };
    begin();
    eventually("it is put", || put_long(&cluster.nodes[0]).ok());
    let all_have_it = || {
        for node in &cluster.nodes {
            assert_eq!(node.ask(&["get", "long", "--print-value-only"]).len(), LONG + 1);
        }
    };
    all_have_it();
    cluster.nodes.iter().for_each(|it| it.stop());
    begin();
    all_have_it();
}

#[test]
#[ignore = "slow, so the release check runs it"]
fn an_upstream_log_with_a_long_record_is_whole_even_where_that_etcd_cannot_read_it() {
    let cluster = Cluster::of(Engine::Etcd, 1);
    let node = &cluster.nodes[0];
    let start = || cluster.start(node).set("ETCD_MAX_REQUEST_BYTES", (16 << 20).to_string());
    node.run(start());
    node.serves();
    put_long(node).expect("within the limit");
    node.stop();
    let report = wal::check_records(&node.home.data_dir()).unwrap().expect("a log");
    assert!(report.damage.is_none() && report.has_long_record, "{report:?}");
    node.run(start());
    // Before 3.5.5 etcd refuses what it has written itself.
    let has_ended = eventually("it serves or ends", || {
        let serves = node.ctl(&["endpoint", "health"]).status.success();
        (serves || node.has_ended()).then(|| node.has_ended())
    });
    if has_ended {
        node.ended().is(ExitKind::BadConfig).says("run etcd 3.5.5 or newer");
    }
}
