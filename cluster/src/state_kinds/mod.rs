//! Every kind of state, with its keys and what each operation does with it (`docs/internals/adr/0112`).
//!
//! `declarations.rs` is the only list of kinds. Keys are built from a [`RowKind`], and operations select rows by its
//! [`Lifecycle`].

mod decisions;
mod declarations;
#[cfg(test)]
mod tests;

use actors::id::ShardId;

use crate::api::ReplicaSection;
pub use decisions::*;
pub use declarations::{RowKind, OUTSIDE_ROWS};

/// The first byte of every prefix that is longer than one byte.
const NAMED: u8 = b'x';

/// The kind of Raft group that stores a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowGroup {
    Shard,
    Catalog,
}

/// What follows the prefix in a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyLayout {
    /// Nothing: the group has one such row.
    Single,
    /// `tenant u32 | …`
    Tenant,
    /// `tenant u32 | this many bytes | device id`, and then nothing or a zero byte and more.
    Device(usize),
    /// `this many bytes | tenant u32 | device id`. The rows of all tenants are mixed, and follow from the devices.
    Index(usize),
    /// A value in the encoding of [`actors::wire::codec`] that starts with the tenant.
    Encoded,
    /// Anything that names no tenant.
    Other,
}

#[derive(Debug)]
pub struct RowDeclaration {
    pub group: RowGroup,
    /// Follows the shard and generation in a key. It is part of the stored format.
    pub prefix: &'static [u8],
    pub layout: KeyLayout,
    pub lifecycle: Lifecycle,
}

impl RowGroup {
    pub fn of(shard: ShardId) -> Self {
        if shard == ShardId::CATALOG {
            Self::Catalog
        } else {
            Self::Shard
        }
    }

    /// In the order of their declaration.
    pub fn kinds(self) -> impl Iterator<Item = RowKind> {
        RowKind::ALL
            .iter()
            .copied()
            .filter(move |kind| kind.declaration().group == self)
    }
}

impl RowKind {
    pub const fn lifecycle(self) -> &'static Lifecycle {
        &self.declaration().lifecycle
    }

    /// The kind of a key without its shard and generation. For audit rows, it is the kind that shards store.
    pub fn of_name(name: &[u8]) -> Option<Self> {
        match *name.first()? {
            NAMED => Self::ALL.iter().copied().find(|kind| kind.strip_prefix(name).is_some()),
            tag => KINDS_BY_TAG[usize::from(tag)],
        }
    }

    /// The rest of a key without its shard and generation. `None` for any other kind of key.
    #[inline]
    pub fn strip_prefix(self, name: &[u8]) -> Option<&[u8]> {
        let declared = self.declaration();
        let rest = name.strip_prefix(declared.prefix)?;
        (rest.is_empty() || declared.layout != KeyLayout::Single).then_some(rest)
    }
}

/// The sections of a replica that an erasure searches, in that order.
pub fn searched_sections(group: RowGroup) -> Vec<ReplicaSection> {
    // The catalog's log has no events of devices.
    let outside = OUTSIDE_ROWS
        .iter()
        .map(|(_, lifecycle)| lifecycle)
        .filter(|_| group == RowGroup::Shard);
    let mut sections = Vec::new();
    for lifecycle in group.kinds().map(RowKind::lifecycle).chain(outside) {
        if let InErasure::Searched(searched) = lifecycle.erasure {
            sections.extend_from_slice(searched);
        }
    }
    sections.sort_by_key(|section| match section {
        ReplicaSection::Device => 0,
        ReplicaSection::Messages => 1,
        ReplicaSection::JobExecutions => 2,
        ReplicaSection::AuditChanges => 3,
        ReplicaSection::AuditRefusals => 4,
        ReplicaSection::TelemetryFeed => 5,
        ReplicaSection::ChangeFeed => 6,
        ReplicaSection::RaftLog => 7,
        // After the feeds, from which routes add more.
        ReplicaSection::DeadLetters => 8,
    });
    sections.dedup();
    sections
}

/// Building this table also rejects contradictory declarations at compile time.
static KINDS_BY_TAG: [Option<RowKind>; 256] = {
    let mut kinds = [None; 256];
    let mut remaining = RowKind::ALL;
    while let [earlier @ .., kind] = remaining {
        check(kind.declaration());
        kinds[kind.declaration().prefix[0] as usize] = Some(*kind);
        remaining = earlier;
    }
    kinds
};

const fn check(row: &RowDeclaration) {
    let lifecycle = &row.lifecycle;
    let is_in_shard = matches!(row.group, RowGroup::Shard);
    let has_tenant = !matches!(row.layout, KeyLayout::Single | KeyLayout::Other);
    let has_device = matches!(row.layout, KeyLayout::Device(_) | KeyLayout::Index(_));
    let is_copied = matches!(lifecycle.replication, InReplication::Copied);
    assert!((row.prefix[0] == NAMED) == (row.prefix.len() > 1));
    // Snapshots and backups contain all rows of a group.
    assert!(!matches!(lifecycle.snapshot, InSnapshot::Omitted));
    assert!(!matches!(lifecycle.backup, InBackup::Omitted));
    assert!(!is_copied || (is_in_shard && has_tenant));
    assert!(is_in_shard != matches!(lifecycle.reshard, InReshard::Undivided));
    // A device's rows follow it everywhere.
    assert!(has_device == matches!(lifecycle.reshard, InReshard::ByDevice));
    assert!(!has_device || (is_copied && !matches!(lifecycle.erasure, InErasure::NoDeviceData)));
}
