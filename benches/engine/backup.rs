//! Measures what a snapshot and a full backup cost a cluster.

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use age::secrecy::ExposeSecret;
use quorate_io::proto::etcdserverpb::SnapshotRequest;
use quorate_io::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_testkit::cluster::Cluster;
use quorate_testkit::home::Home;
use quorate_testkit::process::{Process, Signal};
use quorate_testkit::wait::{eventually, now};
use quorate_testkit::{quorate_binary, wire};

use crate::engine::leader_url;
use crate::load::Load;
use crate::measure::{as_f64, kib_to_mib, seconds, settle};
use crate::parts::Trial;
use crate::table::Goal::{AtLeast, Below, Unchecked};

/// A quota of 8 GiB.
const QUOTA: &str = "quotaBackendBytes: 8589934592";
/// Without compactions, the growing history would slow the puts down, with or without a backup.
const COMPACTION: &str = "settings: {auto-compaction-retention: 10s}";
const TIMEOUT: Duration = Duration::from_mins(10);
/// The start of a turn is not measured, because the job first fetches the changes that it has
/// missed, and a snapshot first fills the buffers of a stopped job. The member's work for the watch
/// goes on for longer, so the comparison leaves out most of it.
const SETTLING_TIME: Duration = Duration::from_millis(300);
/// This is well below the job's timeouts, so that it keeps its connections.
const STOPPED_TIME: Duration = Duration::from_millis(900);

pub(crate) fn snapshot(trial: &mut Trial) {
    let cluster = trial.engine.declare(1, &[QUOTA]);
    let url = start_and_fill(trial, &cluster);
    let member = cluster.engine(&cluster.leader());
    // This resets the peak of the process's memory; see proc_pid_clear_refs(5).
    fs::write(format!("/proc/{}/clear_refs", member.pid), "5").expect("the member runs");
    let before_kib = member.resident_kib();
    trial.record("download", seconds(|| download(&url, trial.size)), "s", Unchecked);
    let added = kib_to_mib(member.peak_kib().saturating_sub(before_kib));
    trial.record("RSS added by it", added, "MiB", Below(64.0));

    let puts = |seconds| Load::start(&url, &format!("put --clients 100 --duration {seconds}s"));
    let rate_alone = || puts(3 * trial.options.seconds).wait().rate();
    // The speed of a machine drifts, so the rate alone is measured before and after the snapshot.
    let before = rate_alone();
    let load = puts(600);
    download(&url, trial.size);
    let meanwhile = load.stop().rate();
    let ratio = meanwhile / f64::midpoint(before, rate_alone());
    trial.record("puts during it, to those without", ratio, "", AtLeast(0.7));
}

/// Receives a snapshot and discards it, because a real client writes it to another machine's disk.
fn download(url: &str, data_mib: u64) {
    wire::block_on(async {
        let mut client = MaintenanceClient::new(wire::channel(url));
        let response = client.snapshot(SnapshotRequest {}).await;
        let (mut blobs, mut bytes) = (response.expect("a snapshot begins").into_inner(), 0);
        while let Some(message) = blobs.message().await.expect("the snapshot is complete") {
            bytes += message.blob.len() as u64;
        }
        assert!(bytes > data_mib << 20, "the snapshot has only {bytes} bytes");
    });
}

pub(crate) fn backup(trial: &mut Trial) {
    let backups = Home::new();
    let cluster = trial.engine.declare(3, &[QUOTA, COMPACTION]).patient(TIMEOUT);
    let url = start_and_fill(trial, &cluster);
    let job = Job::start(&cluster, backups.dir());
    job.wait_for_log("stored a full", 1);
    back_up_beside_puts(trial, &cluster, &url, job);
}

/// Measures how much a job slows down 100 clients: first between two fulls, then during one.
fn back_up_beside_puts(trial: &mut Trial, cluster: &Cluster, url: &str, job: Job) {
    let load = Load::start(url, "put --clients 100 --key-space 1000 --duration 3600s");
    // This builds up the history that the cluster has from then on.
    std::thread::sleep(Duration::from_secs(15));
    let changes = job.compare_rates(url, Puts::default(), |it| it >= 5 * trial.options.seconds);
    // The job takes a full when the roles have changed.
    cluster.etcdctl_says(3, &["role", "add", "any"]);
    job.wait_for_log("taking a full", 2);
    let begun = now();
    let is_stored = || {
        assert!(begun.elapsed() < TIMEOUT, "the full has not ended");
        job.count_in_log("stored a full") >= 2
    };
    // A member reads all its data before it sends any, and stopping the job would not stop that.
    let mut running = Puts::default();
    while !job.is_downloading() && !is_stored() {
        running.measure(url, Duration::from_secs(1));
    }
    let full = job.compare_rates(url, running, |_| is_stored());
    let busy_seconds = begun.elapsed().saturating_sub(full.stopped.time).as_secs_f64();
    let job_mib = kib_to_mib(job.process.peak_kib());
    assert_eq!(job.count_in_log("taking a full"), 2, "the changes have no gap");
    load.stop();

    eprintln!("  puts a second: changes {changes}; full {full}");
    trial.record("full beside 100 clients", busy_seconds, "s", Below(180.0));
    trial.record("puts during it, to a stopped job", full.ratio(), "", AtLeast(0.65));
    trial.record("puts between fulls, to a stopped job", changes.ratio(), "", Unchecked);
    trial.record("peak RSS of the job", job_mib, "MiB", Below(64.0));
}

