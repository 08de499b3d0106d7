//! The catalog in a simulation, where it replaces sled. Each commit writes all of it to a file on
//! the simulated disk, where a power loss affects it like any other file.

#![allow(
    clippy::unnecessary_wraps,
    clippy::unused_self,
    reason = "the same signatures as in `sled`"
)]

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use quorate_io::proto::mvccpb::KeyValue;

use super::MetadataChanges;
use super::durable_files::{create_dir_all, read_if_exists, replace_file};
use crate::mvcc::{RecordRef, StoreError};
use crate::platform::locks::Mutex;

const CONTENT_FILE: &str = "catalog";

#[derive(Message)]
struct Content {
    #[prost(uint64, tag = "1")]
    applied: u64,
    #[prost(message, repeated, tag = "2")]
    metadata: Vec<KeyValue>,
}

#[derive(Debug)]
pub(super) struct Catalog {
    dir: PathBuf,
    content: Mutex<Content>,
}

impl Catalog {
    pub(super) fn create(dir: &Path) -> Result<Catalog, StoreError> {
        create_dir_all(dir)?;
        replace_file(dir, CONTENT_FILE, &[])?;
        Catalog::open(dir)
    }

    pub(super) fn open(dir: &Path) -> Result<Catalog, StoreError> {
        let content =
            read_if_exists(&dir.join(CONTENT_FILE))?.and_then(|it| Content::decode(&it[..]).ok());
        let content = content
            .ok_or_else(|| StoreError::Damaged(format!("the catalog in {}", dir.display())))?;
        Ok(Catalog { dir: dir.to_owned(), content: Mutex::new(content) })
    }

    pub(super) fn is_created(dir: &Path) -> Result<bool, StoreError> {
        Ok(read_if_exists(&dir.join(CONTENT_FILE))?.is_some())
    }

    pub(super) fn has_former_format(&self) -> bool {
        false
    }

    pub(super) fn applied_index(&self) -> u64 {
        self.content.lock().applied
    }

    pub(super) fn check_entries(
        &self,
        _: impl FnMut(RecordRef<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        Ok(())
    }

    pub(super) fn all_metadata(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        let all = self.content.lock().metadata.clone().into_iter();
        Ok(all.filter(|it| it.key.starts_with(prefix)).map(|it| (it.key, it.value)).collect())
    }

    pub(super) fn commit(&self, applied: u64, changes: MetadataChanges) -> Result<(), StoreError> {
        let mut content = self.content.lock();
        content.applied = applied;
        content.metadata.retain(|it| !changes.contains_key(&it.key));
        for (key, value) in changes {
            content.metadata.extend(value.map(|value| KeyValue {
                key,
                value,
                ..KeyValue::default()
            }));
        }
        replace_file(&self.dir, CONTENT_FILE, &content.encode_to_vec())
    }

    pub(super) fn was_deleted(&self) -> bool {
        false
    }

    pub(super) fn disk_size(&self) -> u64 {
        self.content.lock().encoded_len() as u64
    }
}
