//! An index of the finished days that are expensive to read: the state at the midnight of each time zone. The midnights
//! of one zone are adjacent, so a year of days is a few short scans (`docs/internals/adr/0152`). A boundary without a
//! row is read from its day, with the same result.

use std::io;

use actors::id::TenantId;
use actors::usage::DAY_MS;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::day::{DayReader, UsageDay, QUARTERS_PER_DAY};
use super::ledger::MeterReading;
use super::query::BoundaryState;
use crate::api::USAGE_RETENTION_MS;
use crate::keys::{KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::shard::rows::invalid;
use crate::state_kinds::RowKind;
use crate::storage::StateView;

/// A smaller day has about ten quarter-hours with events, and is not indexed.
const DAY_BYTES_MIN: usize = 256;
/// The quarter-hours of a UTC day, other than whole hours, at which a day begins somewhere.
const OTHER_MIDNIGHTS: [u32; 13] = [10, 14, 38, 41, 45, 54, 58, 61, 70, 73, 74, 78, 82];
/// The lengths of a day and a month without a change to or from daylight saving time.
const PERIOD_DAYS: [u32; 5] = [1, 28, 29, 30, 31];
/// Rows expire together in blocks of this many days.
const BLOCK_DAYS: u32 = 64;

/// The order of fields is part of the storage format.
#[derive(Serialize, Deserialize)]
struct MidnightRow {
    reading: MeterReading,
    registered: u64,
    /// In each of the [`PERIOD_DAYS`] before.
    active: [i64; PERIOD_DAYS.len()],
}

pub(super) fn write(day: &UsageDay, tenant: TenantId, rows: &mut RowWriter<'_>) {
    if day.row.len() < DAY_BYTES_MIN {
        return;
    }
    let mut reader = DayReader::new(day.number, &day.row).expect("a day is checked when it is loaded");
    for quarter in midnights_of(day.number) {
        reader.advance_to(quarter).expect("a day is checked when it is loaded");
        let row = MidnightRow {
            reading: reader.reading,
            registered: reader.registered,
            active: PERIOD_DAYS.map(|days| reader.active_since(quarter.saturating_sub(days * QUARTERS_PER_DAY))),
        };
        rows.put(row_key(rows.space, tenant, quarter), codec::encode(&row));
    }
}

pub(super) fn delete(day: u32, tenant: TenantId, rows: &mut RowWriter<'_>) {
    midnights_of(day).for_each(|quarter| rows.delete(row_key(rows.space, tenant, quarter)));
}

/// The blocks that end before `day`.
pub(super) fn expired(space: KeySpace, tenant: TenantId, day: u32) -> KeyRange {
    let first_days = [0, day / BLOCK_DAYS * BLOCK_DAYS];
    let [from, to] = first_days.map(|day| row_key(space, tenant, day * QUARTERS_PER_DAY));
    KeyRange { from, to }
}

/// Fills in the missing `states` that the index has. `boundaries` are ascending quarter-hours.
pub(super) fn read(
    (view, space): (&dyn StateView, KeySpace),
    (tenant, today): (TenantId, u32),
    boundaries: &[u32],
    states: &mut [Option<BoundaryState>],
) -> io::Result<()> {
    let days = today.saturating_sub((USAGE_RETENTION_MS / DAY_MS) as u32)..today;
    // Each has the index of a boundary, and that of the length of the period before it.
    let wanted = (1..boundaries.len()).filter_map(|index| {
        let (quarter, length) = (boundaries[index], boundaries[index] - boundaries[index - 1]);
        let length = PERIOD_DAYS.iter().position(|days| days * QUARTERS_PER_DAY == length)?;
        let is_indexed = is_midnight(quarter) && days.contains(&(quarter / QUARTERS_PER_DAY));
        (is_indexed && states[index].is_none()).then_some((index, length))
    });
    let wanted = Vec::from_iter(wanted);
    let is_next_row =
        |before: u32, after: u32| after == before + QUARTERS_PER_DAY && block_of(before) == block_of(after);
    for run in wanted.chunk_by(|a, b| is_next_row(boundaries[a.0], boundaries[b.0])) {
        let mut fill = |(index, length): (usize, usize), row: &[u8]| -> io::Result<()> {
            let row: MidnightRow = codec::decode(row).map_err(invalid)?;
            states[index] = Some(BoundaryState {
                reading: row.reading,
                registered: row.registered,
                active: row.active[length],
                is_rounded: false,
            });
            Ok(())
        };
        let (first, last) = (boundaries[run[0].0], boundaries[run[run.len() - 1].0]);
        let from = row_key(space, tenant, first);
        if first == last {
            view.get(&from)?.map_or(Ok(()), |row| fill(run[0], &row))?;
            continue;
        }
        let (to, mut result) = ([row_key(space, tenant, last), vec![0]].concat(), Ok(()));
        view.scan(&from, &to, &mut |key, row| {
            let day = key.last_chunk().map_or(0, |day| u32::from_be_bytes(*day));
            if let Some(wanted) = run.get(day.wrapping_sub(first / QUARTERS_PER_DAY) as usize) {
                result = fill(*wanted, row);
            }
            result.is_ok()
        })?;
        result?;
    }
    Ok(())
}

fn is_midnight(quarter: u32) -> bool {
    quarter.is_multiple_of(4) || OTHER_MIDNIGHTS.contains(&(quarter % QUARTERS_PER_DAY))
}

fn midnights_of(day: u32) -> impl Iterator<Item = u32> {
    (day * QUARTERS_PER_DAY..(day + 1) * QUARTERS_PER_DAY).filter(|quarter| is_midnight(*quarter))
}

fn block_of(quarter: u32) -> u32 {
    quarter / QUARTERS_PER_DAY / BLOCK_DAYS
}

fn row_key(space: KeySpace, tenant: TenantId, quarter: u32) -> Vec<u8> {
    space.key_with(
        RowKind::UsageMidnight,
        &[
            &tenant.0.to_be_bytes(),
            &block_of(quarter).to_be_bytes(),
            &[(quarter % QUARTERS_PER_DAY) as u8],
            &(quarter / QUARTERS_PER_DAY).to_be_bytes(),
        ],
    )
}
