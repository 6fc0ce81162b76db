//! The tombstones of one shard: finding them, and the version floors that replace the purged ones
//! (`docs/internals/adr/0074`).

use std::collections::BTreeMap;
use std::io;

use actors::device::VersionFloor;
use actors::id::{DeviceKey, TenantId};
use actors::rules::is_group;
use actors::time::Timestamp;
use actors::wire::codec;

use super::rows::{invalid, RowSource};
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::state_kinds::RowKind;
use crate::storage::StateView;

/// Maximum number of device rows scanned per page.
const PAGE_ROWS_MAX: usize = 10_000;
/// Maximum number of tombstones per page.
const PAGE_TOMBSTONES_MAX: usize = 256;

/// One floor for each tenant that has purged a device, identical on every replica and stored as one row.
#[derive(Debug, Default)]
pub struct VersionFloors {
    floors: BTreeMap<TenantId, VersionFloor>,
    is_dirty: bool,
}

impl VersionFloors {
    pub fn read(from: &(impl RowSource + ?Sized), space: KeySpace) -> io::Result<Self> {
        let floors = from
            .get(&space.key(RowKind::VersionFloors))?
            .map(|bytes| codec::decode(&bytes));
        Ok(Self {
            floors: floors.transpose().map_err(invalid)?.unwrap_or_default(),
            is_dirty: false,
        })
    }

    pub fn of(&self, tenant: TenantId) -> Option<VersionFloor> {
        self.floors.get(&tenant).copied()
    }

    pub fn raise(&mut self, tenant: TenantId, to: &VersionFloor) {
        self.floors.entry(tenant).or_default().raise(to);
        self.is_dirty = true;
    }

    pub fn remove(&mut self, tenant: TenantId) {
        self.is_dirty |= self.floors.remove(&tenant).is_some();
    }

    /// Skips the versions that the backed-up cluster may have issued after the backup.
    pub fn restored(&mut self, now: Timestamp, restores: u64) {
        self.floors.values_mut().for_each(|floor| floor.restored(now, restores));
        self.is_dirty |= !self.floors.is_empty();
    }

    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        if std::mem::take(&mut self.is_dirty) {
            rows.put(rows.space.key(RowKind::VersionFloors), codec::encode(&self.floors));
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Tombstone {
    pub key: DeviceKey,
    /// It has a row of rule state: alarms or notifications.
    pub has_rule_state: bool,
}

#[derive(Debug, Default)]
pub struct TombstonePage {
    pub tombstones: Vec<Tombstone>,
    /// The last device read, if more may follow.
    pub next: Option<DeviceKey>,
}

/// Lists the tombstones among the devices after `after`. The pseudo-device of a group rule is included once it has no
/// rule state.
pub fn page(view: &dyn StateView, space: KeySpace, after: Option<&DeviceKey>) -> io::Result<TombstonePage> {
    let KeyRange { from, to } = space.devices();
    let from = after.map_or(from, |key| [space.device(key), vec![0]].concat());
    let (mut page, mut found, mut rows) = (TombstonePage::default(), Vec::new(), 0);
    let mut corruption = None;
    view.scan(&from, &to, &mut |row, value| {
        match super::rows::decode_core(value).map(|(state, _)| state) {
            Ok(state) if state.is_tombstone() => found.extend(keys::parse_device(row)),
            Ok(_) => {}
            Err(error) => corruption = Some(invalid(error)),
        }
        rows += 1;
        if rows >= PAGE_ROWS_MAX || found.len() >= PAGE_TOMBSTONES_MAX {
            page.next = keys::parse_device(row);
        }
        page.next.is_none() && corruption.is_none()
    })?;
    corruption.map_or(Ok(()), Err)?;
    for key in found {
        let has_rule_state = StateView::get(view, &space.rules(&key))?.is_some();
        if !(has_rule_state && is_group(&key.device)) {
            page.tombstones.push(Tombstone { key, has_rule_state });
        }
    }
    Ok(page)
}
