//! The age limit of telemetry. Reads hide a message as soon as it expires, but a device is trimmed only when a part of
//! its retention period has expired, because each trim costs a state load and a log entry.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::device::{Command, TelemetryHead};
use actors::id::{DeviceKey, TenantId};
use actors::retention::RetentionState;
use actors::shell::LivePolicy;
use actors::time::{Clock, ClockSteps, Timestamp};

use super::size_limit::SizeCutoff;
use super::{packs, rows};
use crate::keys::{DueRow, KeySpace};
use crate::raft::machine::GroupShared;
use crate::storage::StateView;

/// Expired messages are stored for up to one part in this many of the retention period.
const DELAY_DIVISOR: u64 = 16;
/// The least delay, unless the retention period itself is shorter.
const DELAY_MIN_MS: u64 = 60_000;
/// Maximum number of messages scanned per trim.
const TRIM_MESSAGES_MAX: usize = 10_000;
/// A sweep trims no further device after this many messages, unless trimming has fallen behind. Devices that started
/// together become due together.
const TRIMMED_MESSAGES_MAX: usize = 2_000;
/// The cost of reading a device from disk, in equivalent messages.
const TRIM_COST_MESSAGES: usize = 100;

struct TrimScan {
    command: Option<Command>,
    messages: usize,
    /// Buffered changes cannot alter the result.
    is_conclusive: bool,
}

/// The age limits at one moment. Unless a method says otherwise, it uses that of the cluster; see [`Self::of_tenant`].
#[derive(Clone)]
pub struct TelemetryExpiry {
    pub now: Timestamp,
    steps: ClockSteps,
    age_ms: u64,
    is_delayed: bool,
    accepts_cutoff: bool,
    pub cutoff: Option<SizeCutoff>,
    /// The source of the tenants' own limits.
    retention: Option<Arc<RetentionState>>,
}

impl TelemetryExpiry {
    pub fn new(now: Timestamp, steps: ClockSteps, age_max: Duration) -> Self {
        Self {
            now,
            steps,
            age_ms: millis(age_max),
            is_delayed: true,
            accepts_cutoff: true,
            cutoff: None,
            retention: None,
        }
    }

    /// Nothing expires unless `retention` permits deletion.
    pub fn under(now: Timestamp, steps: ClockSteps, retention: Arc<RetentionState>) -> Self {
        let retention = Some(retention).filter(|it| it.may_delete());
        let limits = retention.as_ref().map(|it| it.limits);
        Self {
            accepts_cutoff: limits.is_some_and(|it| it.telemetry_bytes.is_some()),
            retention,
            ..Self::new(now, steps, limits.map_or(Duration::MAX, |it| it.telemetry_age))
        }
    }

    /// Returns `None` while the clock cannot be trusted.
    pub fn current(clock: &dyn Clock, policy: &LivePolicy) -> Option<Self> {
        clock
            .is_settled()
            .then(|| Self::under(clock.now(), clock.steps(), policy.retention()))
    }

    #[must_use]
    pub fn of_tenant(&self, tenant: TenantId) -> Self {
        let own = self
            .retention
            .as_ref()
            .and_then(|it| it.tenants.get(&tenant)?.telemetry_age);
        Self {
            age_ms: own.map_or(self.age_ms, millis),
            retention: None,
            ..*self
        }
    }

    /// For a disk that is nearly full.
    #[must_use]
    pub fn without_delay(self) -> Self {
        Self {
            is_delayed: false,
            ..self
        }
    }

    /// For an edge, whose history is limited by its disk even without a configured limit.
    #[must_use]
    pub fn accepting_cutoff(self) -> Self {
        Self {
            accepts_cutoff: true,
            ..self
        }
    }

    /// Also expires what retention by size deletes. A cutoff in the future stems from a wrong clock.
    #[must_use]
    pub fn with_cutoff(self, cutoff: Option<SizeCutoff>) -> Self {
        let cutoff = cutoff.filter(|cutoff| self.accepts_cutoff && cutoff.until <= self.now);
        Self { cutoff, ..self }
    }

    /// The limit of the tenant whose telemetry expires first.
    #[must_use]
    pub fn shortest(&self) -> Self {
        let tenants = self.retention.iter().flat_map(|it| it.tenants.values());
        let ages = tenants.filter_map(|it| it.telemetry_age).map(millis);
        Self {
            age_ms: ages.fold(self.age_ms, u64::min),
            retention: None,
            ..*self
        }
    }

    pub fn age_ms(&self) -> u64 {
        self.age_ms
    }

