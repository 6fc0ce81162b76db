//! Timers of devices that may not be in memory. The leader scans the due index and sends a command to each due device.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use actors::device::Command;
use actors::id::{DeviceKey, TenantId};
use actors::rules::RuleRequest;
use actors::time::Timestamp;

use super::expiry::TelemetryExpiry;
use super::size_limit::SizeCutoff;
use crate::keys::{self, DueKind, DueRow, KeyRange, KeySpace};
use crate::raft::machine::{GroupMeta, GroupShared};
use crate::storage::StateView;

/// Maximum number of devices per kind and sweep.
const SWEEP_MAX: usize = 256;
/// The limit for rule timers, which is higher because many windows end at the same time.
const RULES_SWEEP_MAX: usize = 4_096;
/// Maximum number of rows of skipped tenants that are passed per kind and sweep.
const SKIPPED_ROWS_MAX: usize = 20_000;
/// Lookahead of an idle shard.
const LOOKAHEAD_MS: u64 = 60_000;

/// The command sent to a device for each kind of due row. Telemetry is handled separately: its row holds the time of
/// the oldest message.
const DUE_COMMANDS: [(DueKind, Command); 4] = [
    (DueKind::SessionExpiry, Command::ExpireSession),
    (DueKind::Will, Command::PublishWill),
    (DueKind::Messages, Command::MaintainMessages),
    (DueKind::Rules, Command::Rules(RuleRequest::Reevaluate)),
];

/// The result of a sweep. Each device makes the final decision.
#[derive(Default)]
pub struct DueWork {
    pub commands: Vec<(DeviceKey, Command)>,
    /// The input of [`TelemetryExpiry::trims`].
    pub expired: Vec<DueRow>,
}

/// State of the periodic scan of the due index. Each sweep resumes where the previous one ended, so rows that remain
/// due do not starve the others.
#[derive(Default)]
pub struct DueSweeper {
    /// Per kind, the last row scanned, if more rows followed it.
    last: BTreeMap<u8, Vec<u8>>,
    /// The applied index at the last sweep.
    applied: u64,
    /// Nothing is due in this interval unless more entries are applied.
    nothing_due: Option<Range<Timestamp>>,
    skipped: BTreeSet<TenantId>,
    /// The shortest age limit in milliseconds and the cutoff at the last sweep.
    limits: (u64, Option<SizeCutoff>),
    /// Rows that the current sweep of the telemetry has read needlessly, because their tenant has a longer limit.
    early_rows: u64,
    /// The pause after such a pass.
    telemetry_pause: Range<Timestamp>,
}

impl DueSweeper {
    pub fn sweep(&mut self, shared: &GroupShared, expiry: &TelemetryExpiry) -> io::Result<DueWork> {
        let shortest = expiry.shortest();
        let limits = (shortest.age_ms(), expiry.cutoff);
        if std::mem::replace(&mut self.limits, limits) != limits {
            self.telemetry_pause = Range::default();
            self.nothing_due = None;
        }
        let (now, applied) = (expiry.now, shared.with_meta(GroupMeta::applied_index));
        let is_unchanged = std::mem::replace(&mut self.applied, applied) == applied;
        let mut due = DueWork::default();
        if is_unchanged
            && self
                .nothing_due
                .as_ref()
                .is_some_and(|nothing_due| nothing_due.contains(&now))
        {
            return Ok(due);
        }
        let (space, view) = shared.pinned_index(KeySpace::due_index)?;
        for (kind, command) in DUE_COMMANDS {
            let rows = self.due_before(space, &*view, kind, now, &|_| true)?;
            due.commands
                .extend(rows.into_iter().map(|row| (row.device, command.clone())));
        }
        let age_ms = shortest.trim_age_ms();
        if !self.telemetry_pause.contains(&now) || expiry.is_pressing() {
            let is_due = |row: &DueRow| row.at <= now.minus_millis(expiry.of_tenant(row.device.tenant).trim_age_ms());
            due.expired = self.due_before(space, &*view, DueKind::Telemetry, now.minus_millis(age_ms), &is_due)?;
            if !self.last.contains_key(&(DueKind::Telemetry as u8)) {
                // The index is ordered by time, not by tenant. A millisecond per row bounds the cost of that.
                let pause_ms = std::mem::take(&mut self.early_rows).min(LOOKAHEAD_MS);
                self.telemetry_pause = now..now.plus_millis(pause_ms);
            }
        }
        self.nothing_due = None;
        if is_unchanged {
            self.nothing_due = Some(now..next_due(space, &*view, now, age_ms)?);
        }
        Ok(due)
    }

    /// Leaves the timers of these tenants to another stamp.
    pub fn skip_tenants(&mut self, tenants: BTreeSet<TenantId>) {
        self.skipped = tenants;
    }

    /// Whether nothing was applied between the last two sweeps.
    pub fn is_idle(&self) -> bool {
        self.nothing_due.is_some()
    }

    fn due_before(
        &mut self,
        space: KeySpace,
        view: &dyn StateView,
        kind: DueKind,
        before: Timestamp,
        is_due: &dyn Fn(&DueRow) -> bool,
    ) -> io::Result<Vec<DueRow>> {
        let KeyRange { mut from, to } = space.due_until(kind, before);
        if let Some(last) = self
            .last
            .remove(&(kind as u8))
            .filter(|last| from < *last && *last < to)
        {
            // The smallest key after `last`.
            from = [last, vec![0]].concat();
        }
        let limit = match kind {
            DueKind::Rules => RULES_SWEEP_MAX,
            _ => SWEEP_MAX,
        };
        let (mut found, mut last, mut skipped) = (Vec::new(), None, 0);
        view.scan(&from, &to, &mut |row, _| {
            if keys::parse_index_tenant(row).is_some_and(|tenant| self.skipped.contains(&tenant)) {
                skipped += 1
            } else if let Some(due) = keys::parse_due(row).filter(is_due) {
                found.push(due);
            } else {
                skipped += 1;
                self.early_rows += 1;
            }
            let full = found.len() >= limit || skipped >= SKIPPED_ROWS_MAX;
            last = full.then(|| row.to_vec());
            !full
        })?;
        self.last.extend(last.map(|last| (kind as u8, last)));
        Ok(found)
    }
}

/// Returns when the first row is due, at most the end of the lookahead.
fn next_due(space: KeySpace, view: &dyn StateView, now: Timestamp, telemetry_age_ms: u64) -> io::Result<Timestamp> {
    let mut next = now.plus_millis(LOOKAHEAD_MS);
    let kinds = DUE_COMMANDS.map(|(kind, _)| (kind, 0)).into_iter();
    for (kind, after_ms) in kinds.chain([(DueKind::Telemetry, telemetry_age_ms)]) {
        let KeyRange { from, to } = space.due_until(kind, next.minus_millis(after_ms));
        view.scan(&from, &to, &mut |row, _| {
            next = keys::parse_due(row).map_or(now, |due| next.min(due.at.plus_millis(after_ms)));
            false
        })?;
    }
    Ok(next)
}
