//! Presents a tenant's rows in a form that is equal on all replicas.
//!
//! The messages of a device and the records of a feed form a *sequence*, which each replica divides into rows as it
//! likes. Here each is an *item* of its own, with the name of a row that would end with it. Any other row is one item.

use std::io;

use actors::feed;
use actors::id::{DeviceKey, TenantId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::keys::{self, KeySpace, GENERATION_PREFIX_LEN};
use crate::shard::replication::rows::{copied_ranges, full_key};
use crate::shard::replication::split::ShardSplit;
use crate::shard::{packs, rows};
use crate::state_kinds::RowKind;
use crate::storage::StateView;

/// Receives the name and the value of an item, and returns whether to continue.
pub type ItemVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

pub struct TenantItems<'a> {
    pub view: &'a dyn StateView,
    pub space: KeySpace,
    pub tenant: TenantId,
    /// Selects the items for a shard of a larger cluster.
    pub split: Option<ShardSplit>,
}

impl TenantItems<'_> {
    /// Visits the items from the name `from` on, in order.
    pub(super) fn walk(&self, from: &[u8], visit: &mut ItemVisitor<'_>) -> io::Result<()> {
        let from = full_key(self.space, from);
        let mut retained_from = None;
        let mut result = Ok(true);
        for range in copied_ranges(self.space, self.tenant).iter().filter(|it| from < it.to) {
            let mut visit_row = |key: &[u8], value: &[u8]| {
                result = match self.split {
                    _ if self.is_hidden(key) => Ok(true),
                    None => self.visit_row((key, value), &from, &mut retained_from, visit),
                    Some(split) => match split.row((self.view, self.space), key, value) {
                        Ok(Some(value)) => self.visit_row((key, &value), &from, &mut retained_from, visit),
                        other => other.map(|_| true),
                    },
                };
                matches!(result, Ok(true))
            };
            self.view
                .scan(range.from.as_slice().max(&from), &range.to, &mut visit_row)?;
            if !matches!(result, Ok(true)) {
                break;
            }
        }
        result.map(drop)
    }

    /// The summaries of feed rows follow from the rows, except the one that holds the oldest offset.
    fn is_hidden(&self, key: &[u8]) -> bool {
        keys::parse_feed_summary(key).is_some_and(|end| end > 0)
            || keys::parse_index_tenant(key).is_some_and(|tenant| tenant != self.tenant)
    }

    fn visit_row(
        &self,
        (key, value): (&[u8], &[u8]),
        from: &[u8],
        retained_from: &mut Option<(DeviceKey, u64)>,
        visit: &mut ItemVisitor<'_>,
    ) -> io::Result<bool> {
        let name = &key[GENERATION_PREFIX_LEN..];
        let Some((prefix, _)) = place_in_sequence(name) else {
            return Ok(visit(name, value));
        };
        let first = match (keys::parse_telemetry_device(key), &*retained_from) {
            (None, _) => 0,
            (Some(device), Some((known, first))) if device == *known => *first,
            (Some(device), _) => {
                let first = rows::load_telemetry_head(self.view, self.space, &device)?.first_seq;
                retained_from.insert((device, first)).1
            }
        };
        let mut name = name.to_vec();
        for (number, item) in unpack(key, value)? {
            name[prefix.len()..].copy_from_slice(&number.to_be_bytes());
            if number >= first && name[..] >= from[GENERATION_PREFIX_LEN..] && !visit(&name, item) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The prefix of the sequence and the number in it. `None` for the name of any other row.
pub fn place_in_sequence(name: &[u8]) -> Option<(&[u8], u64)> {
    let (prefix, number) = name.split_last_chunk()?;
    matches!(RowKind::of_name(name)?, RowKind::Telemetry | RowKind::FeedRecords)
        .then_some((prefix, u64::from_be_bytes(*number)))
}

/// The items in a row of a sequence, with their numbers. That of a feed record is its offset plus one.
pub fn unpack<'a>(key: &[u8], value: &'a [u8]) -> io::Result<Vec<(u64, &'a [u8])>> {
    let mut items = Vec::new();
    if let Some(last) = keys::parse_feed_records(key) {
        let first = last.saturating_sub(feed::split(value).count() as u64) + 1;
        items.extend((first..=last).zip(feed::split(value)));
    } else {
        packs::unpack(key, value, &mut |seq, _, encoded| {
            items.push((seq, encoded));
            true
        })?;
    }
    Ok(items)
}

/// Appends an item to the contents of a row of the sequence with this prefix.
pub fn append(prefix: &[u8], item: &[u8], items: &mut Vec<u8>) {
    if RowKind::FeedRecords.strip_prefix(prefix).is_some() {
        feed::append(items, |out| out.extend_from_slice(item));
    } else {
        items.extend_from_slice(item);
    }
}

/// The key of the summary of the feed row that ends with `last`. `None` for the prefix of a device.
pub fn summary_key(space: KeySpace, prefix: &[u8], last: u64) -> Option<Vec<u8>> {
    let feed = RowKind::FeedRecords.strip_prefix(prefix)?;
    Some(space.key_with(RowKind::FeedSummary, &[feed, &last.to_be_bytes()]))
}

/// Adds an item to the hash of a block.
pub fn extend_hash(hash: u64, name: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64_with_seed(name, hash))
}
