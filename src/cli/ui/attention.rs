//! Gives each reported problem a title, the commands to begin with, and its page of the manual.
//!
//! No command is taken from the text of a problem, which can quote a server or a log.

use quorate_plan::report::NodeHealth;
use serde::Serialize;

use super::page::ClusterPage;

/// Something that needs a person.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Attention {
    title: &'static str,
    /// Whether clients fail because of it.
    is_critical: bool,
    text: String,
    commands: Vec<String>,
    manual: &'static str,
}

/// How things are done for one cluster on its platform.
pub(super) struct Commands {
    pub(super) edit_spec: String,
    pub(super) recover: String,
    /// Shows whether the machines and processes of the members run.
    pub(super) machines: String,
    pub(super) status: String,
    /// Starts the reconciler, or shows why it does not run.
    pub(super) reconciler: String,
    pub(super) reconciler_runbook: &'static str,
    pub(super) backup_log: Option<String>,
    pub(super) node_log: Box<dyn Fn(&str) -> String>,
    pub(super) replace: Box<dyn Fn(&str) -> String>,
}

impl ClusterPage {
    /// Adds a problem by its reason, unless another one has the same text.
    pub(super) fn add_problem(&mut self, reason: &str, text: String, known: &Commands) {
        if self.attention.iter().any(|it| it.text.contains(&text) || text.starts_with(&it.text)) {
            return;
        }
        let one = |command: &String| vec![command.clone()];
        let edit = one(&known.edit_spec);
        let unhealthy = self
            .members
            .iter()
            .filter(|it| !matches!(it.health, NodeHealth::Healthy | NodeHealth::NoLeader));
        let logs: Vec<_> = unhealthy.take(2).map(|it| (known.node_log)(&it.node)).collect();
        let (title, mut commands, manual) = match reason {
            "NoQuorum" | "QuorumLost" => (
                "Too few members answer",
                one(&known.machines),
                "docs/runbooks.md#quoratequorumlost",
            ),
            "RecoveryRequired" => {
                ("The quorum is lost", one(&known.recover), "docs/runbooks.md#quoratequorumlost")
            }
            "VoterMissing" => (
                "A voter does not come back",
                one(&known.machines),
                "docs/runbooks.md#quoratequorumatrisk",
            ),
            "NoSpace" => (
                "Writes are refused for lack of space",
                edit,
                "docs/runbooks.md#quoratewritesrefused",
            ),
            "QuotaNearlyFull" => {
                ("The quota is nearly full", edit, "docs/runbooks.md#quoratequotanearlyfull")
            }
            "VolumeNearlyFull" => {
                ("A disk is nearly full", Vec::new(), "docs/runbooks.md#quoratevolumenearlyfull")
            }
            "SlowDisk" => ("A disk is slow", Vec::new(), "docs/runbooks.md#quorateslowdisk"),
            "DoubtfulVoter" => ("A voter may have no vote", Vec::new(), "docs/safety.md"),
            "OpenV2Api" => ("The v2 API is not protected", edit, "docs/auth.md#the-v2-api-of-etcd"),
            "Corrupt" | "KeysDiffer" => {
                ("The members have different keys", Vec::new(), "docs/runbooks.md#quoratecorrupt")
            }
            "Fenced" | "HandedOver" => {
                ("Another cluster takes this one's place", Vec::new(), "docs/move.md")
            }
            "Standby" => ("The move from the source needs you", Vec::new(), "docs/move.md"),
            "CanaryFailed" | "ChangeFailed" | "EngineRefused" | "PodRefused" => (
                "An upgrade or a change has failed",
                [edit, logs].concat(),
                "docs/runbooks.md#quorateupgradefailed",
            ),
            "Backup" => (
                "The backups need you",
                known.backup_log.iter().cloned().chain(edit).collect(),
                "docs/runbooks.md#quoratebackupfailing",
            ),
            "Certificates" => (
                "The certificates need you",
                Vec::new(),
                "docs/runbooks.md#quoratecertificateexpires",
            ),
            "CertificatesUnusable" => (
                "The certificates cannot be used",
                Vec::new(),
                "docs/runbooks.md#quoratecertificateproblem",
            ),
            "Auth" => ("Users and roles are not applied", edit, "docs/auth.md"),
            "SpecRefused" => ("The spec is refused", edit, "docs/cluster-file.md"),
            "Paused" => ("Repairs are paused", edit, "docs/cluster-file.md#pause"),
            "NoReconciler" => (
                "Nothing looks after this cluster",
                one(&known.reconciler),
                known.reconciler_runbook,
            ),
            "Host" => ("A host needs you", Vec::new(), "docs/hosts.md"),
            _ => ("The cluster needs you", logs, "docs/exit-codes.md"),
        };
        // After a failed change, a replacement is the last resort, and a button would make it look like the first.
        let is_advised = |node: &&str| {
            reason != "ChangeFailed"
                && [' ', '=']
                    .iter()
                    .any(|it| format!("{text};").contains(&format!("replace{it}{node};")))
        };
        commands.extend(
            self.members.iter().map(|it| it.node.as_str()).filter(is_advised).map(&known.replace),
        );
        if commands.is_empty() {
            commands = one(&known.status);
        }
        let is_critical = matches!(
            reason,
            "NoQuorum" | "QuorumLost" | "RecoveryRequired" | "NoSpace" | "Corrupt"
        );
        self.attention.push(Attention { title, is_critical, text, commands, manual });
        self.attention.sort_by_key(|it| !it.is_critical);
    }

    /// Adds the problems that both platforms report in the same way.
    pub(super) fn add_common_problems(&mut self, is_paused: bool, known: &Commands) {
        let backup = self.backup.clone().unwrap_or_default();
        let pause = "no member is changed; take `paused: true` out of the spec";
        self.is_paused = is_paused;
        let is_unusable = self.tls.as_ref().is_some_and(|it| it.phase == "Blocked");
        let tls_reason = if is_unusable { "CertificatesUnusable" } else { "Certificates" };
        let problems = [
            ("Backup", backup.founded_empty),
            ("Backup", backup.problem),
            ("Backup", backup.warning),
            (tls_reason, self.tls.as_ref().and_then(|it| it.problem.clone())),
            ("Auth", self.auth.as_ref().and_then(|it| it.problem.clone())),
            ("Standby", self.standby.as_ref().and_then(|it| it.problem.clone())),
            ("Paused", is_paused.then(|| pause.to_owned())),
        ];
        for (reason, text) in problems {
            if let Some(text) = text {
                self.add_problem(reason, text, known);
            }
        }
    }
}
