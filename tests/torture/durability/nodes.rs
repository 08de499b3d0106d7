//! Real nodes, each started as `quorate node` in a home of its own, and what each of them has.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_io::proto::etcdserverpb as pb;
use quorate_testkit::client_threads::CLIENT_THREADS;
use quorate_testkit::disks::power::Power;
use quorate_testkit::disks::undo::{Loss, Taken};
use quorate_testkit::member::{Engine, Member, found_together};
use quorate_testkit::spec::Addresses;
use quorate_testkit::wait::eventually;
use quorate_testkit::wire::{self, block_on, channel};

/// Far more than anything here takes; what takes this long has failed.
pub(crate) const LONG: Duration = Duration::from_secs(180);

/// A key as one member has it: its value, and the revision that it was last changed in.
pub(crate) type Held = BTreeMap<Vec<u8>, (Vec<u8>, i64)>;

/// Nodes of one cluster.
pub(crate) struct Nodes {
    // Dropped before their addresses.
    pub(crate) all: Vec<Node>,
    settings: Vec<(&'static str, String)>,
    power: Option<Power>,
    _addresses: Addresses,
}

/// One of them.
pub(crate) struct Node {
    member: Member,
    /// What is the node's on the disk: its stamp, and `data`.
    pub(crate) home: PathBuf,
    undo: PathBuf,
}

impl Deref for Node {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

impl Nodes {
    /// Places for so many; nothing runs yet.
    pub(crate) fn of(count: u8) -> Nodes {
        let addresses = Addresses::claim();
        let member = |at: u8| {
            let member = Member::new(Engine::Embedded, &format!("n{at}"));
            // Each round meets both ways of serving clients, whichever the name of the test chooses.
            member
                .on_host(&addresses.host(at))
                .with_env(CLIENT_THREADS, if at == 1 { "0" } else { "2" })
        };
        let mut members: Vec<_> = (1..=count).map(member).collect();
        found_together(&mut members);
        let node = |mut member: Member| {
            let [home, undo] = ["home", "undo"].map(|name| member.dir().join(name));
            fs::create_dir(&home).and_then(|()| fs::create_dir(&undo)).expect("directories");
            member.data_dir = home.join("data");
            member.patience = LONG;
            Node { member, home, undo }
        };
        let all = members.into_iter().map(node).collect();
        let settings = vec![
            ("INITIAL_CLUSTER_TOKEN", "durability".into()),
            ("HEARTBEAT_INTERVAL", "50".into()),
            ("ELECTION_TIMEOUT", "1000".into()),
        ];
        Nodes { all, settings, power: None, _addresses: addresses }
    }

    /// With a setting for all, as etcd's variable without `ETCD_`.
    pub(crate) fn set(mut self, variable: &'static str, value: impl ToString) -> Nodes {
        self.settings.push((variable, value.to_string()));
        self
    }

    /// Whose logs are purged early and hold little, so that whoever lags gets a snapshot.
    pub(crate) fn with_short_logs(self) -> Nodes {
        self.set("SNAPSHOT_COUNT", 200).set("EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES", 50)
    }

    /// Whose disks can lose what was not synced.
    pub(crate) fn under(mut self, power: Power) -> Nodes {
        self.power = Some(power);
        self
    }

    pub(crate) fn has_power_to_lose(&self) -> bool {
        self.power.is_some()
    }

    /// Starts all that do not run, and waits until they serve.
    #[track_caller]
    pub(crate) fn run(self) -> Nodes {
        self.all.iter().filter(|it| !it.is_started()).for_each(|it| self.start(it));
        self.all.iter().for_each(|it| it.serves());
        self
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.all.iter().map(|it| it.client.clone()).collect()
    }

    /// Starts a node as a founder, or on its data.
    pub(crate) fn start(&self, node: &Node) {
        self.start_as(node, "new");
    }

    /// Starts a node; `existing` for one that was added.
    pub(crate) fn start_as(&self, node: &Node, state: &str) {
        assert!(!node.is_started(), "the end of {} has gone unnoticed", node.name);
        let mut command = node.command();
        command.envs(node.variables()).env("ETCD_INITIAL_CLUSTER_STATE", state);
        for (variable, value) in &self.settings {
            command.env(format!("ETCD_{variable}"), value);
        }
        if let Some(power) = &self.power {
            power.on(&mut command, &node.home, &node.undo);
        }
        node.spawn(&mut command);
    }

