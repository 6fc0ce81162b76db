//! The stored form of one UTC day of a tenant's usage in a shard: the state at its start, followed by the changes of
//! each quarter-hour that had an event (`docs/internals/adr/0152`). The order of fields is part of the storage format.

use std::collections::BTreeMap;
use std::io;

use actors::id::TenantId;
use actors::usage::{DAY_MS, QUARTER_MS};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::ledger::MeterReading;
use crate::api::{UsageCounts, USAGE_RETENTION_MS};
use crate::keys::KeySpace;
use crate::shard::rows::invalid;
use crate::state_kinds::RowKind;

pub(super) const QUARTERS_PER_DAY: u32 = (DAY_MS / QUARTER_MS) as u32;
/// An earlier activity is before every period that can be reported.
pub(super) const AGE_MAX: u32 = ((USAGE_RETENTION_MS + 2 * DAY_MS) / QUARTER_MS) as u32;

/// Numbers of devices by the age of their last activity in quarter-hours, youngest first. They can be negative.
type DevicesByAge = Vec<(u32, i32)>;

#[derive(Debug, Default, Serialize, Deserialize)]
struct DayStart {
    reading: MeterReading,
    registered: u64,
    /// Includes deleted devices.
    last_active: DevicesByAge,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct QuarterChanges {
    /// Within the day. It is the first byte, so a reader can stop without decoding the rest.
    pub index: u8,
    pub elapsed_ms: u64,
    pub connections: i64,
    pub added: UsageCounts,
    pub registered: u64,
    pub last_active: DevicesByAge,
}

/// Kept encoded, because a replica holds one for each active tenant.
#[derive(Clone, Debug, Default)]
pub(super) struct UsageDay {
    /// Days since 1970.
    pub number: u32,
    pub row: Vec<u8>,
}

impl UsageDay {
    pub fn without_activity(number: u32, reading: MeterReading, registered: u64) -> Self {
        let start = DayStart {
            reading,
            registered,
            last_active: Vec::new(),
        };
        let row = codec::encode(&start);
        Self { number, row }
    }

    /// Fails if the row is corrupt.
    pub fn from_row(number: u32, row: Vec<u8>) -> io::Result<Self> {
        DayReader::new(number, &row)?.advance_to(u32::MAX)?;
        Ok(Self { number, row })
    }

    pub fn push(&mut self, quarter: &QuarterChanges) {
        codec::encode_into(&mut self.row, quarter);
    }

    /// The next day with an event.
    pub fn followed_by(&self, number: u32) -> Self {
        let reader = DayReader::new(self.number, &self.row).and_then(|mut it| it.advance_to(u32::MAX).map(|()| it));
        let reader = reader.expect("a day is checked when it is loaded");
        let mut by_age = BTreeMap::<u32, i32>::new();
        for (quarter, devices) in &reader.last_active {
            for (age, count) in devices {
                *by_age.entry(number * QUARTERS_PER_DAY - quarter + age).or_default() += count;
            }
        }
        let retained = by_age.into_iter().filter(|(age, count)| *age <= AGE_MAX && *count != 0);
        let start = DayStart {
            reading: reader.reading,
            registered: reader.registered,
            last_active: retained.collect(),
        };
        let row = codec::encode(&start);
        Self { number, row }
    }
}

/// The state at ascending times. It is also valid for the time between the previous stored day and this one.
pub(super) struct DayReader<'a> {
    first_quarter: u32,
    unread: &'a [u8],
    pub reading: MeterReading,
    pub registered: u64,
    /// Each with the quarter-hour to which its ages refer.
    last_active: Vec<(u32, DevicesByAge)>,
}

impl<'a> DayReader<'a> {
    pub fn new(day: u32, row: &'a [u8]) -> io::Result<Self> {
        let (start, length): (DayStart, _) = codec::decode_prefix(row).map_err(invalid)?;
        let first_quarter = day.saturating_mul(QUARTERS_PER_DAY);
        Ok(Self {
            first_quarter,
            unread: &row[length..],
            reading: start.reading,
            registered: start.registered,
            last_active: vec![(first_quarter, start.last_active)],
        })
    }

    /// Moves to the start of `quarter`.
    pub fn advance_to(&mut self, quarter: u32) -> io::Result<()> {
        while let Some(index) = self.unread.first() {
            let next = self.first_quarter + u32::from(*index);
            if next >= quarter {
                break;
            }
            let (changes, length): (QuarterChanges, _) = codec::decode_prefix(self.unread).map_err(invalid)?;
            self.unread = &self.unread[length..];
            self.reading.at.0 = self.reading.at.0.wrapping_add(changes.elapsed_ms);
            self.reading.connections = changes.connections;
            self.reading.totals.add(&changes.added);
            self.registered = changes.registered;
            self.last_active.push((next, changes.last_active));
        }
        Ok(())
    }

    /// The number of devices whose last activity so far was in the quarter-hour `from` or later.
    pub fn active_since(&self, from: u32) -> i64 {
        let recent = self.last_active.iter().rev().take_while(|(at, _)| *at >= from);
        recent
            .flat_map(|(at, devices)| devices.iter().take_while(move |(age, _)| *age <= at - from))
            .map(|(_, count)| i64::from(*count))
            .sum()
    }
}

pub(super) fn day_key(space: KeySpace, tenant: TenantId, day: u32) -> Vec<u8> {
    space.key_with(RowKind::UsageDay, &[&tenant.0.to_be_bytes(), &day.to_be_bytes()])
}
