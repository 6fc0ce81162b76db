//! The stored counts of an SLO: running totals, and the interval between two evaluations around each minute and hour.
//! The order of fields and variants is part of the storage format.

use std::collections::BTreeMap;
use std::io;

use actors::id::{GatewayId, TenantId};
use actors::time::Timestamp;
use actors::usage::{DAY_MS, HOUR_MS};
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::definition::WINDOW_MAX;
use super::{BudgetingMethod, EventCounts};
use crate::keys::{self, KeyRange, KeySpace};
use crate::state_kinds::RowKind;
use crate::storage::{StateOp, StateView};

pub const MINUTE_MS: u64 = 60_000;
/// Midnight is at a multiple of this in every time zone.
pub const QUARTER_HOUR_MS: u64 = 15 * MINUTE_MS;
pub const MINUTE_RETENTION_MS: u64 = 3 * DAY_MS;
pub const RETENTION_MS: u64 = WINDOW_MAX.as_millis() as u64;
/// Each resolution with its retention.
const RESOLUTIONS: [(u64, u64); 2] = [(MINUTE_MS, MINUTE_RETENTION_MS), (HOUR_MS, RETENTION_MS)];

pub type SloKey = (TenantId, String);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SloTotals {
    /// A time; in a difference, its length.
    pub time_ms: u64,
    pub events: EventCounts,
    pub minutes: EventCounts,
    pub down_ms: u64,
}

