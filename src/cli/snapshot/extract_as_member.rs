//! Has a member's user extract that member's data for root, because an engine runs on a copy of it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, absolute};
use std::process::{ExitCode, Stdio};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use quorate_node::home::{NodeHome, User};
use rustix::fs::{Mode, OFlags};

use super::extract::Args;
use super::save::{create_partial_file, persist};
use crate::cli::backup::check_replaceable;
use crate::local::process::own_command_as_member;

/// The child writes the snapshots into the node's home, because it may not enter the caller's directory.
const FILE_NAMES: [&str; 2] = ["extracted.db", "extracted-uncertain.db"];

pub(super) fn run(args: &Args, home: &NodeHome, user: User) -> anyhow::Result<ExitCode> {
    let mut files = Vec::new();
    for (target, name) in [&args.file].into_iter().chain(&args.with_uncertain).zip(FILE_NAMES) {
        let partial = create_partial_file(target)?;
        check_replaceable(target)?;
        files.push((home.dir().join(name), partial, target));
    }
    // An interrupted run may have left them.
    let remove = || FILE_NAMES.iter().for_each(|it| drop(fs::remove_file(home.dir().join(it))));
    remove();
    home.give_to(user)?;
    let mut command = own_command_as_member(user)?;
    command.args(["backup", "child", &std::process::id().to_string(), "--", "snapshot", "extract"]);
    command.arg(absolute(&args.data_dir)?).arg(&files[0].0);
    command.arg(format!("--bump-revision={}", args.bump_revision));
    if let Some(exec) = &args.exec {
        let is_path = exec.components().count() > 1;
        command.arg("--exec").arg(if is_path { absolute(exec)? } else { exec.clone() });
    }
    if let Some((second, ..)) = files.get(1) {
        command.arg("--with-uncertain").arg(second);
    }
    let format = args.output.and_then(|it| it.to_possible_value());
    command.args(args.salvage.then_some("--salvage"));
    command.args(format.map(|it| format!("--output={}", it.get_name())));
    // In this process's group, Ctrl-C reaches the child, which then deletes its copies.
    command.process_group(rustix::process::getpgrp().as_raw_nonzero().get());
    command.current_dir(home.dir()).env("TMPDIR", home.dir());
    let output = command.stderr(Stdio::inherit()).output().context("cannot start a child")?;
    let mut printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        let taken = files.into_iter().rev().try_for_each(|(source, mut partial, target)| {
            io::copy(&mut open_file_of(user, &source)?, partial.as_file_mut())?;
            printed = printed.replace(&*source.to_string_lossy(), &target.to_string_lossy());
            persist(partial, target).with_context(|| format!("cannot write {}", target.display()))
        });
        remove();
        taken?;
    }
    print!("{printed}");
    Ok(ExitCode::from(output.status.code().and_then(|it| it.try_into().ok()).unwrap_or(1)))
}

/// Refuses anything but a plain file of this user, who could have put a link or a pipe in its place.
fn open_file_of(user: User, path: &Path) -> anyhow::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::empty());
    let file = File::from(file.with_context(|| format!("cannot open {}", path.display()))?);
    let found = file.metadata()?;
    ensure!(found.is_file() && found.uid() == user.id, "{} was replaced", path.display());
    Ok(file)
}
