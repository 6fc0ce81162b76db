//! Keys of the internal rows with which [`crate::shared_packs`] stores a pack once.
//!
//! ```text
//! 'S' | shard | generation | '~' | …
//!      'P'  tenant u32 | group u64 | device id | 0 | seq u64    the pack's bytes, compressed
//!      'L'  tenant u32 | device id | 0 | seq u64 | group u64    link: finds the shared packs of a device
//!      'R'  tenant u32 | group u64 | device id | 0 | seq u64    the device has released the pack
//!      'G'  tenant u32 | group u64                              the end offsets of the group's feed rows
//!      'Q'  encoded range                                       queued range of 'L' or 'R' rows to check
//! ```
//!
//! A *group* is the feed rows of one write, identified by the end offset of the last.

use std::ops::Range;

use super::*;

/// Sorts after all other kinds.
const INTERNAL: u8 = b'~';
const BYTES: u8 = b'P';
const LINK: u8 = b'L';
const RELEASED: u8 = b'R';
const GROUP: u8 = b'G';
const RECLAIM_QUEUE: u8 = b'Q';

/// The telemetry of one tenant in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TelemetrySpace {
    pub space: KeySpace,
    tenant: TenantId,
}

/// Identifies the stored bytes of a pack.
#[derive(Clone, Copy, Debug)]
pub struct SharedPackId<'a> {
    pub owner: TelemetrySpace,
    pub group: u64,
    pub device: &'a [u8],
    pub last_seq: u64,
}

impl KeySpace {
    /// The key space of a shard's row.
    pub fn of_key(key: &[u8]) -> Option<Self> {
        let (shard, rest) = key.strip_prefix(&[SHARD])?.split_first_chunk()?;
        Some(Self {
            shard: ShardId(u16::from_be_bytes(*shard)),
            generation: u32::from_be_bytes(*rest.first_chunk()?),
        })
    }

    pub fn reclaim_queue(self) -> KeyRange {
        prefixed(self.internal(RECLAIM_QUEUE, &[]))
    }

    pub fn internal_rows(self) -> KeyRange {
        prefixed([&self.before_kind()[..], &[INTERNAL]].concat())
    }

    pub fn all_pack_links(self) -> KeyRange {
        prefixed(self.internal(LINK, &[]))
    }

    /// The links of the packs in `from..to`. `None` unless the range contains only packs.
    pub fn pack_links(self, from: &[u8], to: &[u8]) -> Option<KeyRange> {
        Some(KeyRange {
            from: self.internal(LINK, &[after_kind(from, RowKind::Telemetry)?]),
            to: self.internal(LINK, &[after_kind(to, RowKind::Telemetry)?]),
        })
    }

    fn internal(self, kind: u8, parts: &[&[u8]]) -> Vec<u8> {
        let mut key = self.before_kind();
        key.extend_from_slice(&[INTERNAL, kind]);
        parts.iter().for_each(|part| key.extend_from_slice(part));
        key
    }
}

/// If `key` is that of an internal row, returns the end of its shard's internal rows.
pub fn end_of_internal_rows(key: &[u8]) -> Option<Vec<u8>> {
    name_of(key)?
        .strip_prefix(&[INTERNAL])
        .map(|_| prefixed(key[..=GENERATION_PREFIX_LEN].to_vec()).to)
}

impl TelemetrySpace {
    /// Parses the key of a pack into its owner, device id and last seq.
    pub fn of_pack(key: &[u8]) -> Option<(Self, &[u8], u64)> {
        let (owner, rest) = Self::split(key, after_kind(key, RowKind::Telemetry)?)?;
        let (device, last_seq) = split_pack_name(rest)?;
        Some((owner, device, last_seq))
    }

    /// Parses the key of a row of the telemetry feed into its owner and end offset.
    pub fn of_feed_row(key: &[u8]) -> Option<(Self, u64)> {
        let (owner, rest) = Self::split(key, after_kind(key, RowKind::FeedRecords)?)?;
        Some((owner, take_u64(rest.strip_prefix(&[FeedTopic::Telemetry as u8])?)?.0))
    }

