//! Encryption at rest of log entries and table files (`docs/internals/adr/0099`). Everything above the stores sees
//! plaintext, so encrypted and unencrypted replicas coexist.
//!
//! Converts values to and from their stored form: [checksummed](sealed), or encrypted with AES-256-GCM.
//!
//! ```text
//! format u8 | key id 4 | counter u48 LE | ciphertext | tag 16
//! ```
//!
//! The nonce is the header. A key encrypts only in the process that generated it, so its counter never repeats. The
//! location of the value is the associated data.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::{fmt, io};

use ring::aead::{Aad, LessSafeKey, Nonce, UnboundKey, AES_256_GCM, MAX_TAG_LEN, NONCE_LEN};
use serde::{Deserialize, Serialize};

use crate::sealed;

const ENCRYPTED: u8 = 0xe0;
const COUNTER_BYTES: usize = 6;
const HEADER_BYTES: usize = 5 + COUNTER_BYTES;
/// The most that a stored value is longer than its plaintext.
pub const OVERHEAD_MAX: usize = HEADER_BYTES + MAX_TAG_LEN;

/// Three random bytes and their checksum, which distinguishes a missing key from a corrupt header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataKeyId([u8; 4]);

impl DataKeyId {
    pub fn new([a, b, c]: [u8; 3]) -> Self {
        Self([a, b, c, a ^ b ^ c ^ 0x5a])
    }
}

impl fmt::Display for DataKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from_be_bytes(self.0))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the data is encrypted with data key {0}, which is not in the file `keys`")]
struct UnknownDataKey(DataKeyId);

/// Whether a read failed for lack of a data key. The data is then intact.
pub fn is_missing_key(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<UnknownDataKey>())
}

/// The data keys of one data directory. The default has none, and stores plaintext.
#[derive(Clone, Default)]
pub struct ValueCipher(Arc<RwLock<CipherKeys>>);

#[derive(Default)]
struct CipherKeys {
    all: BTreeMap<DataKeyId, LessSafeKey>,
    active: Option<DataKeyId>,
    counter: AtomicU64,
}

impl ValueCipher {
    pub fn insert(&self, id: DataKeyId, key: &[u8; 32]) {
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has 32 bytes"));
        self.0
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .all
            .insert(id, key);
    }

    /// The key must be new, inserted and durable.
    pub fn activate(&self, id: DataKeyId) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).active = Some(id);
    }

    pub fn contains(&self, id: DataKeyId) -> bool {
        self.keys().all.contains_key(&id)
    }

    /// Appends the stored form of `value` to `out`.
    pub fn encode(&self, out: &mut Vec<u8>, location: &[u8], value: &[u8]) {
        self.keys().encode(out, location, value);
    }

    /// Once true, it stays true.
    pub fn is_encrypting(&self) -> bool {
        self.keys().active.is_some()
    }

    /// # Errors
    /// `InvalidData` if the value is corrupt or belongs to another location; otherwise see [`is_missing_key`].
    pub fn decode<'a>(&self, location: &[u8], stored: &'a [u8]) -> io::Result<Cow<'a, [u8]>> {
        let Some((id, header, ciphertext)) = split(stored) else {
            return sealed::open_raw(stored).map(Cow::Borrowed);
        };
        let corrupt = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
        let keys = self.keys();
        let key = keys.all.get(&id).ok_or_else(|| io::Error::other(UnknownDataKey(id)))?;
        let mut value = ciphertext.to_vec();
        let opened = key.open_in_place(nonce(header), Aad::from(location), &mut value);
        let len = opened.map_err(|_| corrupt("authentication tag does not match"))?.len();
        value.truncate(len);
        Ok(Cow::Owned(value))
    }

    /// Whether the value is stored as a new one would be: with the active key, or unencrypted if there is none.
    pub fn is_current(&self, stored: &[u8]) -> bool {
        split(stored).map(|(id, ..)| id) == self.keys().active
    }

    fn keys(&self) -> RwLockReadGuard<'_, CipherKeys> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CipherKeys {
    fn encode(&self, out: &mut Vec<u8>, location: &[u8], value: &[u8]) {
        let Some(id) = self.active else {
            return sealed::seal_into(out, value);
        };
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        assert!(
            counter < 1 << (8 * COUNTER_BYTES),
            "the nonce counter is exhausted; restart the node"
        );
        let mut header = [ENCRYPTED; HEADER_BYTES];
        header[1..5].copy_from_slice(&id.0);
        header[5..].copy_from_slice(&counter.to_le_bytes()[..COUNTER_BYTES]);
        out.reserve(OVERHEAD_MAX + value.len());
        out.extend_from_slice(&header);
        let start = out.len();
        out.extend_from_slice(value);
        let tag = self.all[&id].seal_in_place_separate_tag(nonce(&header), Aad::from(location), &mut out[start..]);
        out.extend_from_slice(tag.expect("a value is shorter than 64 GiB").as_ref());
    }
}

/// `None` unless the value starts with a valid header.
fn split(stored: &[u8]) -> Option<(DataKeyId, &[u8; HEADER_BYTES], &[u8])> {
    let (header @ &[ENCRYPTED, a, b, c, check, ..], rest) = stored.split_first_chunk::<HEADER_BYTES>()? else {
        return None;
    };
    let id = DataKeyId::new([a, b, c]);
    (id.0[3] == check).then_some((id, header, rest))
}

fn nonce(header: &[u8; HEADER_BYTES]) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..HEADER_BYTES].copy_from_slice(header);
    Nonce::assume_unique_for_key(nonce)
}
