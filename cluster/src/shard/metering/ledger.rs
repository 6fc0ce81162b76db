//! The running totals of one tenant in one shard, and their readings at the start of each active hour and day.

use std::collections::VecDeque;
use std::io;

use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use actors::usage::{quarter_of, DeviceUsage, DAY_MS, HOUR_MS};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::day::day_key;
use super::quarters::QuarterLedger;
use super::{count_traffic, deleted, midnights};
use crate::api::{FailoverUsage, UsageCounts, UsageEvent, USAGE_RETENTION_MS};
use crate::keys::{KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::shard::batch::ShardBatchItem;
use crate::shard::rows::{invalid, RowSource};
use crate::state_kinds::RowKind;
use crate::storage::StateStore;

/// A shard with connections writes a heartbeat after this time without an event.
pub(super) const HEARTBEAT_AFTER_MS: u64 = 240_000;
/// Connections count for at most this long after the last event. A longer silence is an outage.
const SILENCE_MS_MAX: u64 = 360_000;
/// The deduplication window of method calls.
const RECENT_CALLS_MAX: usize = 256;
const RECENT_CALLS_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct MeterReading {
    /// The time of the latest event.
    pub at: Timestamp,
    pub connections: i64,
    pub totals: UsageCounts,
}

impl MeterReading {
    /// The totals at a time before the next event.
    pub fn totals_at(&self, time: Timestamp) -> UsageCounts {
        let elapsed = time.0.saturating_sub(self.at.0).min(SILENCE_MS_MAX);
        UsageCounts {
            connected_ms: self.totals.connected_ms.wrapping_add(self.connections * elapsed as i64),
            ..self.totals
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct UsageLedger {
    pub(super) tenant: TenantId,
    pub(super) current: MeterReading,
    /// Set if the tenant had devices before metering was enabled.
    pub(super) counted_since: Option<Timestamp>,
    /// The reading before a gap of more than a day, and its end, for one more day. It may stem from a wrong clock.
    gap: Option<(MeterReading, Timestamp)>,
    recent_calls: VecDeque<(Timestamp, u64)>,
    #[serde(skip)]
    is_dirty: bool,
    /// Has its own rows. `None` before [`actors::level::Level::DEVICE_COUNTS`].
    #[serde(skip)]
    pub(super) quarters: Option<QuarterLedger>,
}

impl UsageLedger {
    pub(super) fn new(tenant: TenantId) -> Self {
        Self {
            tenant,
            current: MeterReading::default(),
            counted_since: None,
            gap: None,
            recent_calls: VecDeque::new(),
            is_dirty: false,
            quarters: None,
        }
    }

    /// An empty ledger if the tenant has none.
    pub(super) fn load(from: &(impl RowSource + ?Sized), space: KeySpace, tenant: TenantId) -> io::Result<Self> {
        let stored = from.get(&head_key(space, tenant))?;
        let mut ledger: Self = stored
            .map_or(Ok(Self::new(tenant)), |bytes| codec::decode(&bytes))
            .map_err(invalid)?;
        ledger.quarters = QuarterLedger::load(from, (space, tenant), ledger.gap.map(|(from, _)| from.at))?;
        Ok(ledger)
    }

    /// Sets the number of registered devices after an item.
    pub fn set_registered(&mut self, devices: u64) {
        if let Some(quarters) = &mut self.quarters {
            quarters.registered = devices;
        }
    }

    /// Whether [`Self::count_active`] would change `device`.
    pub fn lacks_activity_of(&self, device: &DeviceUsage) -> bool {
        self.quarters
            .as_ref()
            .is_some_and(|it| it.quarter != device.active_quarter)
    }

    /// Counts a device as active at the time of the last event. One that is not registered has no usage.
    pub fn count_active(
        &mut self,
        (key, device): (&DeviceKey, Option<&mut DeviceUsage>),
        store: &dyn StateStore,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<()> {
        let mut last_active = device.as_deref().map_or(0, |it| it.active_quarter);
        let Some(quarters) = self.quarters.as_mut().filter(|it| it.quarter != last_active) else {
            return Ok(());
        };
        if last_active == 0 {
            last_active = quarters.deleted.take((key, quarters.quarter), store, rows)?;
        }
        quarters.count_active(&mut last_active);
        quarters.is_dirty = true;
        match device {
            Some(device) => device.active_quarter = last_active,
            None => quarters.deleted.put(key, last_active, rows),
        }
        Ok(())
    }

    /// Notes that this stamp may lack usage between two times.
    pub fn add_failover(&mut self, replicated_until: Timestamp, at: Timestamp) {
        if let Some(quarters) = &mut self.quarters {
            let from = replicated_until.max(self.current.at);
            quarters
                .failovers
                .add(quarter_of(from.min(at)), quarter_of(from.max(at)));
            quarters.is_dirty = true;
        }
    }

    pub fn settle_failovers(&mut self, outcome: FailoverUsage) {
        if let Some(quarters) = &mut self.quarters {
            quarters.failovers.settle(outcome);
            quarters.is_dirty = true;
        }
    }

    /// Adds `sign` times an item's traffic at the time of the last event. Replicas of an earlier level would not.
    pub fn move_traffic(&mut self, item: &ShardBatchItem, sign: i64) {
        if self.quarters.is_some() {
            count_traffic(item, sign, &mut self.current.totals);
        }
    }

    pub fn record(&mut self, at: Timestamp, event: UsageEvent, rows: &mut RowWriter<'_>) {
        self.advance(at, rows);
        match event {
            UsageEvent::Heartbeat => {}
            UsageEvent::MethodCall { id } => {
                let is_new = self.is_new(at, id);
                self.current.totals.method_calls += i64::from(is_new);
            }
            UsageEvent::Recovered { id, counts } => {
                if self.is_new(at, id) {
                    self.current.totals.add(&counts);
                }
            }
            UsageEvent::ArchiveSize { bytes } => self.current.totals.archive_bytes = bytes,
        }
    }

    /// Adds `id` to the deduplication window, and returns whether it was missing.
    fn is_new(&mut self, at: Timestamp, id: u64) -> bool {
        if self.recent_calls.iter().any(|call| call.1 == id) {
            return false;
        }
        if self.recent_calls.len() == RECENT_CALLS_MAX {
            self.recent_calls.pop_front();
        }
        self.recent_calls.push_back((at, id));
        true
    }

    /// Prepares for an event. An event with an earlier time counts in the current hour, so a closed hour never changes.
    pub(super) fn advance(&mut self, at: Timestamp, rows: &mut RowWriter<'_>) -> &mut MeterReading {
        self.is_dirty = true;
        if at > self.current.at {
            if at.0 / HOUR_MS != self.current.at.0 / HOUR_MS {
                self.close_hour(at, rows);
            }
            if let Some(quarters) = &mut self.quarters {
                let gap_from = self.gap.map(|(from, _)| from.at);
                quarters.advance((at, gap_from), (self.tenant, &self.current), rows);
            }
            (self.current.totals, self.current.at) = (self.current.totals_at(at), at);
            while self
                .recent_calls
                .front()
                .is_some_and(|call| call.0.plus_millis(RECENT_CALLS_MS) < at)
            {
                self.recent_calls.pop_front();
            }
        } else if self
            .gap
            .is_some_and(|(from, to)| from.at <= at && at.plus_millis(DAY_MS) < to)
        {
            self.undo_clock_jump(at, rows);
        }
        &mut self.current
    }

    fn close_hour(&mut self, at: Timestamp, rows: &mut RowWriter<'_>) {
        let (space, previous) = (rows.space, self.current.at);
        self.gap = if at > previous.plus_millis(DAY_MS) {
            Some((self.current, at))
        } else {
            self.gap.filter(|(_, to)| at < to.plus_millis(DAY_MS))
        };
        let expires = at.0 / DAY_MS != previous.0 / DAY_MS && self.gap.is_none_or(|(_, to)| to == at);
        for step in [HOUR_MS, DAY_MS]
            .into_iter()
            .filter(|step| at.0 / step != previous.0 / step)
        {
            let key = |time| reading_key(space, self.tenant, step, time);
            rows.put(key(at.0 / step * step), codec::encode(&self.current));
            // Counted from the previous event, so that a clock that jumps ahead deletes nothing.
            if let Some(before) = previous.0.checked_sub(USAGE_RETENTION_MS + DAY_MS).filter(|_| expires) {
                rows.delete_range(KeyRange {
                    from: key(0),
                    to: key(before),
                });
                if step == DAY_MS && self.quarters.is_some() {
                    let [from, to] = [0, (before / DAY_MS) as u32].map(|day| day_key(space, self.tenant, day));
                    rows.delete_range(KeyRange { from, to });
                    rows.delete_range(midnights::expired(space, self.tenant, (before / DAY_MS) as u32));
                    rows.delete_range(deleted::expired(space, self.tenant, quarter_of(previous)));
                }
            }
        }
    }

    /// Moves the usage that was recorded under a clock that was ahead into the hour of `at`.
    fn undo_clock_jump(&mut self, at: Timestamp, rows: &mut RowWriter<'_>) {
        let space = rows.space;
        for step in [HOUR_MS, DAY_MS] {
            let [from, to] = [at.0 + 1, u64::MAX].map(|time| reading_key(space, self.tenant, step, time));
            rows.delete_range(KeyRange { from, to });
        }
        let Some((before, ahead_from)) = self.gap.take() else {
            return;
        };
        let current = std::mem::replace(&mut self.current, before);
        self.close_hour(at, rows);
        if let Some(quarters) = &mut self.quarters {
            quarters.undo_clock_jump((at, ahead_from), (self.tenant, &before), rows);
        }
        self.current = MeterReading { at, ..current };
    }

    pub(super) fn drain(&mut self, rows: &mut RowWriter<'_>) {
        let is_dirty = std::mem::take(&mut self.is_dirty);
        if is_dirty {
            rows.put(head_key(rows.space, self.tenant), codec::encode(self));
        }
        if let Some(quarters) = self.quarters.as_mut().filter(|it| is_dirty || it.is_dirty) {
            quarters.drain(self.tenant, rows);
        }
    }
}

fn head_key(space: KeySpace, tenant: TenantId) -> Vec<u8> {
    space.key_with(RowKind::UsageHead, &[&tenant.0.to_be_bytes()])
}

/// The row holds the reading before the first event at or after `time_ms`.
pub(super) fn reading_key(space: KeySpace, tenant: TenantId, step_ms: u64, time_ms: u64) -> Vec<u8> {
    space.key_with(
        RowKind::UsageReading,
        &[
            &tenant.0.to_be_bytes(),
            &[(step_ms / HOUR_MS) as u8],
            &time_ms.to_be_bytes(),
        ],
    )
}
