//! Computes digests of a replica's rows in the background. Replicas with the same state have the same digest.

use std::io;

use super::application::CanonicalScan;
use super::shared::GroupShared;
use crate::raft::key_space::KeySpace;
use crate::storage::{keys, StateView};

/// Number of digests retained per group.
const DIGESTS_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DigestStatus {
    Pending,
    Done(String),
    Failed(String),
}

impl GroupShared {
    pub fn digest_at(&self, index: u64) -> Option<DigestStatus> {
        self.digests.lock().expect("lock is not poisoned").get(&index).cloned()
    }

    /// Hashes all rows in the background and stores the result under `index`.
    pub(super) fn start_digest(&self, index: u64, generation: u32, scan: CanonicalScan) {
        let digests = self.digests.clone();
        {
            let mut known = digests.lock().expect("lock is not poisoned");
            known.insert(index, DigestStatus::Pending);
            while known.len() > DIGESTS_MAX {
                known.pop_first();
            }
        }
        let view = self.store.view();
        let space = KeySpace {
            shard: self.shard,
            generation,
        };
        let failed = self.digests.clone();
        let is_queued = self.hashing.run(move || {
            let result = hash_rows(&*view, space, scan);
            let digest = result.map_or_else(|e| DigestStatus::Failed(e.to_string()), DigestStatus::Done);
            if let Some(slot) = digests.lock().expect("lock is not poisoned").get_mut(&index) {
                *slot = digest;
            }
        });
        if !is_queued {
            let busy = DigestStatus::Failed("too many digests are being computed; retry later".into());
            failed.lock().expect("lock is not poisoned").insert(index, busy);
        }
    }
}

/// xxh3-128 over every row's key (without shard and generation) and value, in key order.
pub fn hash_rows(view: &dyn StateView, space: KeySpace, scan: CanonicalScan) -> io::Result<String> {
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    let prefix = keys::GENERATION_PREFIX_LEN;
    scan(view, space, &mut |key, value| {
        let key = &key[prefix..];
        hasher.update(&(key.len() as u64).to_le_bytes());
        hasher.update(key);
        hasher.update(&(value.len() as u64).to_le_bytes());
        hasher.update(value);
    })?;
    Ok(format!("{:032x}", hasher.digest128()))
}
