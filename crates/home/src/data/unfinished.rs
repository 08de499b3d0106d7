//! The mark of unfinished work, which all procedures share that put new data in place.
//!
//! Each of them renames several files, and may be killed between any two. So it writes a *draft* that no
//! member reads, sets its *mark*, renames, and removes the mark last. Whoever finds a mark knows that the
//! files beside it may be a mixture of old and new data.
//!
//! ```text
//! work              draft                     mark                        after an interruption
//! SnapshotRestore   in place                  DATA/.restore/              a person deletes the remains
//! Conversion        in place                  .quorate-conversion.json    the next start completes it
//! ForcedCluster     DATA/.quorate/recovered   .quorate-forced.json        the next start completes it
//! Import            DATA/.quorate-import      .quorate-import.json        the next start completes or drops it
//! Recovery          DATA/.quorate/recovered   member.json in the draft    the agent completes or drops it
//! FoundingRestore   DATA.restored             the draft itself            the founding node starts over
//! ```
//!
//! These names and the contents of the marks never change, because a release has to complete the work that
//! an earlier one has begun.

use std::path::{Path, PathBuf};

use quorate_cluster::ClusterId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::layout::engine_dir;
use super::{INNER_HOME_DIR, STAMP_COPY_FILE};
use crate::error::HomeError;
use crate::files::{delete_dir, read_json, versioned, write_json};
use crate::stamp::STAMP_FILE;

const RESTORE_DIR: &str = ".restore";

/// A procedure that puts new data into a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// `quorate snapshot restore` fills an empty directory. Its mark has no content.
    SnapshotRestore,
    /// The data gets another layout.
    Conversion,
    /// `--force-new-cluster` replaces the data with a copy that has only one member.
    ForcedCluster,
    /// The data of an etcd becomes that of the embedded engine.
    Import,
    /// The data is replaced with that of a recovered cluster.
    Recovery,
    /// The founder of a cluster gets the content of a snapshot. Its mark has no content.
    FoundingRestore,
}

/// The content of the mark of [`Work::ForcedCluster`]. This mark outlasts its work, so that the
/// flag takes effect only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ForcedSwitch {
    /// The copy for this cluster is complete, and has to replace the old data.
    SwitchingTo(ClusterId),
    /// The flag has been set ever since the node became a member of this cluster.
    AppliedTo(ClusterId),
}

impl Work {
    /// All kinds of work, in the order in which a start deals with their remains.
    pub const ALL: [Work; 6] = [
        Work::SnapshotRestore,
        Work::Conversion,
        Work::ForcedCluster,
        Work::Import,
        Work::Recovery,
        Work::FoundingRestore,
    ];

    /// The directory in which the new data is written.
    pub fn draft_dir(self, data: &Path) -> PathBuf {
        match self {
            Work::SnapshotRestore | Work::Conversion => data.to_owned(),
            // The data directory may be the root of a volume, and files are only renamed within one.
            Work::ForcedCluster | Work::Recovery => data.join(INNER_HOME_DIR).join("recovered"),
            Work::Import => data.join(".quorate-import"),
            // The data directory of a reconciler's node is no mount point, so one rename replaces it.
            Work::FoundingRestore => data.with_extension("restored"),
        }
    }

