//! The rows of one tenant in a shard: their digest, and snapshots of them for a standby's first copy.

use std::io;

use actors::id::{NodeId, TenantId};
use actors::level::Level;
use actors::wire::codec;
use bytes::Bytes;

use super::resync::{BlockContents, BlockPage, NameRange, TenantItems};
use super::split::ShardSplit;
use super::{log, CopyPage, SnapshotHeader};
use crate::api::CopyProgress;
use crate::keys::{self, KeyRange, KeySpace, GENERATION_PREFIX_LEN};
use crate::raft::machine::{GroupShared, RowWriter};
use crate::shard::packs;
use crate::shard::tombstones::VersionFloors;
use crate::state_kinds::{InReplication, RowKind};
use crate::storage::StateView;

/// Index rows that one log entry scans to delete a tenant's.
const DELETE_SCAN_ROWS_MAX: usize = 10_000;
/// A page scans at most this multiple of the bytes that it may return.
const SCAN_FACTOR: usize = 8;

/// Equal on the active stamp and the standby at the same position of the log. It omits the indexes, which follow from
/// the devices, and covers feeds through the digests in their heads. Blocks.
pub fn digest(view: &dyn StateView, space: KeySpace, tenant: TenantId) -> io::Result<u128> {
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    for range in space
        .tenant_ranges(tenant, InReplication::Copied)
        .into_iter()
        .filter(|range| !keys::is_replica_local(&range.from))
    {
        packs::visit_canonical_range(view, space, range, &mut |key, value| {
            let Some(value) = without_device_counts(key, value) else {
                return;
            };
            for part in [&key[GENERATION_PREFIX_LEN..], value] {
                hasher.update(&(part.len() as u64).to_le_bytes());
                hasher.update(part);
            }
        })?;
    }
    hasher.update(&codec::encode(&VersionFloors::read(view, space)?.of(tenant)));
    Ok(hasher.digest128())
}

/// A row as it is below [`actors::level::Level::DEVICE_COUNTS`]. Each stamp starts to count devices when it reaches
/// that level, so two stamps can differ in the rest.
fn without_device_counts<'a>(key: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    let is_of = |kind| keys::after_kind(key, kind).is_some();
    if is_of(RowKind::Device) {
        Some(crate::shard::rows::core_without_activity(value))
    } else {
        use RowKind::{DeletedActivity, UsageDay, UsageMidnight, UsageQuarter};
        let kinds = [UsageQuarter, UsageDay, UsageMidnight, DeletedActivity];
        (!kinds.into_iter().any(is_of)).then_some(value)
    }
}

/// Deletes the next of the tenant's index rows, and returns the key to continue at.
pub fn delete_indexed(
    view: &dyn StateView,
    tenant: TenantId,
    from: &[u8],
    rows: &mut RowWriter<'_>,
) -> io::Result<Option<Vec<u8>>> {
    let (from, mut scanned, mut next) = (full_key(rows.space, from), 0, None);
    for range in rows.space.indexes().into_iter().filter(|range| from < range.to) {
        view.scan(range.from.as_slice().max(&from), &range.to, &mut |key, _| {
            if scanned == DELETE_SCAN_ROWS_MAX {
                next = Some(key[GENERATION_PREFIX_LEN..].to_vec());
                return false;
            }
            if keys::parse_index_tenant(key) == Some(tenant) {
                rows.delete(key.to_vec());
            }
            scanned += 1;
            true
        })?;
        if next.is_some() {
            break;
        }
    }
    Ok(next)
}

/// Prepends the shard and generation.
pub fn full_key(space: KeySpace, key: &[u8]) -> Vec<u8> {
    [&space.all().from, key].concat()
}

/// The ranges that contain all copied rows of a tenant, in key order. The indexes also contain those of other tenants.
pub fn copied_ranges(space: KeySpace, tenant: TenantId) -> Vec<KeyRange> {
    let mut all = space.tenant_ranges(tenant, InReplication::Copied);
    all.extend(space.indexes());
    all.sort_by(|a, b| a.from.cmp(&b.from));
    all
}

/// `ranges` are the tenant's for [`InReplication::Copied`].
pub fn is_copied_row(ranges: &[KeyRange], tenant: TenantId, key: &[u8]) -> bool {
    keys::parse_index_tenant(key) == Some(tenant) || ranges.iter().any(|it| it.contains(key))
}

