//! Digests of the parts of audit records that a redaction preserves.
//!
//! The hash of a redacted record cannot be recomputed, so a head that was saved before the redaction no longer covers
//! that record and its predecessors. These digests are saved with the heads and cover them instead. There is one per
//! block of records, because the oldest records expire.

use actors::audit::digest;
use cluster::audit::redaction::attestation_seq;
use node_api::audit::ChainItem;
use serde::{Deserialize, Serialize};

const BLOCK_RECORDS: u64 = 64;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BlockDigest {
    pub first: u64,
    pub last: u64,
    digest: String,
}

/// Computes the digests of one chain and compares them with saved ones.
#[derive(Default)]
pub struct BlockDigester {
    pub saved: Vec<BlockDigest>,
    pub current: Vec<BlockDigest>,
    /// The first block that differs.
    pub mismatch: Option<BlockDigest>,
}

impl BlockDigester {
    pub fn observe(&mut self, item: &ChainItem) {
        let open = self.current.pop_if(|block| !block.last.is_multiple_of(BLOCK_RECORDS));
        let (first, earlier) = open.map_or((item.seq, String::new()), |block| (block.first, block.digest));
        let who = if item.who.starts_with("device:") {
            "device:"
        } else {
            &item.who
        };
        // Only the records of devices can be redacted.
        let is_device = item.object.starts_with("device ") || attestation_seq(&item.object).is_some();
        let fields = serde_json::json!([
            [earlier, item.previous, item.hash],
            [
                item.seq,
                item.at_ms,
                item.node,
                item.count,
                item.since_ms,
                item.until_ms
            ],
            [item.kind, who, item.name, item.from, item.what, is_device],
        ]);
        let (last, digest) = (item.seq, digest(fields.to_string().as_bytes()));
        let saved = self
            .saved
            .binary_search_by_key(&(first, last), |block| (block.first, block.last));
        if let Some(saved) = saved
            .ok()
            .map(|index| &self.saved[index])
            .filter(|saved| saved.digest != digest)
        {
            self.mismatch.get_or_insert_with(|| saved.clone());
        }
        self.current.push(BlockDigest { first, last, digest });
    }
}
