//! The last commands that have changed a cluster, with who ran them. A home has them in `commands.json`.
//!
//! Commands write that file themselves, so they are recorded while no reconciler runs. It is apart from
//! `steps.json`, which routine steps fill.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};

use quorate_cluster::Timestamp;
use quorate_cluster::time::{format_time, parse_time};
use quorate_home::files::AtomicFile;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::status_files::{FORMAT, StatusFile, StoredStatus};
use super::{ClusterHome, ClusterHomeError, io_error};

/// The HTTP path under which an agent serves the commands of its host.
pub const COMMANDS_PATH: &str = "/commands/1";

const MAX_COMMANDS: usize = 50;
/// The limit of each text of an entry. A full log then takes less than half of the 256 KiB that Kubernetes allows
/// for annotations, whatever the characters are.
const MAX_TEXT_CHARS: usize = 200;
/// Far more than a full log takes.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// A command that has begun to change a cluster. It may have failed afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastCommand {
    /// When it was run, by the wall clock of that machine.
    #[serde(serialize_with = "write_time", deserialize_with = "read_time")]
    pub time: Timestamp,
    /// Who ran it, as the command has found out.
    #[serde(deserialize_with = "read_text")]
    pub user: String,
    /// The machine on which it was run. It is empty on Kubernetes.
    #[serde(default, skip_serializing_if = "String::is_empty", deserialize_with = "read_text")]
    pub host: String,
    /// Its name and what it was run on, such as `replace etcd2`. This never has keys, values or credentials.
    #[serde(deserialize_with = "read_text")]
    pub command: String,
}

impl PastCommand {
    /// Shortens the texts, and makes them safe for a terminal.
    pub fn new(time: Timestamp, user: &str, host: &str, command: &str) -> PastCommand {
        PastCommand { time, user: tame(user), host: tame(host), command: tame(command) }
    }

    fn name(&self) -> &str {
        self.command.split(' ').next().unwrap_or_default()
    }
}

/// The last commands, oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CommandLog(pub Vec<PastCommand>);

impl StoredStatus for CommandLog {
    const FILE_NAME: &'static str = "commands.json";
}

impl CommandLog {
    /// Adds a command. A full log loses the oldest entry of its most frequent command, so that a cron job does not
    /// push out a recovery.
    pub fn add(&mut self, command: PastCommand) {
        while self.0.len() >= MAX_COMMANDS {
            let count = |name: &str| self.0.iter().filter(|past| past.name() == name).count();
            // Among equals, `max_by_key` returns the last one.
            let oldest = (0..self.0.len()).rev().max_by_key(|index| count(self.0[*index].name()));
            self.0.remove(oldest.unwrap_or_default());
        }
        self.0.push(command);
    }
}

impl ClusterHome {
    /// The commands that were run on this machine.
    ///
    /// # Errors
    ///
    /// The file is too large, cannot be read, or a later version has written it.
    pub fn read_commands(&self) -> Result<CommandLog, ClusterHomeError> {
        let path = self.dir().join(CommandLog::FILE_NAME);
        if path.metadata().is_ok_and(|file| !file.is_file() || file.len() > MAX_FILE_BYTES) {
            let why = io::Error::other("it is no regular file of at most 1 MiB");
            return Err(io_error("read", &path)(why));
        }
        Ok(self.read_status()?.unwrap_or_default())
    }

    /// Adds a command durably. This waits for another process that does the same.
    ///
    /// # Errors
    ///
    /// The file cannot be read or written. One that cannot be read is left as it is.
    pub fn add_command(&self, command: PastCommand) -> Result<(), ClusterHomeError> {
        // The file is replaced, so a lock on it would not exclude the next writer.
        let dir = File::open(self.dir()).map_err(io_error("open", self.dir()))?;
        // Where a directory cannot be locked, as on NFS, one of two simultaneous entries may be lost.
        let _ = dir.lock();

        let mut log = self.read_commands()?;
        log.add(command);

        let path = self.dir().join(CommandLog::FILE_NAME);
        let write = || {
            let draft = AtomicFile::create(&path, 0o666)?;
            // After a command under sudo, the owner of the home still has to read the file, whatever root's umask is.
            let _ = fchown(draft.file(), Some(dir.metadata()?.uid()), None);

            let text = serde_json::to_string_pretty(&StatusFile { format: FORMAT, status: &log })?;
            draft.file().write_all(format!("{text}\n").as_bytes())?;
            draft.commit()
        };
        write().map_err(io_error("write", &path))
    }
}

/// Whoever can write an entry must not be able to move the cursor of its reader, or to begin a line.
fn tame(text: &str) -> String {
    let is_visible = |letter: char| letter.is_ascii_graphic() || letter.escape_debug().len() == 1;
    let mut letters = text.chars().map(|letter| if is_visible(letter) { letter } else { '?' });

    let mut tamed: String = letters.by_ref().take(MAX_TEXT_CHARS).collect();
    if letters.next().is_some() {
        tamed.pop();
        tamed.push('…');
    }
    tamed
}

fn read_text<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(tame(&String::deserialize(from)?))
}

fn read_time<'de, D: Deserializer<'de>>(from: D) -> Result<Timestamp, D::Error> {
    let time = parse_time(&String::deserialize(from)?);
    time.ok_or_else(|| serde::de::Error::custom("the time is not as in RFC 3339"))
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn write_time<S: Serializer>(time: &Timestamp, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(&format_time(*time))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(time: u64, text: &str) -> PastCommand {
        PastCommand::new(Timestamp(time), "alice", "db1", text)
    }

    #[test]
    fn a_cron_job_pushes_out_only_its_own_entries() {
        let mut log = CommandLog::default();
        log.add(command(0, "recover --from etcd1"));
        (1..50).for_each(|time| log.add(command(time, "maintain")));
        assert_eq!((log.0.len(), log.0[1].time), (50, Timestamp(1)));

        (50..200).for_each(|time| log.add(command(time, "maintain --compact")));
        assert_eq!(log.0[0].command, "recover --from etcd1");
        assert_eq!((log.0.len(), log.0[1].time), (50, Timestamp(151)));
    }

    #[test]
    fn simultaneous_commands_are_all_recorded() {
        let dir = tempfile::tempdir().unwrap();
        let home = &ClusterHome::new(dir.path());
        std::thread::scope(|scope| {
            for time in 0..8 {
                scope.spawn(move || home.add_command(command(time, "kill etcd1")).unwrap());
            }
        });
        assert_eq!(home.read_commands().unwrap().0.len(), 8);
    }

    #[test]
    fn format_1_opens_with_harmless_texts_and_a_file_that_does_not_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let home = ClusterHome::new(dir.path());
        let path = dir.path().join("commands.json");
        let stored = r#"{"format": 1, "status": [
            {"time": "1970-01-01T00:00:01.500Z", "user": "é\u001b[2J\nroot", "command": "down"}]}"#;

        std::fs::write(&path, stored).unwrap();
        let expected = PastCommand::new(Timestamp(1500), "é?[2J?root", "", "down");
        assert_eq!(home.read_commands().unwrap().0, [expected]);
        assert_eq!(tame(&"a".repeat(200)), "a".repeat(200));
        assert_eq!(tame(&"a".repeat(201)), "a".repeat(199) + "…");

        let too_large = stored.to_owned() + &" ".repeat(1 << 20);
        for unreadable in ["", &stored.replace(": 1,", ": 2,"), &too_large] {
            std::fs::write(&path, unreadable).unwrap();
            home.add_command(command(1, "down")).unwrap_err();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), unreadable);
        }
    }
}
