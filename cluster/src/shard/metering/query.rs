//! Reads usage. The usage of a period is the difference between two readings, so its length does not affect the cost.
//!
//! The functions block, and fail on a disk error or corrupt data.

use std::io;

use actors::id::TenantId;
use actors::time::Timestamp;
use actors::usage::{quarter_of, DAY_MS, HOUR_MS};
use actors::wire::codec;

use super::day::{day_key, DayReader, QUARTERS_PER_DAY};
use super::ledger::{reading_key, MeterReading, UsageLedger, HEARTBEAT_AFTER_MS};
use super::midnights;
use super::quarters::QuarterLedger;
use crate::api::{PeriodUsage, UsageCounts, UsageReport};
use crate::keys::{KeyRange, KeySpace};
use crate::shard::census::TenantDeviceCounts;
use crate::shard::rows::invalid;
use crate::state_kinds::RowKind;
use crate::storage::StateView;

/// Stepping over more rows than this costs more than a seek.
const SKIPPED_ROWS_MAX: u64 = 8;

/// A tenant's state at the start of a quarter-hour.
#[derive(Clone, Copy)]
pub(super) struct BoundaryState {
    pub reading: MeterReading,
    pub registered: u64,
    /// Since the previous boundary.
    pub active: i64,
    pub is_rounded: bool,
}

/// The usage between consecutive `boundaries`, which are ascending quarter-hours.
pub fn read(
    view: &dyn StateView,
    space: KeySpace,
    tenants: &[TenantId],
    boundaries: &[Timestamp],
    now: Timestamp,
) -> io::Result<UsageReport> {
    let mut report: UsageReport = UsageReport::default();
    if view.get(&space.key(RowKind::MeteringEnabled))?.is_none() {
        report.counted_since = Some(now);
    }
    let (census, mut periods) = (TenantDeviceCounts::read(view, space)?, Vec::new());
    let starts = Vec::from_iter(boundaries.iter().copied().map(quarter_of));
    for &tenant in tenants {
        let mut ledger = UsageLedger::load(view, space, tenant)?;
        report.counted_since = report.counted_since.max(ledger.counted_since);
        // Without one, the tenant has had no event since the shard began to count devices.
        let stored = ledger.quarters.take();
        let quarters = stored.unwrap_or_else(|| QuarterLedger::new(ledger.current, census.of(tenant)));
        let hourly = boundaries.partition_point(|time| *time <= quarters.hourly_until);
        let hourly = hourly_states(view, space, &ledger, &boundaries[..hourly])?;
        let mut states = Vec::from_iter(hourly.into_iter().map(Some));
        states.resize(boundaries.len(), None);
        midnights::read(
            (view, space),
            (tenant, quarters.quarter / QUARTERS_PER_DAY),
            &starts,
            &mut states,
        )?;
        read_days((view, space), (&ledger, &quarters), &starts, &mut states)?;
        let states = Vec::from_iter(states.into_iter().flatten());
        for (index, (times, states)) in (0..).zip(boundaries.windows(2).zip(states.windows(2))) {
            let [before, after] = [0, 1].map(|end| states[end].reading.totals_at(now.min(times[end])));
            let [from, to] = [times[0], times[1]].map(quarter_of);
            let period = PeriodUsage {
                counts: after.since(&before),
                active_devices: states[1].active,
                registered_devices: states[1].registered as i64,
                lacks_active_devices: !quarters.has_counted(from, to),
                lacks_registered_devices: times[1] <= quarters.hourly_until,
                is_rounded: states[0].is_rounded || states[1].is_rounded,
                split_balance: quarters.split_balance(to),
                failover: quarters.failovers.within(from, to),
            };
            periods.extend((period != PeriodUsage::default()).then_some(((tenant, index), period)));
        }
    }
    report.periods = periods.into_iter().collect();
    Ok(report)
}

