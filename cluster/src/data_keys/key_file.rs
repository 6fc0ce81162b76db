//! The file with a node's data keys, each wrapped by a root key. All of the node's data depends on it, so it contains
//! the same checksummed record twice, in separate pages.

use std::path::Path;
use std::{fs, io};

use actors::device::SecretKey;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use crate::storage::encryption::DataKeyId;
use crate::storage::{file, sealed};

pub const FILE: &str = "keys";
const PAGE_BYTES: usize = 4096;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DataKeyFile {
    /// The oldest first.
    pub keys: Vec<StoredDataKey>,
    /// Whether the last key encrypts new data.
    pub is_enabled: bool,
    /// Whether the stores contain no unencrypted value.
    pub is_complete: bool,
    /// When the root key that wraps the keys was first used for that.
    pub root_since: Timestamp,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StoredDataKey {
    pub id: DataKeyId,
    pub created: Timestamp,
    pub key: SecretKey,
}

impl DataKeyFile {
    /// # Errors
    /// `NotFound`, a disk error, or `InvalidData` if both copies are corrupt.
    pub fn read(dir: &Path) -> io::Result<Self> {
        let stored = fs::File::open(dir.join(FILE))?;
        let bytes = file::read_intact_pages(&stored, 0..stored.metadata()?.len() as usize);
        let (first, second) = bytes.split_at(bytes.len() / 2);
        let body = sealed::open_raw(first).or_else(|_| sealed::open_raw(second))?;
        let decoded = codec::decode_prefix(body).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(decoded.0)
    }

    pub fn write(&self, dir: &Path) -> io::Result<()> {
        let mut body = codec::encode(self);
        body.resize(
            (body.len() + sealed::OVERHEAD).next_multiple_of(PAGE_BYTES) - sealed::OVERHEAD,
            0,
        );
        file::replace_raw(&dir.join(FILE), &sealed::seal_raw(&body).repeat(2))
    }
}