impl SloTotals {
    fn combine(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            time_ms: with(self.time_ms, other.time_ms),
            events: self.events.combine(other.events, &with),
            minutes: self.minutes.combine(other.minutes, &with),
            down_ms: with(self.down_ms, other.down_ms),
        }
    }

    pub fn since(self, earlier: Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    pub fn counts(self, method: BudgetingMethod) -> EventCounts {
        match method {
            BudgetingMethod::Occurrences => self.events,
            BudgetingMethod::Timeslices => self.minutes,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SloHead {
    pub since: Timestamp,
    pub totals: SloTotals,
    /// The totals when the unfinished minute began.
    pub minute_start: SloTotals,
    /// The counts of each process that `totals` includes, most recently seen first.
    pub cursors: Vec<(GatewayId, EventCounts)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SloUpdate {
    Delete,
    Advance {
        previous: SloTotals,
        head: Box<SloHead>,
    },
    /// Stores the interval around a quarter of an hour among the hours. Requires [`actors::level::Level::SLO_PERIODS`].
    QuarterHour {
        previous: SloTotals,
        totals: SloTotals,
    },
}

impl SloHead {
    pub fn new(since: Timestamp) -> Self {
        let totals = SloTotals {
            time_ms: since.0,
            ..SloTotals::default()
        };
        Self {
            since,
            totals,
            minute_start: totals,
            cursors: Vec::new(),
        }
    }
}

impl SloUpdate {
    /// The update that accompanies an advance from `previous` to `totals`, if it passes a quarter of an hour.
    pub fn quarter_hour(previous: SloTotals, totals: SloTotals) -> Option<Self> {
        let is_passed = totals.time_ms / QUARTER_HOUR_MS > previous.time_ms / QUARTER_HOUR_MS;
        is_passed.then_some(Self::QuarterHour { previous, totals })
    }

    pub fn evaluated_at(&self) -> Option<Timestamp> {
        match self {
            Self::Delete | Self::QuarterHour { .. } => None,
            Self::Advance { head, .. } => Some(Timestamp(head.totals.time_ms)),
        }
    }

    /// An update replaces the head together with its cursors, so applying a stale one loses and repeats no event.
    pub fn row_changes(&self, space: KeySpace, slo: &SloKey) -> Vec<StateOp> {
        if let Self::QuarterHour { previous, totals } = self {
            let key = interval_key(space, slo, HOUR_MS, totals.time_ms / QUARTER_HOUR_MS * QUARTER_HOUR_MS);
            let value = codec::encode(&(previous, totals));
            return vec![StateOp::Put { key, value }];
        }
        let Self::Advance { previous, head } = self else {
            let (from, to) = (
                interval_key(space, slo, 0, 0),
                interval_key(space, slo, HOUR_MS, u64::MAX),
            );
            return vec![
                StateOp::Delete {
                    key: head_key(space, slo),
                },
                StateOp::DeleteRange { from, to },
            ];
        };
        let mut ops = vec![StateOp::Put {
            key: head_key(space, slo),
            value: codec::encode(head),
        }];
        let (from, to) = (previous.time_ms, head.totals.time_ms);
        for (step, retention) in RESOLUTIONS {
            let key = |time| interval_key(space, slo, step, time);
            if to / step > from / step {
                ops.push(StateOp::Put {
                    key: key(to / step * step),
                    value: codec::encode(&(previous, head.totals)),
                });
            }
            if to / DAY_MS > from / DAY_MS {
                ops.push(StateOp::DeleteRange {
                    from: key(0),
                    to: key(from.saturating_sub(retention + step)),
                });
            }
        }
        ops
    }
}

/// Reads histories. Methods block, and fail on a disk error or corrupt data.
pub struct SloHistory<'a> {
    pub view: &'a dyn StateView,
    pub space: KeySpace,
}

impl SloHistory<'_> {
    pub fn head(&self, slo: &SloKey) -> io::Result<Option<SloHead>> {
        self.view
            .get(&head_key(self.space, slo))?
            .map(|bytes| codec::decode(&bytes).map_err(io::Error::other))
            .transpose()
    }

    pub fn heads(&self) -> io::Result<BTreeMap<SloKey, SloHead>> {
        let (KeyRange { from, to }, mut heads) = (self.space.range(RowKind::SloHead), Vec::new());
        self.view.scan(&from, &to, &mut |key, value| {
            let slo = keys::after_kind(key, RowKind::SloHead).and_then(<[u8]>::split_first_chunk);
            let slo = slo.map(|(tenant, name)| {
                (
                    TenantId(u32::from_be_bytes(*tenant)),
                    String::from_utf8_lossy(name).into_owned(),
                )
            });
            heads.push(slo.zip(codec::decode(value).ok()));
            true
        })?;
        heads
            .into_iter()
            .collect::<Option<_>>()
            .ok_or_else(|| io::Error::other("failed to decode the counts of an SLO"))
    }

    /// The counts of the `length_ms` before the last evaluation, extended back to a whole minute or hour.
    pub fn window(&self, slo: &SloKey, head: &SloHead, length_ms: u64) -> io::Result<SloTotals> {
        let step = if length_ms <= RESOLUTIONS[0].1 {
            MINUTE_MS
        } else {
            HOUR_MS
        };
        let start = head.totals.time_ms.saturating_sub(length_ms) / step * step;
        let interval = if start > head.since.0 {
            self.interval_from(slo, step, start)?
        } else {
            None
        };
        let earlier = interval.map_or(SloHead::new(head.since).totals, |it| interpolate(it, start));
        Ok(head.totals.since(earlier))
    }

    /// The running totals at a time. Their `time_ms` tells for which time they hold: the start or the end of the
    /// history if the time is outside it, and otherwise the last stored minute, quarter of an hour or hour before it.
    pub fn totals_at(&self, slo: &SloKey, head: &SloHead, time_ms: u64) -> io::Result<SloTotals> {
        let first = SloHead::new(head.since).totals;
        if time_ms >= head.totals.time_ms {
            return Ok(head.totals);
        }
        let mut oldest = None;
        for (step, rounding) in [(MINUTE_MS, MINUTE_MS), (HOUR_MS, QUARTER_HOUR_MS), (HOUR_MS, HOUR_MS)] {
            let time_ms = time_ms / rounding * rounding;
            if time_ms <= head.since.0 && head.since.0 + RETENTION_MS >= head.totals.time_ms {
                return Ok(first);
            }
            oldest = self.interval_from(slo, step, time_ms)?;
            if let Some(interval) = oldest.filter(|(before, _)| before.time_ms <= time_ms) {
                return Ok(interpolate(interval, time_ms));
            }
        }
        Ok(oldest.map_or(head.totals, |(before, _)| before))
    }

    /// The evaluations around the first stored time that is not before `time_ms`.
    fn interval_from(&self, slo: &SloKey, step_ms: u64, time_ms: u64) -> io::Result<Option<(SloTotals, SloTotals)>> {
        let [from, to] = [time_ms, u64::MAX].map(|time| interval_key(self.space, slo, step_ms, time));
        let row = self.view.first(&from, &to)?;
        row.map(|(_, bytes)| codec::decode(&bytes).map_err(io::Error::other))
            .transpose()
    }
}

/// Spreads the bad events of an outage over its duration.
fn interpolate((before, after): (SloTotals, SloTotals), time_ms: u64) -> SloTotals {
    let interval = after.since(before);
    let part = time_ms.saturating_sub(before.time_ms) as f64 / interval.time_ms.max(1) as f64;
    before.combine(interval, |base, growth| base + (growth as f64 * part).round() as u64)
}

fn head_key(space: KeySpace, (tenant, name): &SloKey) -> Vec<u8> {
    space.key_with(RowKind::SloHead, &[&tenant.0.to_be_bytes(), name.as_bytes()])
}

fn interval_key(space: KeySpace, (tenant, name): &SloKey, step_ms: u64, time_ms: u64) -> Vec<u8> {
    let resolution = [0, (step_ms / MINUTE_MS) as u8];
    space.key_with(
        RowKind::SloInterval,
        &[
            &tenant.0.to_be_bytes(),
            name.as_bytes(),
            &resolution,
            &time_ms.to_be_bytes(),
        ],
    )
}
