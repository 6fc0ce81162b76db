//! Reads usage. The usage of a period is the difference between two readings, so its length does not affect the cost.
//!
//! The functions block, and fail on a disk error or corrupt data.

use std::io;

use actors::id::TenantId;
use actors::time::Timestamp;
use actors::usage::{DAY_MS, HOUR_MS};
use actors::wire::codec;

use super::ledger::{head_key, reading_key, MeterReading, UsageLedger, HEARTBEAT_AFTER_MS};
use crate::api::{UsageCounts, UsageReport};
use crate::keys::{KeyRange, KeySpace};
use crate::shard::rows::invalid;
use crate::state_kinds::RowKind;
use crate::storage::StateView;

/// Stepping over more rows than this costs more than a seek.
const SKIPPED_ROWS_MAX: u64 = 8;

/// The usage between consecutive `boundaries`, which are ascending whole hours.
pub fn read(
    view: &dyn StateView,
    space: KeySpace,
    tenants: &[TenantId],
    boundaries: &[Timestamp],
    now: Timestamp,
) -> io::Result<UsageReport> {
    let mut report = UsageReport::default();
    if view.get(&space.key(RowKind::MeteringEnabled))?.is_none() {
        report.counted_since = Some(now);
    }
    for &tenant in tenants {
        let Some(head) = view.get(&head_key(space, tenant))? else {
            continue;
        };
        let ledger: UsageLedger = codec::decode(&head).map_err(invalid)?;
        report.counted_since = report.counted_since.max(ledger.counted_since);
        let readings = readings_at(view, space, &ledger, boundaries)?;
        let totals: Vec<_> = readings
            .iter()
            .zip(boundaries)
            .map(|(reading, time)| reading.totals_at(now.min(*time)))
            .collect();
        let periods = (0..)
            .zip(totals.windows(2))
            .map(|(index, pair)| ((tenant, index), pair[1].since(&pair[0])));
        report
            .periods
            .extend(periods.filter(|(_, counts)| *counts != UsageCounts::default()));
    }
    Ok(report)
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
