//! Divides a tenant's usage in a shard into quarter-hours, and counts its devices (`docs/internals/adr/0152`).
//!
//! The ledger knows how many devices were last active in each quarter-hour. The active devices of a period are those
//! whose last activity, as of its end, is not before its start.

use std::collections::BTreeMap;
use std::io;

use actors::id::TenantId;
use actors::time::Timestamp;
use actors::usage::quarter_of;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::day::{day_key, QuarterChanges, UsageDay, AGE_MAX, QUARTERS_PER_DAY};
use super::deleted::DeletedActivity;
use super::failovers::FailoverHistory;
use super::ledger::MeterReading;
use super::midnights;
use crate::keys::{KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::shard::rows::{invalid, RowSource};
use crate::state_kinds::RowKind;

/// More ranges are merged.
const UNCOUNTED_RANGES_MAX: usize = 16;

/// The order of fields is part of the storage format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct QuarterLedger {
    /// The last event before this ledger began. Until then, there are only hourly readings.
    pub hourly_until: Timestamp,
    /// Inclusive ranges of quarter-hours in which activity is unknown.
    uncounted: Vec<(u32, u32)>,
    /// The quarter-hour and weight of each resharding. The weights of a shard and its descendants add up to zero.
    pub splits: Vec<(u32, i64)>,
    /// The current quarter-hour, and the reading before its first event.
    pub quarter: u32,
    opening: MeterReading,
    pub registered: u64,
    /// The current quarter-hour's changes to the numbers of devices, by the age of their last activity.
    last_active: BTreeMap<u32, i32>,
    pub failovers: FailoverHistory,
    #[serde(skip)]
    pub deleted: DeletedActivity,
    /// It has changed without an event.
    #[serde(skip)]
    pub is_dirty: bool,
    #[serde(skip)]
    day: UsageDay,
    #[serde(skip)]
    is_day_dirty: bool,
    /// To return to if the gap in the events stems from a wrong clock.
    #[serde(skip)]
    day_before_gap: Option<UsageDay>,
}

impl QuarterLedger {
    /// Continues from the state after the tenant's last event.
    pub fn new(reading: MeterReading, registered: u64) -> Self {
        let quarter = quarter_of(reading.at);
        Self {
            hourly_until: reading.at,
            uncounted: Vec::from_iter((reading.at.0 > 0).then_some((0, quarter))),
            quarter,
            opening: reading,
            registered,
            day: UsageDay::without_activity(quarter / QUARTERS_PER_DAY, reading, registered),
            is_day_dirty: true,
            ..Self::default()
        }
    }

    /// `gap_from` is the last event before a recent gap.
    pub fn load(
        from: &(impl RowSource + ?Sized),
        (space, tenant): (KeySpace, TenantId),
        gap_from: Option<Timestamp>,
    ) -> io::Result<Option<Self>> {
        let Some(head) = from.get(&head_key(space, tenant))? else {
            return Ok(None);
        };
        let mut ledger: Self = codec::decode(&head).map_err(invalid)?;
        let read_day = |number: u32| -> io::Result<Option<UsageDay>> {
            let row = from.get(&day_key(space, tenant, number))?;
            row.map(|row| UsageDay::from_row(number, row)).transpose()
        };
        // A shard that resharding has added starts without a day.
        let today = ledger.quarter / QUARTERS_PER_DAY;
        ledger.day = read_day(today)?.unwrap_or_else(|| UsageDay::without_activity(today, MeterReading::default(), 0));
        if let Some(at) = gap_from {
            ledger.day_before_gap = read_day(day_of(at))?;
        }
        Ok(Some(ledger))
    }

    /// Counts a device as active now, and updates the quarter-hour of its last activity, which is 0 for none.
    pub fn count_active(&mut self, last_active: &mut u32) {
        self.add_devices(*last_active, -1);
        self.add_devices(self.quarter, 1);
        *last_active = self.quarter;
    }

    pub fn add_devices(&mut self, last_active: u32, count: i32) {
        let age = self.quarter.checked_sub(last_active);
        if let Some(age) = age.filter(|age| last_active > 0 && count != 0 && *age <= AGE_MAX) {
            *self.last_active.entry(age).or_default() += count;
        }
    }

