//! The systemd timer that renews kubeadm's certificates for etcd. kubeadm leaves them out once its etcd is
//! external, and they last a year.

use std::path::{Path, PathBuf};

use quorate_cluster::spec::KubeadmIssuerSpec;

pub(super) const TIMER: &str = "quorate-renew.timer";
pub(super) const TIMER_FILE: &str = "/etc/systemd/system/quorate-renew.timer";
const SERVICE_FILE: &str = "/etc/systemd/system/quorate-renew.service";
/// A configuration of kubeadm in which etcd is local.
const CONFIGURATION_FILE: &str = "/etc/quorate/kubeadm-renew.yaml";
/// All that an installation leaves, with the link that enables the timer.
pub const FILES: [&str; 4] = [
    "/etc/systemd/system/timers.target.wants/quorate-renew.timer",
    TIMER_FILE,
    SERVICE_FILE,
    CONFIGURATION_FILE,
];
const CERTIFICATES: [&str; 3] = ["etcd-server", "etcd-peer", "apiserver-etcd-client"];

const TIMER_TEXT: &str = "# Written by `quorate install`.
[Unit]
Description=Monthly renewal of kubeadm's certificates for etcd

[Timer]
OnCalendar=monthly
RandomizedDelaySec=1d
Persistent=true

[Install]
WantedBy=timers.target
";

/// The path and the text of each file.
pub fn files(issuer: &KubeadmIssuerSpec) -> [(&'static str, String); 3] {
    let kubeadm = find_kubeadm().unwrap_or_else(|| "kubeadm".into());
    let line = |name| {
        format!(
            "ExecStart={} certs renew {name} --config {CONFIGURATION_FILE}\n",
            kubeadm.display()
        )
    };
    let service = format!(
        "# Written by `quorate install`.\n[Unit]\nDescription=Renew kubeadm's certificates for etcd\n\n\
         [Service]\nType=oneshot\n{}",
        CERTIFICATES.map(line).concat()
    );

    let configuration = format!(
        "# Written by `quorate install`, for quorate-renew.service.\napiVersion: kubeadm.k8s.io/v1beta4\n\
         kind: ClusterConfiguration\ncertificatesDir: {}\n",
        serde_json::json!(issuer.directory())
    );

    [(CONFIGURATION_FILE, configuration), (SERVICE_FILE, service), (TIMER_FILE, TIMER_TEXT.into())]
}

/// kubeadm on the PATH, unless systemd would split or expand its path. systemd itself searches only /usr.
pub fn find_kubeadm() -> Option<PathBuf> {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-".contains(letter);
    let is_usable = |path: &Path| {
        path.is_absolute() && path.to_str().is_some_and(|text| text.chars().all(is_plain))
    };

    let dirs = quorate_io::programs::search_path()?;
    std::env::split_paths(&dirs)
        .map(|dir| dir.join("kubeadm"))
        .find(|path| is_usable(path) && path.is_file())
}
