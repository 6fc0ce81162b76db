//! Counts usage while entries are applied, so that replicas, standbys and restores agree, and a deduplicated retry
//! counts once (`docs/internals/adr/0104`).

mod day;
mod deleted;
#[cfg(test)]
mod device_tests;
mod failovers;
mod ledger;
mod midnights;
mod quarters;
pub mod query;
mod split;
#[cfg(test)]
mod tests;

use std::collections::btree_map::{BTreeMap, Entry};
use std::io;

use actors::device::{DeviceState, Event, TelemetryHead, TwinSection};
use actors::id::{DeviceKey, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use actors::usage::DeviceUsage;

pub use ledger::UsageLedger;
use quarters::QuarterLedger;
pub use split::{split_quarter, split_totals};

use super::batch::ShardBatchItem;
use super::census::TenantDeviceCounts;
use crate::api::UsageCounts;
use crate::feed::ShardCommand;
use crate::keys::KeySpace;
use crate::raft::machine::RowWriter;
use crate::state_kinds::RowKind;
use crate::storage::StateStore;

/// The values of the row [`RowKind::MeteringEnabled`].
const METERS: u8 = 1;
const COUNTS_DEVICES: u8 = 2;

pub struct ShardMetering {
    pub is_enabled: bool,
    counts_devices: bool,
    /// The tenants that were active since the replica was opened.
    ledgers: BTreeMap<TenantId, UsageLedger>,
}

impl ShardMetering {
    pub fn read(store: &dyn StateStore, space: KeySpace) -> io::Result<Self> {
        let enabled = store.get(&space.key(RowKind::MeteringEnabled))?;
        Ok(Self {
            is_enabled: enabled.is_some(),
            counts_devices: enabled.is_some_and(|row| row == [COUNTS_DEVICES]),
            ledgers: BTreeMap::new(),
        })
    }

    /// The command that enables what `level` allows, unless that is enabled.
    pub fn next_step(&self, level: Level, now: Timestamp) -> Option<ShardCommand> {
        if level >= Level::DEVICE_COUNTS {
            (!self.counts_devices).then_some(ShardCommand::EnableDeviceCounts(now))
        } else {
            (level >= Level::METERING && !self.is_enabled).then_some(ShardCommand::EnableMetering(now))
        }
    }

    /// `existing` are the tenants that have devices, and so may have had usage before `at`.
    pub fn enable(
        &mut self,
        at: Timestamp,
        existing: impl Iterator<Item = TenantId>,
        store: &dyn StateStore,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<()> {
        if !std::mem::replace(&mut self.is_enabled, true) {
            rows.put(rows.space.key(RowKind::MeteringEnabled), vec![METERS]);
            for tenant in existing {
                let ledger = load(&mut self.ledgers, tenant, store, rows.space)?;
                ledger.counted_since = Some(at);
                ledger.advance(at, rows);
            }
        }
        Ok(())
    }

    /// Each tenant starts with its next event. Call [`Self::enable`] first.
    pub fn enable_device_counts(&mut self, rows: &mut RowWriter<'_>) {
        self.counts_devices = true;
        rows.put(rows.space.key(RowKind::MeteringEnabled), vec![COUNTS_DEVICES]);
    }

    pub fn ledger(
        &mut self,
        (tenant, census): (TenantId, &TenantDeviceCounts),
        store: &dyn StateStore,
        space: KeySpace,
    ) -> io::Result<&mut UsageLedger> {
        let ledger = load(&mut self.ledgers, tenant, store, space)?;
        if self.counts_devices && ledger.quarters.is_none() {
            ledger.quarters = Some(QuarterLedger::new(ledger.current, census.of(tenant)));
        }
        Ok(ledger)
    }

    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        self.ledgers.values_mut().for_each(|ledger| ledger.drain(rows));
    }
}

fn load<'a>(
    ledgers: &'a mut BTreeMap<TenantId, UsageLedger>,
    tenant: TenantId,
    store: &dyn StateStore,
    space: KeySpace,
) -> io::Result<&'a mut UsageLedger> {
    Ok(match ledgers.entry(tenant) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(missing) => missing.insert(UsageLedger::load(store, space, tenant)?),
    })
}

