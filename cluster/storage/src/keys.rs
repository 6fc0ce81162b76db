//! The outer key layout of the state store. The application of a Raft group defines the rest of its keys.
//!
//! ```text
//! 'S' | shard u16 | generation u32 | …    a row; integers are big-endian
//! 'M' | shard u16                         shard metadata
//! ```

use actor_types::id::ShardId;

pub const SHARD: u8 = b'S';
const META: u8 = b'M';

/// Length of the key prefix that holds the shard and generation.
pub const GENERATION_PREFIX_LEN: usize = 7;

/// A half-open key range, as used by `StateView::scan` and `StateOp::DeleteRange`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub from: Vec<u8>,
    pub to: Vec<u8>,
}

impl KeyRange {
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.from <= *key && *key < *self.to
    }
}

/// Key of a shard's metadata record, which includes its current generation.
pub fn meta(shard: ShardId) -> Vec<u8> {
    let mut key = vec![META];
    key.extend_from_slice(&shard.0.to_be_bytes());
    key
}

/// Every generation of a shard, without its meta record.
pub fn all_generations(shard: ShardId) -> KeyRange {
    let prefix = [&[SHARD][..], &shard.0.to_be_bytes()].concat();
    prefixed(prefix)
}

/// All keys that start with `prefix`, which must contain a byte below 255.
pub fn prefixed(prefix: Vec<u8>) -> KeyRange {
    let mut to = prefix.clone();
    while to.last() == Some(&u8::MAX) {
        to.pop();
    }
    *to.last_mut().expect("every prefix begins with a letter") += 1;
    KeyRange { from: prefix, to }
}