/// Starts a cluster and fills it with values of 16 KiB. Returns the client URL of its leader.
fn start_and_fill(trial: &Trial, cluster: &Cluster) -> String {
    trial.engine.start(cluster);
    let (url, keys) = (leader_url(cluster), trial.size * 64);
    let load = "put --sequential --clients 32 --value-size 16KiB --prefix large/";
    Load::run(&url, &format!("{load} --total {keys} --key-space {keys}"));
    settle();
    url
}

/// A running `quorate backup run`, which is killed when this is dropped.
struct Job {
    child: Child,
    process: Process,
    log: PathBuf,
}

impl Job {
    /// Creates `store`, `key` and `log` in `dir`, and starts a job with them.
    fn start(cluster: &Cluster, dir: &Path) -> Job {
        let [store, key, log] = ["store", "key", "log"].map(|it| dir.join(it));
        fs::create_dir(&store).unwrap();
        #[allow(deprecated, reason = "this is the kind of key that age-keygen makes")]
        fs::write(&key, age::x25519::Identity::generate().to_string().expose_secret()).unwrap();
        let mut command = Command::new(quorate_binary());
        command.args(["backup", "run", "--no-drill"]);
        command.arg("--endpoints").arg(cluster.endpoints().join(","));
        command.arg("--store").arg(store).arg("--identity-file").arg(key);
        command.arg("--scratch-dir").arg(dir);
        command.stdin(Stdio::null()).stderr(File::create(&log).unwrap());
        let child = command.spawn().expect("the program under test can be started");
        let process = i32::try_from(child.id()).ok().and_then(Process::of).expect("the job runs");
        Job { child, process, log }
    }

    fn count_in_log(&self, message: &str) -> usize {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        assert!(self.process.is_alive(), "the job has ended: {text}");
        text.matches(message).count()
    }

    fn wait_for_log(&self, message: &str, count: usize) {
        eventually(message, TIMEOUT, || match self.count_in_log(message) {
            found if found >= count => Ok(()),
            _ => Err(fs::read_to_string(&self.log).unwrap_or_default()),
        });
    }

    /// Whether the job has a scratch file that is too large for a segment of changes.
    fn is_downloading(&self) -> bool {
        let files = fs::read_dir(format!("/proc/{}/fd", self.process.pid)).expect("the job runs");
        files.flatten().any(|it| fs::metadata(it.path()).is_ok_and(|it| it.len() > 16 << 20))
    }

    /// Measures the rate of puts in turns with the job running and stopped, until `is_done` returns
    /// true for the number of turns. The speed of a machine drifts too much within the minutes of a
    /// full to compare it with the time before or after. `running` is what was measured already.
    fn compare_rates(&self, url: &str, running: Puts, is_done: impl Fn(u64) -> bool) -> Rates {
        let mut rates = Rates { running, stopped: Puts::default() };
        for turn in (0..).take_while(|it| !is_done(*it)) {
            self.process.signal(Signal::STOP);
            rates.stopped.measure(url, STOPPED_TIME);
            self.process.signal(Signal::CONT);
            // The length varies, so that the turns do not keep step with the compactions.
            rates.running.measure(url, Duration::from_millis(1500 + turn * 617 % 1000));
        }
        rates
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // This fails only if the job has ended already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// The puts in several turns.
#[derive(Default)]
struct Puts {
    count: u64,
    time: Duration,
}

impl Puts {
    fn measure(&mut self, url: &str, time: Duration) {
        let observe = || (wire::status(url).expect("the leader answers").revision, now());
        std::thread::sleep(SETTLING_TIME);
        let (first, begun) = observe();
        std::thread::sleep(time);
        let (last, ended) = observe();
        self.count += last.abs_diff(first);
        self.time += ended - begun;
    }

    fn rate(&self) -> f64 {
        as_f64(self.count) / self.time.as_secs_f64()
    }
}

/// The puts while the job ran, and while it was stopped.
struct Rates {
    running: Puts,
    stopped: Puts,
}

impl Rates {
    fn ratio(&self) -> f64 {
        self.running.rate() / self.stopped.rate()
    }
}

impl fmt::Display for Rates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0} with the job, {:.0} without", self.running.rate(), self.stopped.rate())
    }
}
