//! `quorate snapshot extract --salvage`, which saves what is intact in a damaged store and reports
//! the rest.

use std::fmt;
use std::path::Path;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_backup::{LOST_ALARM_WARNING, Scratch};
use quorate_engine::raft::{AffectedKey, KeyLoss};
use quorate_engine::snapshot_file::FileFormat;
use quorate_node::home::NodeHome;
use serde::Serialize;
use tempfile::NamedTempFile;

use super::extract::Args;
use super::save::{create_partial_file, parent_dir, persist};
use crate::access::recovery::{REPORT_END, REPORT_START};
use crate::cli::BadInput;
use crate::cli::backup::{ScratchGuard, check_replaceable, print_warnings, run_interruptibly};
use crate::cli::status::OutputFormat;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    revision: i64,
    total_key: usize,
    damage: Vec<String>,
    has_unknown_keys: bool,
    affected_keys: Vec<KeyReport>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct KeyReport {
    key: String,
    key_base64: String,
    loss: &'static str,
    lease: Option<String>,
}

impl From<&AffectedKey> for KeyReport {
    fn from(AffectedKey { key, loss, lease }: &AffectedKey) -> KeyReport {
        KeyReport {
            key: key.escape_ascii().to_string(),
            key_base64: STANDARD.encode(key),
            loss: match loss {
                KeyLoss::History => "history",
                KeyLoss::Value => "lost",
                KeyLoss::Uncertain => "uncertain",
            },
            lease: (*lease != 0).then(|| format!("{lease:016x}")),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { revision, total_key, damage, affected_keys, .. } = self;
        let count = |loss| affected_keys.iter().filter(|it| it.loss == loss).count();
        let unknown = if self.has_unknown_keys { ", and an UNKNOWN number of others" } else { "" };
        writeln!(
            f,
            "{REPORT_START}revision {revision}. Keys saved: {total_key}. Left out: {} lost, {} \
             uncertain{unknown}.",
            count("lost"),
            count("uncertain")
        )?;
        if damage.is_empty() {
            writeln!(f, "No damage was found.")?;
        }
        damage.iter().try_for_each(|it| writeln!(f, "damaged: {it}"))?;
        if self.has_unknown_keys {
            writeln!(
                f,
                "The list is INCOMPLETE: any key that the snapshot lacks may have existed."
            )?;
        }
        if !affected_keys.is_empty() {
            writeln!(
                f,
                "Affected keys (lost: the current value is damaged; uncertain: it may have been \
                 changed or deleted; history: the current state is saved):"
            )?;
        }
        for KeyReport { key, loss, lease, .. } in affected_keys {
            let lease = lease.as_ref().map(|it| format!(" lease {it}")).unwrap_or_default();
            writeln!(f, "{loss:<9} \"{key}\"{lease}")?;
        }
        f.write_str(REPORT_END)
    }
}

fn create_file(path: &Path) -> anyhow::Result<NamedTempFile> {
    let partial = create_partial_file(path)?;
    check_replaceable(path)?;
    Ok(partial)
}

pub(super) fn run(args: Args) -> anyhow::Result<()> {
    let Args { data_dir, file, with_uncertain, bump_revision, output, .. } = args;
    let partial = create_file(&file)?;
    let second = with_uncertain.as_deref().map(create_file).transpose()?;
    let place =
        |it: &Path| (parent_dir(it).canonicalize().ok(), it.file_name().map(ToOwned::to_owned));
    if with_uncertain.as_deref().is_some_and(|it| place(it) == place(&file)) {
        let what = "--with-uncertain names the same file as FILE; name another one";
        return Err(BadInput(what.to_owned()).into());
    }
    let scratch = Scratch::create(&std::path::absolute(parent_dir(&file))?)?;
    let (_guard, first_output) = (ScratchGuard(scratch.clone()), partial.as_file().try_clone()?);
    let second_output = second.as_ref().map(|it| it.as_file().try_clone()).transpose()?;
    let report = run_interruptibly(move |bar| {
        bar.set_message("reading the data");
        let dir = scratch.dir()?;
        let (salvage, _lock) = NodeHome::new(dir.path()).salvage(&data_dir, bump_revision)?;
        // A recovery would bootstrap an empty cluster from such a snapshot.
        let is_uncertain = salvage.has_unknown_keys
            || salvage.affected.iter().any(|it| it.loss == KeyLoss::Uncertain);
        if salvage.key_count == 0 && is_uncertain && second_output.is_none() {
            bail!(
                "no key would be saved, because the damage leaves all of them uncertain; use another \
                 member's data or a backup, or get the last known values, which may be outdated, \
                 with `quorate snapshot extract {} empty.db --salvage --with-uncertain doubtful.db`, \
                 and restore doubtful.db",
                data_dir.display()
            );
        }
        if salvage.has_corrupt_alarm {
            print_warnings(bar, &[LOST_ALARM_WARNING.to_owned()]);
        }
        bar.set_message("writing the snapshot file");
        let revision = salvage.snapshot.revision();
        salvage
            .snapshot
            .write_file(&mut &first_output, FileFormat::Etcd)
            .context("cannot write the snapshot")?;
        if let Some(output) = second_output {
            salvage
                .with_uncertain
                .write_file(&mut &output, FileFormat::Etcd)
                .context("cannot write --with-uncertain")?;
        }
        Ok(Report {
            revision,
            total_key: salvage.key_count,
            damage: salvage.damage,
            has_unknown_keys: salvage.has_unknown_keys,
            affected_keys: salvage.affected.iter().map(KeyReport::from).collect(),
        })
    })?;
    for (partial, path) in second.zip(with_uncertain).into_iter().chain([(partial, file)]) {
        persist(partial, &path).with_context(|| format!("cannot write {}", path.display()))?;
    }
    if !output.unwrap_or(OutputFormat::Table).print_unless_table(&report)? {
        println!("{report}");
    }
    Ok(())
}
