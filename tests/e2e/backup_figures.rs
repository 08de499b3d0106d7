//! Measures what a full of 1 GiB costs a cluster, and how long its restore takes.

use std::process::Stdio;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::backup::{backups_are, revision_of, run_in, start_s3};
use super::pod_process::PodProcess;
use super::scenario::{Scenario, scenario};
use super::wait::{poll_until, seconds};

const POLL_PAUSE: Duration = Duration::from_millis(500);
/// Is not measured at the start of a turn, because the job first fetches the changes that it has
/// missed, and a snapshot first fills the buffers of a stopped job.
const SETTLING_TIME: Duration = Duration::from_millis(300);
/// Well below the job's timeouts, so that it keeps its connections.
const STOPPED_TIME: Duration = Duration::from_millis(900);

/// Makes a cluster with 1 GiB, and returns the pod of its leader.
async fn make_large_cluster(it: &Scenario, options: &Value) -> Pod {
    it.make(json!({"replicas": 3, "options": options})).await;
    let pod = it.pod(&it.leader().await).await;
    let fill =
        "bench put --sequential --clients 32 --total 65536 --value-size 16384 --prefix large/";
    run_in(it, &pod.name_any(), &fill.split(' ').collect::<Vec<_>>());
    it.writer().mark().await;
    pod
}

async fn begin_backups(it: &Scenario, store: &Value) {
    let encryption = json!({"identitySecret": "key"});
    let backup = json!({"store": store, "encryption": encryption, "drillSchedule": "never"});
    it.patch(json!({"backup": backup})).await;
}

#[tokio::test]
#[ignore = "a measurement, for QUORATE_E2E_PROFILE=release"]
async fn restore_of_one_gibibyte() {
    scenario("large", async |it| {
        let Some(store) = start_s3(it).await else { return };
        let options = json!({"quotaBackendBytes": 4_u64 << 30});
        let filled = revision_of(it, &make_large_cluster(it, &options).await.name_any()).await;
        begin_backups(it, &store).await;
        backups_are(it, |backup| backup.ready).await;
        it.writer().none_failed("a full of 1 GiB").await;

        let restore = json!({"from": {"store": store, "identitySecret": "key"}});
        let spec = json!({"replicas": 3, "options": options, "restore": restore});
        for name in ["r1", "r2", "r3"] {
            let begun = it.apply_as(name, spec.clone()).await;
            let is_settled = async || it.settled_of(name, 3).await;
            poll_until("three voters", POLL_PAUSE, seconds(360), is_settled).await;
            it.reached("restore of 1 GiB to three ready voters", begun, seconds(60));
            for pod in it.pods_of(name).await {
                assert!(revision_of(it, &pod.name_any()).await >= filled);
            }
        }
    })
    .await;
}

/// The puts are counted in turns with the job running and stopped, because the speed of a machine
/// drifts too much within the minutes of a full to compare it with the time before or after.
#[tokio::test]
#[ignore = "a measurement, for QUORATE_E2E_PROFILE=release"]
async fn puts_during_a_full_of_one_gibibyte() {
    scenario("busy", async |it| {
        if !it.bed.breaks_machines() {
            return println!("SKIPPED: the process of the job cannot be reached");
        }
        let Some(store) = start_s3(it).await else { return };
        // Without compactions, the growing history would slow the puts down, with or without a full.
        let settings = json!({"auto-compaction-retention": "10s"});
        let options = json!({"quotaBackendBytes": 8_u64 << 30, "settings": settings});
        let leader = make_large_cluster(it, &options).await.name_any();
        let mut kubectl = Command::new("kubectl");
        kubectl.args(["-n", &it.namespace, "exec", &leader, "--", "/quorate", "bench", "put"]);
        kubectl.args(["--clients=100", "--key-space=1000", "--duration=1800s"]);
        let _kubectl = kubectl.stdout(Stdio::null()).kill_on_drop(true).spawn().expect("it runs");
        // This builds up the history that the cluster has from then on.
        sleep(seconds(15)).await;
        let load = find_process(it, &leader, "bench").await;

        begin_backups(it, &store).await;
        let pod = backups_are(it, |backup| backup.pod.is_some()).await.pod.expect("a pod");
        let (job, begun) = (find_process(it, &pod, "backup").await, Instant::now());
        let (mut running, mut stopped) = (Puts::default(), Puts::default());
        for turn in 0.. {
            if it.status().await.backup.is_some_and(|it| it.last_full.is_some()) {
                break;
            }
            assert!(begun.elapsed() < seconds(1500), "the full has not ended");
            // A member reads all its data before it sends any, and stopping the job would not stop
            // that. Only the file of a full gets this large.
            if job.has_open_file_of(16 << 20) {
                job.signal(Signal::STOP);
                stopped.measure(it, &leader, STOPPED_TIME).await;
                job.signal(Signal::CONT);
            }
            // The length varies, so that the turns do not keep step with the compactions.
            running.measure(it, &leader, Duration::from_millis(1500 + turn * 617 % 1000)).await;
        }
        let (took, memory) = (begun.elapsed(), job.peak_mib());
        load.signal(Signal::KILL);
        let (running, stopped) = (running.rate(), stopped.rate());
        println!(
            "  full under load: {took:.0?}; {running:.0} puts a second, {stopped:.0} with a stopped \
             job: {:.3} (0.9); the job took {memory:.0} MiB (< 64)",
            running / stopped
        );
        assert_eq!(backups_are(it, |backup| backup.ready).await.last_gap, None);
        it.writer().none_failed("a full under load").await;
    })
    .await;
}

async fn find_process(it: &Scenario, pod: &str, argument: &str) -> PodProcess {
    let find = async || {
        let pod = it.api::<Pod>().get(pod).await.map_err(|it| it.to_string())?;
        PodProcess::find(&pod, argument).ok_or_else(|| format!("{:?}", pod.status))
    };
    poll_until(&format!("quorate {argument}"), POLL_PAUSE, seconds(120), find).await.0
}

/// The puts in several turns.
#[derive(Default)]
struct Puts {
    count: u32,
    time: Duration,
}

impl Puts {
    async fn measure(&mut self, it: &Scenario, pod: &str, time: Duration) {
        let observe = async || (revision_of(it, pod).await, Instant::now());
        sleep(SETTLING_TIME).await;
        let (first, begun) = observe().await;
        sleep(time).await;
        let (last, ended) = observe().await;
        self.count += u32::try_from(last - first).expect("a turn is short");
        self.time += ended - begun;
    }

    fn rate(&self) -> f64 {
        f64::from(self.count) / self.time.as_secs_f64()
    }
}
