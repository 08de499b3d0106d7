//! Reads and writes small JSON files that carry the number of their format.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::Path;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Serialize};

use super::{sync_dir, write_json};
use crate::error::{HomeError, io_error};

const FORMAT_VERSION: u32 = 1;
/// How much of a file is read. `serde_json` limits its nesting to 128 levels.
const MAX_FILE_BYTES: u64 = 4 << 20;

#[derive(Serialize, Deserialize)]
struct Contents<T> {
    format: u32,
    record: T,
}

/// `None` if there is no file. A file in another format is an error.
pub(crate) fn read<T: DeserializeOwned>(dir: &Path, name: &str) -> Result<Option<T>, HomeError> {
    let path = dir.join(name);
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(io_error("read", &path))?,
    };

    parse(file).map(Some).map_err(|source| HomeError::Corrupt { path, source })
}

/// The file is durable when this returns.
pub(crate) fn write<T: Serialize>(dir: &Path, name: &str, record: &T) -> Result<(), HomeError> {
    write_json(dir, name, &Contents { format: FORMAT_VERSION, record })
}

/// The removal is durable when this returns.
pub(crate) fn remove(dir: &Path, name: &str) -> Result<(), HomeError> {
    let path = dir.join(name);
    fs::remove_file(&path).map_err(io_error("remove", &path))?;
    sync_dir(dir)
}

fn parse<T: DeserializeOwned>(file: File) -> serde_json::Result<T> {
    let reader = BufReader::new(file.take(MAX_FILE_BYTES));
    let Contents { format, record } = serde_json::from_reader(reader)?;
    if format != FORMAT_VERSION {
        let why = format!("it has format {format}; run the release that wrote it");
        return Err(Error::custom(why));
    }

    serde_json::from_value(record)
}