    /// Whether trims are needed to free disk space.
    pub fn is_pressing(&self) -> bool {
        !self.is_delayed || self.cutoff.is_some_and(|cutoff| cutoff.is_urgent)
    }

    /// A device is trimmed when its oldest message has this age.
    pub fn trim_age_ms(&self) -> u64 {
        let by_size = self.cutoff.map_or(u64::MAX, |cutoff| self.now.0 - cutoff.until.0);
        let delay_ms = if self.is_delayed { self.slack_ms() } else { 0 };
        self.age_ms.saturating_add(delay_ms).min(by_size)
    }

    /// The delay of trims. They may be this late again before they are no longer spread over time.
    fn slack_ms(&self) -> u64 {
        (self.age_ms / DELAY_DIVISOR).max(DELAY_MIN_MS.min(self.age_ms))
    }

    /// If a message is older than this, trimming has fallen behind.
    fn overdue_before(&self) -> Timestamp {
        let is_urgent = self.cutoff.is_some_and(|cutoff| cutoff.is_urgent);
        let slack_ms = if is_urgent { 0 } else { self.slack_ms() };
        self.now.minus_millis(self.trim_age_ms().saturating_add(slack_ms))
    }

    pub fn has_expired(&self, stored_at: Timestamp) -> bool {
        self.steps.elapsed_ms(stored_at, self.now) > self.age_ms
            || self.cutoff.is_some_and(|cutoff| stored_at <= cutoff.until)
    }

    /// Returns the commands that trim the first of the due devices, each by its tenant's limit. Blocks, because
    /// expired messages are rarely cached.
    pub fn trims(&self, shared: &GroupShared, due: Vec<DueRow>) -> io::Result<Vec<(DeviceKey, Command)>> {
        let is_overdue = due
            .iter()
            .any(|row| row.at <= self.of_tenant(row.device.tenant).overdue_before());
        // Lacks the buffered messages.
        let (space, view) = (shared.space(), shared.store.view());
        let (mut commands, mut scanned) = (Vec::new(), 0);
        for row in due {
            if shared.is_stopped() || (scanned >= TRIMMED_MESSAGES_MAX && !is_overdue) {
                break;
            }
            let TrimScan { command, messages, .. } =
                self.of_tenant(row.device.tenant).trim(shared, space, &*view, &row)?;
            commands.extend(command.map(|command| (row.device, command)));
            scanned += messages + TRIM_COST_MESSAGES;
        }
        Ok(commands)
    }

    fn trim(&self, shared: &GroupShared, space: KeySpace, view: &dyn StateView, due: &DueRow) -> io::Result<TrimScan> {
        let key = &due.device;
        let head = match shared.telemetry_head(key) {
            Some(head) => head,
            None => rows::load_telemetry_head(view, space, key)?,
        };
        let found = self.scan(space, view, due, &head)?;
        if found.is_conclusive {
            return Ok(found);
        }
        let (space, view) = shared.pinned()?;
        self.scan(space, &*view, due, &rows::load_telemetry_head(&*view, space, key)?)
    }

    fn scan(&self, space: KeySpace, view: &dyn StateView, due: &DueRow, head: &TelemetryHead) -> io::Result<TrimScan> {
        let mut before_seq = head.first_seq;
        let mut oldest_at = None;
        let mut scanned = 0;
        let mut first_at = None;
        packs::messages(view, space, &due.device, head.first_seq, &mut |message| {
            first_at.get_or_insert(message.enqueued_at);
            if self.has_expired(message.enqueued_at) && scanned < TRIM_MESSAGES_MAX {
                before_seq = message.seq + 1;
                scanned += 1;
                return true;
            }
            oldest_at = Some(message.enqueued_at);
            false
        })?;
        if oldest_at.is_none() {
            // The newest messages may have been erased.
            before_seq = before_seq.max(head.last_seq.saturating_add(1));
        }
        let is_needed = before_seq > head.first_seq || oldest_at != head.oldest_at;
        // An older message may belong to a deleted device with the same id.
        let is_same_device = first_at.is_none_or(|at| at >= due.at);
        let has_found_end = oldest_at.is_some() || head.first_seq + scanned as u64 > head.last_seq;
        Ok(TrimScan {
            command: is_needed.then_some(Command::TrimTelemetry {
                before_seq,
                oldest_at,
                if_oldest_at: Some(due.at),
            }),
            messages: scanned,
            is_conclusive: !is_needed || (is_same_device && has_found_end),
        })
    }
}

fn millis(age: Duration) -> u64 {
    u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
}
