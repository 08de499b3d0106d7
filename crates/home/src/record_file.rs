//! Lets a type be stored as a small JSON file of a node, with the number of its format.

use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::HomeError;
use crate::files::versioned;
use crate::node_home::NodeHome;

/// A record that has such a file.
pub trait RecordFile: Serialize + DeserializeOwned {
    /// The name of the file in [`RecordFile::dir`].
    const FILE_NAME: &'static str;

    /// By default the data directory, because a container may lose the node's home at every
    /// restart. A name has to begin with a dot there, so that the file does not count as data.
    fn dir(home: &NodeHome) -> PathBuf {
        home.data_dir()
    }

    /// `None` if there is no file. A file in another format is an error.
    ///
    /// # Errors
    ///
    /// If the file cannot be read or parsed.
    fn read(home: &NodeHome) -> Result<Option<Self>, HomeError> {
        versioned::read(&Self::dir(home), Self::FILE_NAME)
    }

    /// The file is durable when this returns.
    ///
    /// # Errors
    ///
    /// If the file cannot be written durably.
    fn write(&self, home: &NodeHome) -> Result<(), HomeError> {
        versioned::write(&Self::dir(home), Self::FILE_NAME, self)
    }

    /// False also if the directory cannot be read, which the checks of a start then report.
    fn exists(home: &NodeHome) -> bool {
        Self::dir(home).join(Self::FILE_NAME).exists()
    }

    /// The removal is durable when this returns.
    ///
    /// # Errors
    ///
    /// If the file cannot be removed.
    fn remove(home: &NodeHome) -> Result<(), HomeError> {
        versioned::remove(&Self::dir(home), Self::FILE_NAME)
    }
}