/// Fills in all missing `states`. `boundaries` are ascending quarter-hours.
fn read_days(
    (view, space): (&dyn StateView, KeySpace),
    (ledger, quarters): (&UsageLedger, &QuarterLedger),
    boundaries: &[u32],
    states: &mut [Option<BoundaryState>],
) -> io::Result<()> {
    // The next one is last.
    let mut missing = Vec::from_iter((0..states.len()).rev().filter(|index| states[*index].is_none()));
    let next_day = |missing: &[usize]| missing.last().map(|index| boundaries[*index] / QUARTERS_PER_DAY);
    let mut add = |(day, row): (u32, &[u8]), last_day: u32, missing: &mut Vec<usize>| -> io::Result<()> {
        let mut reader = DayReader::new(day, row)?;
        while let Some(index) = missing.pop_if(|index| boundaries[*index] / QUARTERS_PER_DAY <= last_day) {
            reader.advance_to(boundaries[index])?;
            states[index] = Some(BoundaryState {
                reading: reader.reading,
                registered: reader.registered,
                active: index.checked_sub(1).map_or(0, |it| reader.active_since(boundaries[it])),
                is_rounded: false,
            });
        }
        Ok(())
    };
    let today = quarters.today(&ledger.current);
    while let Some(first) = next_day(&missing).filter(|day| *day < today.number) {
        let [from, to] = [first, today.number].map(|day| day_key(space, ledger.tenant, day));
        let (before, mut result) = (missing.len(), Ok(()));
        view.scan(&from, &to, &mut |key, row| {
            let day = key.last_chunk().map_or(0, |day| u32::from_be_bytes(*day));
            if next_day(&missing).is_some_and(|next| next <= day) {
                result = add((day, row), day, &mut missing);
            }
            result.is_ok() && next_day(&missing).is_some_and(|next| u64::from(next - day) <= SKIPPED_ROWS_MAX)
        })?;
        result?;
        if missing.len() == before {
            break;
        }
    }
    add((today.number, &today.row), u32::MAX, &mut missing)
}

/// The states at times that were metered only by the hour.
fn hourly_states(
    view: &dyn StateView,
    space: KeySpace,
    ledger: &UsageLedger,
    times: &[Timestamp],
) -> io::Result<Vec<BoundaryState>> {
    let [starts, ends] = [0, HOUR_MS - 1].map(|shift| {
        let hours = times.iter().map(|time| Timestamp((time.0 + shift) / HOUR_MS * HOUR_MS));
        hours.collect::<Vec<_>>()
    });
    let readings = readings_at(view, space, ledger, &starts)?;
    let later = if starts == ends {
        Vec::new()
    } else {
        readings_at(view, space, ledger, &ends)?
    };
    let states = readings.into_iter().enumerate().map(|(index, reading)| BoundaryState {
        reading,
        registered: 0,
        active: 0,
        is_rounded: later.get(index).is_some_and(|later| later.at != reading.at),
    });
    Ok(states.collect())
}

fn readings_at(
    view: &dyn StateView,
    space: KeySpace,
    ledger: &UsageLedger,
    times: &[Timestamp],
) -> io::Result<Vec<MeterReading>> {
    let mut readings = Vec::with_capacity(times.len());
    while let Some(first) = times.get(readings.len()).filter(|time| **time <= ledger.current.at) {
        let is_daily = times[readings.len()..]
            .iter()
            .take(2)
            .all(|time| time.0.is_multiple_of(DAY_MS));
        let (step, known) = (if is_daily { DAY_MS } else { HOUR_MS }, readings.len());
        let [from, to] = [first.0, u64::MAX].map(|time| reading_key(space, ledger.tenant, step, time));
        let mut is_corrupt = false;
        view.scan(&from, &to, &mut |key, value| {
            let (Some(time), Ok(reading)) = (key.last_chunk().map(|it| u64::from_be_bytes(*it)), codec::decode(value))
            else {
                is_corrupt = true;
                return false;
            };
            let next = |index: usize| times.get(index).filter(|next| next.0.is_multiple_of(step));
            while next(readings.len()).is_some_and(|next| next.0 <= time) {
                readings.push(reading);
            }
            next(readings.len()).is_some_and(|next| next.0 <= time + SKIPPED_ROWS_MAX * step)
        })?;
        if is_corrupt {
            return Err(invalid("failed to decode a usage reading"));
        } else if readings.len() == known {
            break;
        }
    }
    readings.resize(times.len(), ledger.current);
    Ok(readings)
}

/// The tenants whose connections would soon stop counting.
pub fn heartbeats_due(view: &dyn StateView, space: KeySpace, now: Timestamp) -> io::Result<Vec<TenantId>> {
    let (KeyRange { from, to }, mut due) = (space.range(RowKind::UsageHead), Vec::new());
    view.scan(&from, &to, &mut |_, value| {
        let is_due =
            |it: &UsageLedger| it.current.connections != 0 && it.current.at.0.abs_diff(now.0) >= HEARTBEAT_AFTER_MS;
        due.extend(codec::decode(value).ok().filter(is_due).map(|ledger| ledger.tenant));
        true
    })?;
    Ok(due)
}

/// The running totals of each tenant.
pub fn totals(view: &dyn StateView, space: KeySpace) -> io::Result<Vec<UsageCounts>> {
    let KeyRange { from, to } = space.range(RowKind::UsageHead);
    let mut totals = Vec::new();
    view.scan(&from, &to, &mut |_, value| {
        totals.push(
            codec::decode::<UsageLedger>(value)
                .map(|ledger| ledger.current.totals)
                .map_err(invalid),
        );
        true
    })?;
    totals.into_iter().collect()
}
