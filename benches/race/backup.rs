//! The part `backup` of the benchmark `race`: what a full of 1 GiB costs a cluster of three members,
//! and how long its restore takes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use age::secrecy::ExposeSecret;

use crate::engine::{Engine, RunningLoad, find_leader_url, run_load};
use crate::measure::{as_f64, report_value};
use crate::parts::{Results, Settings};
use crate::support::cluster::Cluster;
use crate::support::home::Home;
use crate::support::process::Process;
use crate::support::up::QUORATE;
use crate::support::wait::{eventually, now};
use crate::support::wire;

const TIMEOUT: Duration = Duration::from_mins(15);

pub(crate) fn measure(engine: &Engine, settings: &Settings) -> Results {
    let backups = Home::new();
    let (cluster, _) = engine.start(declare_cluster(engine));
    let url = find_leader_url(&cluster);
    let fill = "put --sequential --clients 32 --total 65536 --value-size 16384 --prefix large/";
    run_load(&url, &fill.split(' ').collect::<Vec<_>>());
    std::thread::sleep(Duration::from_secs(3));
    let revision = wire::status(&url).expect("the leader answers").revision;

    let (job, begun) = (Job::start(&cluster, backups.dir()), now());
    job.wait_for_fulls(1);
    let quiet_seconds = begun.elapsed().as_secs_f64();

    let put = |time: &str| {
        RunningLoad::start(
            &url,
            &["put", "--clients", "100", "--key-space", "1000", "--duration", time],
        )
    };
    let time = format!("{}s", 6 * settings.seconds);
    let measure_rate = || report_value(&put(&time).report(), "/opsPerSecond");
    // This builds up the history that the cluster has from then on.
    put("15s").report();
    // The speed of a machine drifts, so the rate without a full is measured before and after it.
    let before = measure_rate();
    // The job takes a full when the roles have changed.
    cluster.etcdctl_says(3, &["role", "add", "any"]);
    let (load, begun) = (put("900s"), now());
    job.wait_for_fulls(2);
    let busy_seconds = begun.elapsed().as_secs_f64();
    let meanwhile = report_value(&load.stop(), "/opsPerSecond");
    let (after, job_kib) = (measure_rate(), job.process.peak_kib());
    drop(job);
    let without_job = measure_rate();
    eprintln!("  puts a second: {before:.0} {meanwhile:.0} {after:.0} {without_job:.0}");
    drop(cluster);

    let (restored, dir, begun) = (declare_cluster(engine), backups.dir().display(), now());
    let from = format!("{{store: {{path: {dir}/store}}, identityFile: {dir}/key}}");
    restored.declare(&[&format!("restore: {{from: {from}, at: {{revision: {revision}}}}}")]);
    restored.up();
    vec![
        ("backup-time", quiet_seconds),
        ("backup-busy-time", busy_seconds),
        ("backup-memory", as_f64(job_kib) / 1024.0),
        ("backup-puts", meanwhile / f64::midpoint(before, after)),
        ("backup-changes", after / without_job),
        ("backup-restore", begun.elapsed().as_secs_f64()),
    ]
}

fn declare_cluster(engine: &Engine) -> Cluster {
    let mut cluster = engine.declare_cluster(3).patient(TIMEOUT);
    cluster.spec.options.push(format!("quotaBackendBytes: {}", 8_u64 << 30));
    // Without compactions, the growing history would slow the puts down, with or without a full.
    cluster.spec.options.push("settings: {auto-compaction-retention: 10s}".to_owned());
    cluster.write_spec();
    cluster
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
        let mut command = Command::new(QUORATE);
        command.args([
            "backup",
            "run",
            "--no-drill",
            "--endpoints",
            &cluster.endpoints().join(","),
        ]);
        command.arg("--store").arg(store).arg("--identity-file").arg(key);
        command.arg("--scratch-dir").arg(dir);
        command.stdin(Stdio::null()).stderr(File::create(&log).unwrap());
        let child = command.spawn().expect("the program under test can be started");
        let process = i32::try_from(child.id()).ok().and_then(Process::of).expect("the job runs");
        Job { child, process, log }
    }

    fn wait_for_fulls(&self, count: usize) {
        eventually("a full", TIMEOUT, || {
            let text = fs::read_to_string(&self.log).unwrap_or_default();
            assert!(self.process.is_alive(), "the job has ended: {text}");
            if text.matches("stored a full").count() >= count { Ok(()) } else { Err(text) }
        });
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // This fails only if the job has ended already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
