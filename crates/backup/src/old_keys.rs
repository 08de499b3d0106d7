//! Some keys as they were at a revision. Only their names are in memory, and their values in a file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::unix::fs::FileExt;

use prost::Message;
use quorate_io::proto::mvccpb::KeyValue;

use super::{Reader, Reserve, Resolved, Result, SparingWriter};

/// The result of [`Reader::read_keys`].
#[derive(Debug)]
pub struct OldKeys {
    file: File,
    places: BTreeMap<Box<[u8]>, ValueLocation>,
}

#[derive(Debug)]
struct ValueLocation {
    offset: u64,
    length: usize,
    create_revision: i64,
}

impl Reader<'_> {
    /// The keys that exist at the resolved revision, and are selected with the value that they
    /// have then.
    ///
    /// # Errors
    ///
    /// If the backups cannot be read, or the scratch file cannot be written.
    pub fn read_keys(
        &self,
        resolved: &Resolved,
        is_selected: impl Fn(&KeyValue) -> bool,
    ) -> Result<OldKeys> {
        let file = self.archive.scratch.file()?;
        let mut writer = SparingWriter::new(&file, Reserve::Whole);
        let mut offset = 0;
        let mut places = BTreeMap::<Box<[u8]>, ValueLocation>::new();
        self.read_records(resolved, |record| {
            let kv = &record.kv;
            if record.tombstone || !is_selected(kv) {
                places.remove(&kv.key[..]);
                return Ok(());
            }
            let bytes = kv.encode_to_vec();
            writer.write_all(&bytes)?;
            let place =
                ValueLocation { offset, length: bytes.len(), create_revision: kv.create_revision };
            places.insert(kv.key[..].into(), place);
            offset += bytes.len() as u64;
            Ok(())
        })?;
        Ok(OldKeys { file, places })
    }
}

impl OldKeys {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Whether no key was selected.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// The keys that begin with `prefix`, sorted by name.
    pub fn with_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = Result<KeyValue>> {
        let selected = self.places.iter().filter(move |(key, _)| key.starts_with(prefix));
        selected.map(|(_, place)| self.read(place))
    }

    /// The keys in the order in which they were created. A client that watches them while they are
    /// written back then sees no key before one that it depends on, such as its owner.
    pub fn in_order_of_creation(&self) -> impl Iterator<Item = Result<KeyValue>> {
        let mut places: Vec<_> = self.places.values().collect();
        places.sort_by_key(|it| it.create_revision);
        places.into_iter().map(|it| self.read(it))
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<KeyValue>> {
        self.places.get(key).map(|it| self.read(it)).transpose()
    }

    fn read(&self, place: &ValueLocation) -> Result<KeyValue> {
        let mut bytes = vec![0; place.length];
        self.file.read_exact_at(&mut bytes, place.offset)?;
        Ok(KeyValue::decode(&bytes[..]).map_err(io::Error::from)?)
    }
}
