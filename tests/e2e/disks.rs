//! Volumes that a test makes by itself, and disks that hang.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use serde_json::json;

use super::bed::Bed;
use super::wait::{seconds, until};

/// The storage class of the disks that can hang. It has no provisioner.
pub(crate) const HANGING_CLASS: &str = "quorate-e2e-hanging";
/// Where such a disk is mounted on each machine. Its blocks are in a file with the ending `.img`.
const MOUNT_POINT: &str = "/var/lib/quorate-e2e-hanging";
/// After this long a disk works again, even if its test hangs too.
const MAX_HANG_SECONDS: u32 = 300;

/// Creates a volume of 1 GiB for a directory on the machine with this label `kubernetes.io/hostname`.
pub(crate) async fn create_volume(bed: &Bed, name: &str, class: &str, hostname: &str, path: &str) {
    let here = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [hostname]});
    let volume = serde_json::from_value::<PersistentVolume>(json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name},
        "spec": {
            "storageClassName": class,
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Retain",
            "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        },
    }));
    let volume = volume.expect("a volume");
    let volumes: Api<PersistentVolume> = Api::all(bed.kube.clone());
    // That of an earlier run may be about to go.
    until("the volume to be made", seconds(60), async || {
        let made = volumes.create(&PostParams::default(), &volume).await;
        made.map(drop).map_err(|error| error.to_string())
    })
    .await;
}

/// Deletes such a volume, if it exists. Its directory stays.
pub(crate) async fn delete_volume(bed: &Bed, name: &str) {
    let volumes: Api<PersistentVolume> = Api::all(bed.kube.clone());
    let _ = volumes.delete(name, &DeleteParams::default()).await;
}

/// Whether the machines have loop devices, which they lack under a rootless container engine.
pub(crate) fn can_hang(bed: &Bed) -> bool {
    let [machine, ..] = bed.platform.machines();
    !bed.platform.run(&machine, "[ ! -w /dev/loop-control ] || echo yes").is_empty()
}

/// Gives each machine one volume of [`HANGING_CLASS`], with a file system of its own.
pub(crate) async fn create_hanging_disks(bed: &Bed) {
    remove_hanging_disks(bed).await;
    let class = json!({
        "metadata": {"name": HANGING_CLASS},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    bed.apply(class, "storage.k8s.io/v1", "StorageClass").await;
    // A container has files only for the devices that existed when it started.
    let script = format!(
        r#"set -e
        device=$(losetup --find | cut -d ' ' -f 1)
        [ -b "$device" ] || mknod "$device" b $(tr : ' ' <"/sys/block/${{device#/dev/}}/dev")
        truncate -s 1G {MOUNT_POINT}.img
        mkfs.ext4 -q {MOUNT_POINT}.img
        mkdir {MOUNT_POINT}
        mount -o loop {MOUNT_POINT}.img {MOUNT_POINT}"#
    );
    for machine in bed.platform.machines() {
        bed.platform.run(&machine, &script);
        let name = format!("{HANGING_CLASS}-{machine}");
        create_volume(bed, &name, HANGING_CLASS, &machine, MOUNT_POINT).await;
    }
}

/// Removes whatever exists of these disks. An unmounted loop device is freed by itself.
pub(crate) async fn remove_hanging_disks(bed: &Bed) {
    let script = format!(
        "set -e; ! mountpoint -q {MOUNT_POINT} || umount {MOUNT_POINT}; rm -rf {MOUNT_POINT} {MOUNT_POINT}.img"
    );
    for machine in bed.platform.machines() {
        delete_volume(bed, &format!("{HANGING_CLASS}-{machine}")).await;
        bed.platform.run(&machine, &script);
    }
    let classes = bed.api("storage.k8s.io/v1", "StorageClass", None);
    let _ = classes.delete(HANGING_CLASS, &DeleteParams::default()).await;
}

/// Writes to a disk wait until this is dropped. Reads go on.
///
/// A process that waits for a frozen file system cannot be killed, and its machine could not be
/// removed. So a shell on the machine thaws it as soon as its input ends, which also happens if the
/// test is killed.
#[must_use]
pub(crate) struct Hang(Child);

impl Hang {
    /// Hangs the disk that [`create_hanging_disks`] has given to a machine.
    pub(crate) fn begin(bed: &Bed, machine: &str) -> Hang {
        // `fsfreeze` takes any directory, and would freeze the machine's own file system if ours
        // were not mounted there.
        let script = format!(
            r#"set -e
            device=$(findmnt --noheadings --output SOURCE --mountpoint {MOUNT_POINT})
            losetup --associated {MOUNT_POINT}.img | grep -q "^$device:"
            trap 'fsfreeze --unfreeze {MOUNT_POINT}' EXIT
            trap exit HUP INT PIPE TERM
            fsfreeze --freeze {MOUNT_POINT}
            echo frozen
            timeout {MAX_HANG_SECONDS} cat"#
        );
        let mut shell = bed.platform.shell(machine, &script);
        // In a process group of its own, it outlives a test that is interrupted from the terminal.
        shell.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut hang = Hang(shell.spawn().expect("the shell starts"));
        let output = BufReader::new(hang.0.stdout.as_mut().expect("a pipe"));
        let said = output.lines().next().and_then(Result::ok);
        assert_eq!(said.as_deref(), Some("frozen"), "the disk of {machine} could not be frozen");
        hang
    }
}

impl Drop for Hang {
    fn drop(&mut self) {
        // This closes the shell's input first. The shell prints its errors itself.
        let _ = self.0.wait();
    }
}