    /// Waits until every node has purged its log. Writes have to go on meanwhile. Their number alone
    /// is not enough: a purge needs two flushes of the checkpoint, which are a second apart.
    #[track_caller]
    pub(crate) fn wait_until_logs_are_purged(&self) {
        for node in &self.all {
            node.wait_until_log_is_purged();
        }
    }

    /// The node that leads, as it says itself.
    #[track_caller]
    pub(crate) fn leader(&self) -> &Node {
        let at = eventually("a leader", LONG, || {
            let leads = |it: &Node| wire::status(&it.client).is_ok_and(|s| s.leader == s.member);
            self.all.iter().position(|it| it.is_started() && leads(it)).ok_or("none leads")
        });
        &self.all[at]
    }

    /// Takes away what the node, which does not run, has not synced.
    pub(crate) fn loses_power(node: &Node, loss: Loss) -> Taken {
        assert!(!node.is_started());
        quorate_testkit::disks::undo::take_away(&node.home, &node.undo, loss)
    }

    /// Waits until these have the same history; the revision at which they were compared.
    #[track_caller]
    pub(crate) fn agree(&self) -> i64 {
        agree(&self.all.iter().collect::<Vec<_>>())
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.all.iter_mut().for_each(|it| it.member.keep_dir());
        }
    }
}

/// Waits until these have the same history up to where the first is now, and returns that.
#[track_caller]
pub(crate) fn agree(nodes: &[&Node]) -> i64 {
    eventually("the same HashKV everywhere", LONG, || {
        let at = nodes[0].linear_revision()?;
        let hash = |it: &&Node| -> Result<_, String> {
            let (hash, compacted) = wire::hash_kv(&it.client, at)?;
            Ok((hash, compacted, it.name.clone()))
        };
        let hashes = nodes.iter().map(hash).collect::<Result<Vec<_>, _>>()?;
        let same = hashes.iter().all(|it| (it.0, it.1) == (hashes[0].0, hashes[0].1));
        if same { Ok(at) } else { Err(format!("at {at}: {hashes:?}")) }
    })
}

impl Node {
    /// All that it printed, in all of its lives.
    pub(crate) fn said(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    #[track_caller]
    pub(crate) fn wait_until_log_is_purged(&self) {
        eventually(&format!("{} purges its log", self.name), LONG, || {
            self.assert_alive();
            if self.said().contains("purged the log") { Ok(()) } else { Err(self.log_tail()) }
        });
    }

    /// `kill -9`, and waits until it is gone. It must not have ended before.
    #[track_caller]
    pub(crate) fn kill_9(&self) {
        self.assert_alive();
        self.kill();
    }

    /// Where a quorum read through this node finds the store.
    pub(crate) fn linear_revision(&self) -> Result<i64, String> {
        let request = pb::RangeRequest { key: "none".into(), ..Default::default() };
        Ok(self.range(request)?.header.unwrap_or_default().revision)
    }

    pub(crate) fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, String> {
        let mut client = pb::kv_client::KvClient::new(channel(&self.client))
            .max_decoding_message_size(256 << 20);
        let call =
            async { tokio::time::timeout(Duration::from_secs(10), client.range(request)).await };
        match block_on(call) {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(format!("{}: {status}", self.name)),
            Err(_) => Err(format!("{}: no answer", self.name)),
        }
    }

    /// All that this one member has, or what begins with these bytes.
    pub(crate) fn holds(&self, prefix: &str) -> Result<Held, String> {
        let mut end = prefix.as_bytes().to_vec();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        let mut held = Held::new();
        let mut key = prefix.as_bytes().to_vec();
        loop {
            let answer = self.range(pb::RangeRequest {
                key: key.clone().into(),
                range_end: end.clone().into(),
                limit: 3000,
                serializable: true,
                ..Default::default()
            })?;
            let Some(last) = answer.kvs.last() else { return Ok(held) };
            key = [&last.key[..], &[0]].concat();
            held.extend(
                answer
                    .kvs
                    .into_iter()
                    .map(|it| (it.key.to_vec(), (it.value.to_vec(), it.mod_revision))),
            );
            if !answer.more {
                return Ok(held);
            }
        }
    }

    /// Empties its place, as one does by hand who has a disk replaced.
    pub(crate) fn wipe(&self) {
        assert!(!self.is_started());
        fs::remove_dir_all(&self.home).expect("ours");
        fs::create_dir(&self.home).expect("ours");
    }
}

/// All files below a directory.
pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found.sort();
    found
}