    /// The end offsets of the telemetry feed's rows in a range that lies within one tenant's feeds.
    pub fn of_feed_range(from: &[u8], to: &[u8]) -> Option<(Self, Range<u64>)> {
        let (owner, _) = Self::split(from, after_kind(from, RowKind::FeedRecords)?)?;
        let offset = |bound: &[u8]| match Self::of_feed_row(bound) {
            Some((of, end)) if of == owner => end,
            _ if *bound < *owner.feed_row(0) => 0,
            _ => u64::MAX,
        };
        Some((owner, offset(from)..offset(to))).filter(|(_, ends)| !ends.is_empty())
    }

    pub fn feed_row(self, end: u64) -> Vec<u8> {
        let (tenant, topic) = (self.tenant, FeedTopic::Telemetry);
        self.space.feed_records(FeedId { tenant, topic }, end)
    }

    pub fn group(self, group: u64) -> Vec<u8> {
        self.in_group(GROUP, group)
    }

    /// The bytes of the packs that were written with a group.
    pub fn packs_of(self, group: u64) -> KeyRange {
        prefixed(self.in_group(BYTES, group))
    }

    /// The released packs of these groups.
    pub fn released_packs(self, groups: Range<u64>) -> KeyRange {
        KeyRange {
            from: self.in_group(RELEASED, groups.start),
            to: self.in_group(RELEASED, groups.end),
        }
    }

    fn in_group(self, kind: u8, group: u64) -> Vec<u8> {
        self.space
            .internal(kind, &[&self.tenant.0.to_be_bytes(), &group.to_be_bytes()])
    }

    /// `rest` is the part of `key` that starts with the tenant.
    fn split<'a>(key: &[u8], rest: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (tenant, rest) = rest.split_first_chunk()?;
        let (space, tenant) = (KeySpace::of_key(key)?, TenantId(u32::from_be_bytes(*tenant)));
        Some((Self { space, tenant }, rest))
    }
}

impl<'a> SharedPackId<'a> {
    /// Parses the result of [`Self::link_key`] or [`Self::released_key`].
    pub fn parse(key: &'a [u8]) -> Option<Self> {
        let (kind, rest) = name_of(key)?.strip_prefix(&[INTERNAL])?.split_first()?;
        let (owner, rest) = TelemetrySpace::split(key, rest)?;
        let (group, name) = match *kind {
            LINK => (trailing_number(rest)?, &rest[..rest.len() - 8]),
            RELEASED => take_u64(rest)?,
            _ => return None,
        };
        let (device, last_seq) = split_pack_name(name)?;
        Some(Self {
            owner,
            group,
            device,
            last_seq,
        })
    }

    /// The key under which readers see the pack.
    pub fn pack_key(self) -> Vec<u8> {
        self.named(self.owner.space.of_tenant(RowKind::Telemetry, self.owner.tenant))
    }

    pub fn bytes_key(self) -> Vec<u8> {
        self.named(self.owner.in_group(BYTES, self.group))
    }

    pub fn released_key(self) -> Vec<u8> {
        self.named(self.owner.in_group(RELEASED, self.group))
    }

    pub fn link_key(self) -> Vec<u8> {
        let mut key = self.named(self.owner.space.internal(LINK, &[&self.owner.tenant.0.to_be_bytes()]));
        key.extend_from_slice(&self.group.to_be_bytes());
        key
    }

    fn named(self, mut prefix: Vec<u8>) -> Vec<u8> {
        prefix.extend_from_slice(self.device);
        prefix.push(0);
        prefix.extend_from_slice(&self.last_seq.to_be_bytes());
        prefix
    }
}

fn split_pack_name(name: &[u8]) -> Option<(&[u8], u64)> {
    let (device, seq) = name.split_last_chunk()?;
    Some((device.strip_suffix(&[0])?, u64::from_be_bytes(*seq)))
}
