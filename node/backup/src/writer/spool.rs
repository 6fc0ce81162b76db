//! Size-limited on-disk buffer for log objects and erasure records that are not yet uploaded.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use actors::id::ShardId;
use bytes::Bytes;

use super::object::{last_indexes, SealedLogObject};
use crate::format::log::parse_footer;
use crate::layout::LogObjectName;

const ERASURE_SUFFIX: &str = ".json";
const TEMP_SUFFIX: &str = ".new";
/// Maximum number of spooled erasures. Further ones are rejected.
const ERASURES_MAX: usize = 100_000;

pub struct Spool {
    dir: PathBuf,
    bytes_max: u64,
    /// Object sizes by name, oldest first.
    logs: BTreeMap<LogObjectName, u64>,
    /// File names.
    erasures: Vec<String>,
}

/// The last lost entry index per shard.
pub type LostLogEntries = BTreeMap<ShardId, u64>;

impl Spool {
    /// Opens the spool and loads the files of earlier runs.
    pub fn open(dir: &Path, bytes_max: u64) -> io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt as _;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut spool = Self {
            dir: dir.to_owned(),
            bytes_max,
            logs: BTreeMap::new(),
            erasures: Vec::new(),
        };
        for file in fs::read_dir(dir)? {
            let file = file?;
            let name = file.file_name().to_string_lossy().into_owned();
            if let Some(log) = LogObjectName::parse(&name) {
                spool.logs.insert(log, file.metadata()?.len());
            } else if name.ends_with(ERASURE_SUFFIX) {
                spool.erasures.push(name);
            } else if name.ends_with(TEMP_SUFFIX) {
                fs::remove_file(file.path())?;
            }
        }
        spool.erasures.sort();
        Ok(spool)
    }

    pub fn bytes(&self) -> u64 {
        self.logs.values().sum()
    }

    /// Stores an object, replacing any older version. Evicts the oldest objects if the spool is over its limit, and
    /// returns the lost entries. An object that will be superseded by a newer version does not count as lost.
    ///
    /// # Errors
    /// Fails if the disk is full or failed; the object is not stored.
    pub fn store(&mut self, object: &SealedLogObject) -> io::Result<LostLogEntries> {
        self.write(&object.name.file(), &object.parts, false)?;
        self.logs.insert(object.name, object.bytes());
        let mut lost = LostLogEntries::new();
        while self.bytes() > self.bytes_max {
            let Some((oldest, _)) = self.logs.first_key_value() else {
                break;
            };
            let oldest = *oldest;
            if oldest == object.name && !object.is_last {
                self.remove(&oldest)?;
                continue;
            }
            // The entries of an unreadable object are also lost but unknown; the next full backup covers them.
            let contents = self.read(&oldest).ok().and_then(|bytes| parse_footer(&bytes).ok());
            for (shard, last) in contents.iter().flat_map(last_indexes) {
                let known = lost.entry(shard).or_insert(0);
                *known = last.max(*known);
            }
            self.remove(&oldest)?;
        }
        Ok(lost)
    }

    pub fn has(&self, name: &LogObjectName) -> bool {
        self.logs.contains_key(name)
    }

    pub fn oldest(&self) -> Option<LogObjectName> {
        self.logs.first_key_value().map(|(name, _)| *name)
    }

    pub fn read(&self, name: &LogObjectName) -> io::Result<Bytes> {
        fs::read(self.dir.join(name.file())).map(Bytes::from)
    }

    pub fn remove(&mut self, name: &LogObjectName) -> io::Result<()> {
        self.logs.remove(name);
        ignore_not_found(fs::remove_file(self.dir.join(name.file())))
    }

    /// Durably stores an erasure record.
    pub fn store_erasure(&mut self, name: &str, document: Vec<u8>) -> io::Result<()> {
        if self.erasures.len() >= ERASURES_MAX {
            return Err(io::Error::other(
                "too many erasures are waiting for upload to the backup store",
            ));
        }
        self.write(name, &[document.into()], true)?;
        if !self.erasures.iter().any(|known| known == name) {
            self.erasures.push(name.to_owned());
        }
        Ok(())
    }

    /// The name and content of the next erasure record.
    pub fn erasure(&self) -> Option<(String, io::Result<Bytes>)> {
        let name = self.erasures.first()?;
        Some((name.clone(), fs::read(self.dir.join(name)).map(Bytes::from)))
    }

    pub fn remove_erasure(&mut self, name: &str) -> io::Result<()> {
        self.erasures.retain(|known| known != name);
        ignore_not_found(fs::remove_file(self.dir.join(name)))
    }

    fn write(&self, name: &str, parts: &[Bytes], durable: bool) -> io::Result<()> {
        use std::os::unix::fs::OpenOptionsExt as _;
        let (new, target) = (self.dir.join(format!("{name}{TEMP_SUFFIX}")), self.dir.join(name));
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&new)?;
        let written = parts.iter().try_for_each(|part| file.write_all(part));
        let written = written.and_then(|()| if durable { file.sync_all() } else { Ok(()) });
        if let Err(error) = written.and_then(|()| fs::rename(&new, &target)) {
            // Free the space used by the partial file.
            let _ = fs::remove_file(&new);
            return Err(error);
        }
        if durable {
            File::open(&self.dir)?.sync_all()
        } else {
            Ok(())
        }
    }
}

fn ignore_not_found(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