/// A tenant's rows at one position of its replication log. It holds disk space until it is dropped.
pub struct TenantSnapshot {
    view: Box<dyn StateView>,
    space: KeySpace,
    tenant: TenantId,
    header: SnapshotHeader,
    split: Option<ShardSplit>,
    omits_device_counts: bool,
}

impl TenantSnapshot {
    /// # Errors
    /// A disk read failed or the data is corrupt; `NotFound` if the shard has no replication log for the tenant.
    pub fn take(shared: &GroupShared, tenant: TenantId, split: Option<ShardSplit>) -> io::Result<Self> {
        let (space, view) = shared.pinned()?;
        let (state, history) = log::stored_state(&*view, space, tenant)?;
        if !state.role.has_log() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let floor = VersionFloors::read(&*view, space)?.of(tenant);
        let header = SnapshotHeader { state, history, floor };
        Ok(Self {
            view,
            space,
            tenant,
            header,
            split,
            omits_device_counts: false,
        })
    }

    /// Limits the pages to what a stamp at `level` can store.
    pub fn limit_to(&mut self, level: Level) {
        self.omits_device_counts = level < Level::DEVICE_COUNTS;
    }

    /// Describes the rows from the name `from` on. Blocks.
    pub fn blocks(&self, snapshot: (NodeId, u64), from: &[u8], blocks_max: usize) -> io::Result<BlockPage> {
        let (blocks, next) = self.items().blocks(from, blocks_max)?;
        Ok(BlockPage {
            snapshot,
            blocks,
            next,
            header: self.header.clone(),
            is_split: false,
        })
    }

    /// Blocks.
    pub fn contents(&self, ranges: &[NameRange]) -> io::Result<BlockContents> {
        self.items().contents(ranges)
    }

    fn items(&self) -> TenantItems<'_> {
        TenantItems {
            view: &*self.view,
            space: self.space,
            tenant: self.tenant,
            split: self.split,
        }
    }

    /// Reads about `bytes_max` bytes from the key `from` on. Blocks.
    pub fn page(&self, snapshot: (NodeId, u64), from: &[u8], bytes_max: usize) -> io::Result<CopyPage> {
        let all = copied_ranges(self.space, self.tenant);
        let (from, mut rows, mut next) = (full_key(self.space, from), Vec::new(), None);
        let (mut bytes, mut scanned, mut failure) = (0, 0, None);
        for range in all.iter().filter(|range| from < range.to) {
            self.view
                .scan(range.from.as_slice().max(&from), &range.to, &mut |key, value| {
                    let name = &key[GENERATION_PREFIX_LEN..];
                    if bytes >= bytes_max || scanned >= bytes_max * SCAN_FACTOR {
                        next = Some(name.to_vec());
                        return false;
                    }
                    scanned += key.len() + value.len();
                    let value = if self.omits_device_counts {
                        without_device_counts(key, value)
                    } else {
                        Some(value)
                    };
                    let Some(value) = value else { return true };
                    let value = match self.split {
                        _ if keys::parse_index_tenant(key).is_some_and(|tenant| tenant != self.tenant) => None,
                        // The totals are divided only together with their quarter-hours.
                        Some(split) if self.omits_device_counts && keys::kind_of(key) == Some(RowKind::UsageHead) => {
                            split.has_audit_chain().then(|| value.to_vec())
                        }
                        Some(split) => split
                            .row((&*self.view, self.space), key, value)
                            .unwrap_or_else(|error| {
                                failure = Some(error);
                                None
                            }),
                        None => Some(value.to_vec()),
                    };
                    if let Some(value) = value {
                        bytes += name.len() + value.len();
                        rows.push((Bytes::copy_from_slice(name), Bytes::from(value)));
                    }
                    true
                })?;
            if next.is_some() {
                break;
            }
        }
        failure.map_or(Ok(()), Err)?;
        Ok(CopyPage {
            rows,
            is_split: false,
            header: next.is_none().then(|| self.header.clone()),
            next: CopyProgress::Copying {
                snapshot,
                next: next.unwrap_or_default(),
            },
        })
    }
}