    /// Prepares for an event at `at`. `reading` is the state before it.
    pub fn advance(
        &mut self,
        (at, gap_from): (Timestamp, Option<Timestamp>),
        (tenant, reading): (TenantId, &MeterReading),
        rows: &mut RowWriter<'_>,
    ) {
        if quarter_of(at) <= self.quarter {
            return;
        }
        self.day = self.today(reading);
        let closed = self.open(at, (tenant, reading), rows);
        let mut days = [closed, self.day_before_gap.take()].into_iter().flatten();
        self.day_before_gap = days.find(|day| Some(day.number) == gap_from.map(day_of));
    }

    /// Returns the previous day if `at` begins a new one.
    fn open(
        &mut self,
        at: Timestamp,
        (tenant, reading): (TenantId, &MeterReading),
        rows: &mut RowWriter<'_>,
    ) -> Option<UsageDay> {
        (self.quarter, self.opening, self.is_day_dirty) = (quarter_of(at), *reading, true);
        self.last_active.clear();
        (day_of(at) > self.day.number).then(|| {
            rows.put(day_key(rows.space, tenant, self.day.number), self.day.row.clone());
            midnights::write(&self.day, tenant, rows);
            let next = self.day.followed_by(day_of(at));
            std::mem::replace(&mut self.day, next)
        })
    }

    /// Returns from a clock that was ahead since `ahead_from`, to the reading `before` that. Devices have recorded
    /// wrong times, so periods that contain the correction or one of those times have no count of active devices.
    pub fn undo_clock_jump(
        &mut self,
        (at, ahead_from): (Timestamp, Timestamp),
        (tenant, before): (TenantId, &MeterReading),
        rows: &mut RowWriter<'_>,
    ) {
        let [from, to] = [day_of(before.at) + 1, u32::MAX].map(|day| day_key(rows.space, tenant, day));
        rows.delete_range(KeyRange { from, to });
        // A gap is undone for a day, so the wrong clock has finished at most one.
        for day in [day_of(at), day_of(ahead_from)] {
            midnights::delete(day, tenant, rows);
        }
        let (now, restored) = (quarter_of(at), self.day_before_gap.take());
        for (_, to) in self.uncounted.iter_mut().filter(|(from, _)| *from == 0) {
            *to = now.min(*to);
        }
        self.uncounted.push((if restored.is_some() { now } else { 0 }, now));
        self.uncounted.push((quarter_of(ahead_from), self.quarter));
        self.uncounted.sort_unstable();
        while self.uncounted.len() > UNCOUNTED_RANGES_MAX {
            let first = self.uncounted.remove(0);
            self.uncounted[0] = (first.0, first.1.max(self.uncounted[0].1));
        }
        self.hourly_until = self.hourly_until.min(before.at);
        self.day = restored.unwrap_or_else(|| UsageDay::without_activity(day_of(at), *before, self.registered));
        self.day_before_gap = self.open(at, (tenant, before), rows);
    }

    /// The current day, including the current quarter-hour up to `reading`.
    pub fn today(&self, reading: &MeterReading) -> UsageDay {
        let mut day = self.day.clone();
        day.push(&QuarterChanges {
            index: (self.quarter % QUARTERS_PER_DAY) as u8,
            elapsed_ms: reading.at.0.wrapping_sub(self.opening.at.0),
            connections: reading.connections,
            added: reading.totals.minus(&self.opening.totals),
            registered: self.registered,
            last_active: self.last_active.iter().map(|(age, count)| (*age, *count)).collect(),
        });
        day
    }

    /// Whether all activity from the quarter-hour `from` until before `to` was counted.
    pub fn has_counted(&self, from: u32, to: u32) -> bool {
        self.uncounted.iter().all(|range| to <= range.0 || range.1 < from)
    }

    /// See [`crate::api::PeriodUsage::split_balance`].
    pub fn split_balance(&self, before: u32) -> i64 {
        let earlier = self.splits.iter().filter(|(quarter, _)| *quarter < before);
        earlier.fold(0, |sum, (_, weight)| sum.wrapping_add(*weight))
    }

    pub fn drain(&mut self, tenant: TenantId, rows: &mut RowWriter<'_>) {
        rows.put(head_key(rows.space, tenant), codec::encode(self));
        self.deleted.clear();
        self.is_dirty = false;
        if std::mem::take(&mut self.is_day_dirty) {
            rows.put(day_key(rows.space, tenant, self.day.number), self.day.row.clone());
        }
    }
}

fn day_of(at: Timestamp) -> u32 {
    quarter_of(at) / QUARTERS_PER_DAY
}

pub(super) fn head_key(space: KeySpace, tenant: TenantId) -> Vec<u8> {
    space.key_with(RowKind::UsageQuarter, &[&tenant.0.to_be_bytes()])
}