    /// Deletes the draft, if there is one. Work that is done in place has none.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn delete_draft(self, data: &Path) -> Result<(), HomeError> {
        let draft = self.draft_dir(data);
        if draft == data { Ok(()) } else { delete_dir(&draft) }
    }

    /// The path of the mark. One without content is a directory, and is set by creating that.
    pub fn mark_path(self, data: &Path) -> PathBuf {
        match self {
            Work::SnapshotRestore => data.join(RESTORE_DIR),
            Work::Conversion => data.join(".quorate-conversion.json"),
            Work::ForcedCluster => data.join(".quorate-forced.json"),
            Work::Import => data.join(".quorate-import.json"),
            Work::Recovery => self.draft_dir(data).join(STAMP_FILE),
            Work::FoundingRestore => self.draft_dir(data),
        }
    }

    /// Sets the mark, with what is needed to complete the work. It is durable when this returns.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn set_mark<T: Serialize>(self, data: &Path, content: &T) -> Result<(), HomeError> {
        let path = self.mark_path(data);
        let file = MarkFile::at(&path);
        match self {
            // This mark is a stamp, which has the number of its format itself.
            Work::Recovery => write_json(file.dir, file.name, content),
            _ => versioned::write(file.dir, file.name, content),
        }
    }

    /// The content of the mark; `None` if it is not set.
    ///
    /// # Errors
    ///
    /// The mark cannot be read, or has the format of a later release.
    pub fn read_mark<T: DeserializeOwned>(self, data: &Path) -> Result<Option<T>, HomeError> {
        let path = self.mark_path(data);
        let file = MarkFile::at(&path);
        match self {
            Work::Recovery => read_json(&path),
            _ => versioned::read(file.dir, file.name),
        }
    }

    /// Removes the mark, if it is set. The removal of one with content is durable when this returns.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn remove_mark(self, data: &Path) -> Result<(), HomeError> {
        let path = self.mark_path(data);
        if !path.exists() {
            return Ok(());
        }
        if path.is_dir() {
            return delete_dir(&path);
        }

        let file = MarkFile::at(&path);
        versioned::remove(file.dir, file.name)
    }

    /// Whether this work runs, or was interrupted. False also if the directory cannot be read, which
    /// the checks of a start then report.
    pub fn is_unfinished(self, data: &Path) -> bool {
        if !self.mark_path(data).exists() {
            return false;
        }

        match self {
            // The copy of the stamp is written last, so with it only the mark is left to remove.
            Work::SnapshotRestore => !engine_dir(data).join(STAMP_COPY_FILE).exists(),
            Work::ForcedCluster => {
                !matches!(self.read_mark(data), Ok(Some(ForcedSwitch::AppliedTo(_))))
            }
            Work::Conversion | Work::Import | Work::Recovery | Work::FoundingRestore => true,
        }
    }

    /// Refuses data that this work has left in a state in which nobody may read it.
    ///
    /// # Errors
    ///
    /// What was found and what to do, in words.
    pub fn check_data_usable(self, data: &Path) -> Result<(), String> {
        if !self.is_unfinished(data) {
            return Ok(());
        }

        match self {
            Work::SnapshotRestore => Err(format!(
                "{} holds a part of a snapshot, because `quorate snapshot restore` has not finished (if it was \
                 killed, delete all in the directory, also {RESTORE_DIR}, and repeat it)",
                data.display()
            )),
            Work::Conversion => {
                Err("a conversion of its layout is not complete; repeat `quorate convert`, \
                                     or start the member"
                    .to_owned())
            }
            Work::Import => Err("an import of etcd's data is not complete; start the node, which \
                                 completes it"
                .to_owned()),
            // These leave the old data whole, or move the stamps so that no mixture counts as a member's.
            Work::ForcedCluster | Work::Recovery | Work::FoundingRestore => Ok(()),
        }
    }
}

/// The path of a mark, in the two parts that the writers of files take.
struct MarkFile<'a> {
    dir: &'a Path,
    name: &'a str,
}

impl<'a> MarkFile<'a> {
    fn at(path: &'a Path) -> MarkFile<'a> {
        let name = path.file_name().and_then(|name| name.to_str());
        MarkFile { dir: path.parent().unwrap_or(path), name: name.unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{Value, json};

    use super::*;

    fn unfinished_work(data: &Path) -> Vec<Work> {
        Work::ALL.into_iter().filter(|work| work.is_unfinished(data)).collect()
    }

    #[test]
    fn the_marks_that_former_releases_have_left_are_found_read_and_removed() {
        let versioned = r#"{"format": 1, "record": {"a": 1}}"#;
        let plain = r#"{"a": 1}"#;

        for (work, path, text) in [
            (Work::SnapshotRestore, "data/.restore/lock", ""),
            (Work::Conversion, "data/.quorate-conversion.json", versioned),
            (Work::ForcedCluster, "data/.quorate-forced.json", versioned),
            (Work::Import, "data/.quorate-import.json", versioned),
            (Work::Recovery, "data/.quorate/recovered/member.json", plain),
            (Work::FoundingRestore, "data.restored/log/0.log", ""),
        ] {
            let home = tempfile::tempdir().unwrap();
            let data = home.path().join("data");
            let file = home.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, text).unwrap();
            assert_eq!(unfinished_work(&data), [work]);

            if !text.is_empty() {
                let content = json!({"a": 1});
                assert_eq!(work.read_mark(&data).unwrap(), Some(content.clone()));

                work.set_mark(&data, &content).unwrap();
                let written: Value = read_json(&file).unwrap().unwrap();
                assert_eq!(written, serde_json::from_str::<Value>(text).unwrap(), "{work:?}");
            }

            work.remove_mark(&data).unwrap();
            assert_eq!(unfinished_work(&data), []);
        }
    }

    #[test]
    fn a_mark_that_outlasts_its_work_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        fs::create_dir(data.join(RESTORE_DIR)).unwrap();
        Work::ForcedCluster.set_mark(data, &ForcedSwitch::SwitchingTo(ClusterId(1))).unwrap();
        assert_eq!(unfinished_work(data), [Work::SnapshotRestore, Work::ForcedCluster]);

        fs::write(data.join(STAMP_COPY_FILE), "").unwrap();
        Work::ForcedCluster.set_mark(data, &ForcedSwitch::AppliedTo(ClusterId(1))).unwrap();
        assert_eq!(unfinished_work(data), []);
    }

    #[test]
    fn work_that_is_done_in_place_has_no_draft_to_delete() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("data/log");
        fs::create_dir_all(&log).unwrap();

        for work in Work::ALL {
            work.delete_draft(&dir.path().join("data")).unwrap();
        }
        assert!(log.exists());
    }
}