/// Whether the item comes from the device or module itself, and not from an operator, a job or a rule.
pub fn is_activity(item: &ShardBatchItem) -> bool {
    item.events.iter().any(|event| match event {
        Event::TelemetryRecorded(_) | Event::SessionOpened(_) => true,
        Event::TwinSectionChanged(change) => change.section == TwinSection::Reported && change.ordinal != 0,
        _ => false,
    })
}

/// The device that is active if `key` is: itself, or the owner of a module.
pub fn billed_device(key: &DeviceKey) -> Option<DeviceKey> {
    key.device.is_device().then(|| key.clone()).or_else(|| key.parent())
}

/// Counts an applied item. `before` is the device's telemetry head before the item, and `after` its state after it.
pub fn count(
    item: &ShardBatchItem,
    (before, after): (TelemetryHead, &DeviceState),
    device: &mut DeviceUsage,
    ledger: &mut UsageLedger,
    rows: &mut RowWriter<'_>,
) {
    let (was_connected, retained_before) = (device.is_connected, device.retained_bytes);
    let (mut first_seq, mut end_seq) = (before.first_seq, before.last_seq.saturating_add(1));
    if device.retained_messages == 0 {
        // Messages from before metering expire first, and have no known size.
        device.retained_messages = end_seq.saturating_sub(first_seq);
    }
    let last_active = device.active_quarter;
    let reading = ledger.advance(item.at, rows);
    count_traffic(item, 1, &mut reading.totals);
    for event in &item.events {
        match event {
            Event::TelemetryRecorded(recorded) => {
                let bytes = recorded.telemetry.body.len() as u64;
                device.add_message(item.at, bytes);
                end_seq = recorded.seq.saturating_add(1);
            }
            Event::TelemetryTrimmed { before_seq, .. } => {
                device.expire(
                    before_seq.saturating_sub(first_seq),
                    end_seq.saturating_sub(*before_seq),
                );
                first_seq = *before_seq;
            }
            Event::SessionOpened(_) => {
                let today = device.on_day(item.at);
                today.connects = today.connects.saturating_add(1);
            }
            Event::DeviceDeleted => *device = DeviceUsage::default(),
            _ => {}
        }
    }
    reading.totals.stored_bytes += device.retained_bytes as i64 - retained_before as i64;
    device.is_connected = after.session.as_deref().is_some_and(|session| session.connected);
    reading.connections += i64::from(device.is_connected) - i64::from(was_connected);
    if let Some(quarters) = ledger
        .quarters
        .as_mut()
        .filter(|_| device.active_quarter != last_active)
    {
        quarters.deleted.put(&item.key, last_active, rows);
    }
}

/// Adds `sign` times the counts that do not depend on the state of the device.
fn count_traffic(item: &ShardBatchItem, sign: i64, totals: &mut UsageCounts) {
    let (mut has_twin_update, mut is_merge) = (false, false);
    for event in &item.events {
        match event {
            Event::TelemetryRecorded(recorded) => {
                let bytes = recorded.telemetry.body.len() as u64;
                totals.messages += sign;
                totals.bytes += sign * bytes as i64;
                totals.units_4k += sign * bytes.div_ceil(4 << 10).max(1) as i64;
                totals.units_5k += sign * bytes.div_ceil(5 << 10).max(1) as i64;
            }
            Event::SessionOpened(_) => totals.connects += sign,
            Event::TwinSectionChanged(_) => has_twin_update = true,
            Event::TwinForked(it) => is_merge |= it.is_merge,
            Event::MessageQueued(_) => totals.messages_to_devices += sign,
            _ => {}
        }
    }
    totals.twin_updates += sign * i64::from(has_twin_update && !is_merge);
}
