//! The life cycle of a node's data keys: loading, rotation and retirement.

mod key_file;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use actors::device::{KeyOwner, KeyProtection, RootId, SecretKey};
use actors::time::Timestamp;
use ring::rand::{generate, SystemRandom};
use serde::{Deserialize, Serialize};

pub use crate::api::DataKeyError;
use crate::storage::encryption::{DataKeyId, ValueCipher};
use crate::storage::identity::DirIdentity;
pub use key_file::FILE;
use key_file::{DataKeyFile, StoredDataKey};

/// Whether a node encrypts what it writes. It reads encrypted and unencrypted data in every mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EncryptionMode {
    On,
    Off,
    /// As in the previous run; off in a new data directory.
    #[default]
    Unchanged,
    /// As in the previous run; on in a new data directory.
    OnIfNew,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataKeyStatus {
    /// Whether new data is encrypted.
    pub is_enabled: bool,
    /// Whether all data is encrypted.
    pub is_complete: bool,
    pub keys: u32,
    /// When the newest data key was created.
    pub rotated_at: Option<Timestamp>,
    /// The root key that wraps the data keys, and since when.
    pub root: Option<(RootId, Timestamp)>,
}

/// The caller must not run two of the modifying methods concurrently.
#[derive(Default)]
pub struct DataKeyStore {
    pub cipher: ValueCipher,
    dir: PathBuf,
    roots: KeyProtection,
    file: Mutex<DataKeyFile>,
}

impl DataKeyStore {
    /// Unwraps the directory's keys for reading. Writes nothing.
    pub fn load(dir: &Path, roots: KeyProtection, must_exist: bool) -> Result<Self, DataKeyError> {
        let file = match DataKeyFile::read(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !must_exist => DataKeyFile::default(),
            read => read.map_err(|source| DataKeyError::KeyFile {
                file: dir.join(FILE),
                source,
            })?,
        };
        let cipher = ValueCipher::default();
        for stored in &file.keys {
            let key = roots.to_plaintext(&stored.key, &KeyOwner::DataKey).ok();
            let key = key
                .and_then(|key| key.0.try_into().ok())
                .ok_or_else(|| DataKeyError::RootKey {
                    dir: dir.to_owned(),
                    root: root_of(stored).map(|root| root.to_string()).unwrap_or_default(),
                })?;
            cipher.insert(stored.id, &key);
        }
        Ok(Self {
            cipher,
            dir: dir.to_owned(),
            roots,
            file: Mutex::new(file),
        })
    }

    /// A key for a store that is being restored. It exists only in memory until [`Self::copy_to`].
    pub fn for_restore(roots: KeyProtection, now: Timestamp) -> io::Result<Self> {
        let store = Self {
            roots,
            ..Self::default()
        };
        let key = store.generate(now)?;
        store.cipher.activate(key.id);
        let file = DataKeyFile {
            keys: vec![key],
            is_enabled: true,
            is_complete: true,
            root_since: now,
        };
        Ok(Self {
            file: Mutex::new(file),
            ..store
        })
    }

    /// Writes the keys, if there are any, to a new data directory.
    pub fn copy_to(&self, dir: &Path) -> io::Result<()> {
        let file = self.file();
        if file.keys.is_empty() {
            return Ok(());
        }
        write(&file, dir)
    }

    /// Applies the mode and wraps the keys with the current root key. Call it before the first write to a store.
    pub fn start(&self, mode: EncryptionMode, is_new: bool, now: Timestamp) -> io::Result<()> {
        let mut file = self.file();
        let was_enabled = file.is_enabled;
        file.is_enabled = match mode {
            EncryptionMode::On => true,
            EncryptionMode::Off => false,
            EncryptionMode::Unchanged => was_enabled,
            EncryptionMode::OnIfNew => was_enabled || is_new,
        };
        if !file.is_enabled && file.keys.is_empty() {
            return Ok(());
        }
        file.is_complete = file.is_enabled && (file.is_complete || is_new);
        if file.keys.last().and_then(root_of) != self.roots.root() {
            file.root_since = now;
        }
        for stored in &mut file.keys {
            stored.key = self.wrap(&stored.key)?;
        }
        self.save_with_new_key(file, now)
    }

    /// Encrypts new data with a new key, if encryption is on.
    ///
    /// # Errors
    /// Fails on a disk error. The previous key then stays in use.
    pub fn rotate(&self, now: Timestamp) -> io::Result<()> {
        self.save_with_new_key(self.file(), now)
    }

    /// Deletes all keys except the active one. Every value must have been rewritten since the last rotation. The keys
    /// stay in memory, for reads that are in progress.
    pub fn retire_old_keys(&self) -> io::Result<()> {
        let mut file = self.file();
        file.keys = Vec::from_iter(file.keys.pop().filter(|_| file.is_enabled));
        file.is_complete = file.is_enabled;
        self.save(file)
    }

    pub fn status(&self) -> DataKeyStatus {
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        DataKeyStatus {
            is_enabled: file.is_enabled,
            is_complete: file.is_complete,
            keys: u32::try_from(file.keys.len()).unwrap_or(u32::MAX),
            rotated_at: file.keys.last().map(|key| key.created),
            root: file.keys.last().and_then(root_of).map(|root| (root, file.root_since)),
        }
    }

    fn save_with_new_key(&self, mut file: DataKeyFile, now: Timestamp) -> io::Result<()> {
        let new = file.is_enabled.then(|| self.generate(now)).transpose()?;
        file.keys.extend(new.clone());
        self.save(file)?;
        if let Some(new) = new {
            self.cipher.activate(new.id);
        }
        Ok(())
    }

    fn generate(&self, created: Timestamp) -> io::Result<StoredDataKey> {
        let failed = |_| io::Error::other("failed to get random bytes from the operating system");
        loop {
            let [a, b, c, _]: [u8; 4] = generate(&SystemRandom::new()).map_err(failed)?.expose();
            let id = DataKeyId::new([a, b, c]);
            if !self.cipher.contains(id) {
                let key: [u8; 32] = generate(&SystemRandom::new()).map_err(failed)?.expose();
                self.cipher.insert(id, &key);
                return Ok(StoredDataKey {
                    id,
                    created,
                    key: self.wrap(&SecretKey(key.to_vec()))?,
                });
            }
        }
    }

    fn wrap(&self, key: &SecretKey) -> io::Result<SecretKey> {
        if self.roots.root().is_none() {
            return Err(io::Error::other("encryption requires a root key"));
        }
        self.roots
            .for_storage(key, &KeyOwner::DataKey)
            .map_err(io::Error::other)
    }

    fn save(&self, file: DataKeyFile) -> io::Result<()> {
        write(&file, &self.dir)?;
        *self.file.lock().unwrap_or_else(PoisonError::into_inner) = file;
        Ok(())
    }

    fn file(&self) -> DataKeyFile {
        self.file.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn write(file: &DataKeyFile, dir: &Path) -> io::Result<()> {
    file.write(dir)?;
    DirIdentity::mark_encrypted(dir, !file.keys.is_empty()).map_err(io::Error::other)
}

fn root_of(stored: &StoredDataKey) -> Option<RootId> {
    stored.key.wrapped().map(|wrapped| wrapped.root)
}
