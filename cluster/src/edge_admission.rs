//! On an edge: assigns messages to the queues of the buffer, and withholds acknowledgements when it or the disk is full.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use actors::device::{Command, TelemetryMessage, WriteOrigin};
use actors::edge::{EdgeQueue, EvaluatedMessages, OutboundPolicy};
use actors::expr::Expr;
use actors::id::DeviceId;
use actors::payload::{DecoderSet, MessageFields};

use crate::api::OutboxHeads;
use crate::disk::{DiskGuard, DISK_FULL_MESSAGE};
use crate::edge_shares::{DeviceShares, DividedSpace};
use crate::storage::reserve::DiskLevel;

pub const BUFFER_FULL: &str =
    "the edge's buffer is full; restore the uplink, or raise edge.buffer_bytes if the disk has free space";
pub const OFFLINE_TOO_LONG: &str = "the edge has been offline for longer than edge.offline_max; restore the uplink";

/// The reloadable part of the `[edge]` section.
#[derive(Clone, Debug, PartialEq)]
pub struct EdgeLimits {
    pub buffer_bytes: u64,
    /// Limit of the uploaded bytes per second; 0 means none.
    pub rate_bytes: u64,
    pub offline_max: Duration,
    /// The first of these that matches a message decides. `local` messages are not uploaded.
    pub high: Option<Expr>,
    pub local: Option<Expr>,
    pub low: Option<Expr>,
}

impl EdgeLimits {
    /// The last sixteenth of the buffer is reserved for state and high priority.
    pub fn is_full(&self, heads: &OutboxHeads) -> bool {
        self.used_bytes(heads) >= self.buffer_bytes / 16 * 15
    }

    /// Whether the backlog has reached the last eighth before the reserve, which an edge with rules divides among its
    /// devices.
    pub fn is_nearly_full(&self, heads: &OutboxHeads) -> bool {
        self.divided_space(heads).is_some()
    }

    fn divided_space(&self, heads: &OutboxHeads) -> Option<DividedSpace> {
        let (used, sixteenth) = (self.used_bytes(heads), self.buffer_bytes / 16);
        Some(DividedSpace {
            used_bytes: used.checked_sub(13 * sixteenth)?,
            free_bytes: (15 * sixteenth).saturating_sub(used),
        })
    }

    /// Parked records may exceed the limit by a quarter, so that a refused backlog does not stop the other devices.
    pub fn used_bytes(&self, heads: &OutboxHeads) -> u64 {
        heads.guaranteed_bytes() - heads.extension.parked.bytes.min(self.buffer_bytes / 4)
    }
}

/// What the disk allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskShare {
    pub buffer_bytes: u64,
    /// The same for a disk without other files.
    pub buffer_bytes_max: u64,
    /// What state and high priority may take beyond the rest, however small the buffer has become.
    pub reserve_bytes: u64,
}

#[derive(Debug)]
struct CurrentLimits {
    configured: Arc<EdgeLimits>,
    disk: DiskShare,
    effective: Arc<EdgeLimits>,
}

impl CurrentLimits {
    fn new(configured: Arc<EdgeLimits>, disk: DiskShare) -> Self {
        let mut effective = EdgeLimits::clone(&configured);
        effective.buffer_bytes = configured.buffer_bytes.min(disk.buffer_bytes);
        Self {
            configured,
            disk,
            effective: Arc::new(effective),
        }
    }

    fn reserve_bytes(&self) -> u64 {
        (self.effective.buffer_bytes / 16).max(self.disk.reserve_bytes.min(self.configured.buffer_bytes / 16))
    }

    fn has_room(&self, queue: EdgeQueue, heads: &OutboxHeads) -> bool {
        let limit = self.effective.buffer_bytes;
        match queue {
            // Other messages do not use the reserve, even if they were in flight or the limit has fallen since.
            EdgeQueue::State | EdgeQueue::High => {
                let own = heads.queue(EdgeQueue::State).pending.bytes + heads.queue(EdgeQueue::High).pending.bytes;
                let (others, shared) = (self.effective.used_bytes(heads) - own, limit / 16 * 15);
                own + others.min(shared) < shared + self.reserve_bytes()
            }
            EdgeQueue::Normal => !self.effective.is_full(heads),
            // Waits only while older ones are being dropped, even if the other queues alone exceed the limit.
            EdgeQueue::Low => {
                let low = heads.queue(EdgeQueue::Low);
                heads.pending_bytes() < limit || low.pending.bytes < limit / 32 || heads.droppable_from >= low.end
            }
        }
    }
}

#[derive(Debug)]
pub struct EdgeAdmission {
    /// The edge's device id.
    pub name: DeviceId,
    limits: RwLock<CurrentLimits>,
    /// Set by the uplink service, like the next three.
    pub is_full: AtomicBool,
    pub has_rules: AtomicBool,
    pub is_expired: AtomicBool,
    /// See [`OutboundPolicy::records_transitions`].
    pub defers_transitions: AtomicBool,
    /// An edge with an empty data directory is fetching its devices.
    pub is_initializing: AtomicBool,
    /// The devices with rejected messages that have not been reported upstream.
    pub rejecting: Mutex<BTreeSet<DeviceId>>,
    /// Bytes that were deleted from the buffer, and whose space may not have returned yet.
    pub deleted_bytes: AtomicU64,
    /// QoS 0 messages and wills that did not fit, and that [`OutboxHeads::dropped`] does not include yet.
    pub unrecorded_drops: AtomicU64,
    evaluated: EvaluatedMessages,
    shares: Mutex<DeviceShares>,
}

impl EdgeAdmission {
    pub fn new(name: DeviceId, limits: EdgeLimits) -> Self {
        let unmeasured = DiskShare {
            buffer_bytes: u64::MAX,
            buffer_bytes_max: u64::MAX,
            reserve_bytes: 0,
        };
        Self {
            name,
            limits: RwLock::new(CurrentLimits::new(Arc::new(limits), unmeasured)),
            is_full: AtomicBool::default(),
            has_rules: AtomicBool::default(),
            is_expired: AtomicBool::default(),
            defers_transitions: AtomicBool::default(),
            is_initializing: AtomicBool::default(),
            rejecting: Mutex::default(),
            deleted_bytes: AtomicU64::default(),
            unrecorded_drops: AtomicU64::default(),
            evaluated: EvaluatedMessages::default(),
            shares: Mutex::default(),
        }
    }

    /// The limits in effect: `buffer_bytes` is at most what the disk allows.
    pub fn limits(&self) -> Arc<EdgeLimits> {
        self.current().effective.clone()
    }

    /// The argument of [`Self::set_limits`].
    pub fn configured_limits(&self) -> Arc<EdgeLimits> {
        self.current().configured.clone()
    }

    pub fn set_limits(&self, limits: EdgeLimits) {
        let mut current = self.limits.write().unwrap_or_else(PoisonError::into_inner);
        *current = CurrentLimits::new(Arc::new(limits), current.disk);
    }

    pub fn disk_share(&self) -> DiskShare {
        self.current().disk
    }

    pub(crate) fn set_disk_share(&self, disk: DiskShare) {
        let mut current = self.limits.write().unwrap_or_else(PoisonError::into_inner);
        if current.disk != disk {
            *current = CurrentLimits::new(current.configured.clone(), disk);
        }
    }

    pub fn is_limited_by_disk(&self) -> bool {
        let current = self.current();
        current.disk.buffer_bytes < current.configured.buffer_bytes
    }

    /// Whether state records alone have the size of the reserve, and no space is left.
    pub fn is_state_reserve_used(&self, heads: &OutboxHeads) -> bool {
        let current = self.current();
        heads.queue(EdgeQueue::State).pending.bytes >= current.reserve_bytes()
            && !current.has_room(EdgeQueue::State, heads)
    }

    /// The devices whose `normal` messages must wait because they have used their share of the buffer.
    pub fn devices_without_room(&self, heads: &OutboxHeads) -> Vec<DeviceId> {
        let space = self.divided_space(heads);
        space.map_or_else(Vec::new, |space| self.shares().exhausted(space))
    }

    /// Forgets what the devices have stored, once the backlog has left the divided space.
    pub fn reset_shares(&self, heads: &OutboxHeads) {
        if self.divided_space(heads).is_none() {
            *self.shares() = DeviceShares::default();
        }
    }

    /// `None` unless the shares of the devices apply.
    fn divided_space(&self, heads: &OutboxHeads) -> Option<DividedSpace> {
        if self.has_rules.load(Relaxed) {
            self.current().effective.divided_space(heads)
        } else {
            None
        }
    }

    fn shares(&self) -> MutexGuard<'_, DeviceShares> {
        self.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the messages of an admitted command towards the share of their device.
    pub(crate) fn charge(&self, device: &DeviceId, command: &Command, heads: &OutboxHeads) {
        let messages: &[TelemetryMessage] = match command.without_audit() {
            Command::RecordTelemetry { telemetry, .. } => std::slice::from_ref(telemetry),
            Command::RecordBatch { telemetry, .. } => telemetry,
            _ => return,
        };
        if self.divided_space(heads).is_none() {
            return;
        }
        for message in messages {
            if self.queue_of(device, message) == Some(EdgeQueue::Normal) {
                self.shares().charge(device, message);
            }
        }
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.is_expired.load(Relaxed)
    }

    fn current(&self) -> RwLockReadGuard<'_, CurrentLimits> {
        self.limits.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why a record for `queue` must wait, if it must. `None` means a message that is not uploaded. Without a
    /// `device`, returns why the record of some device may have to wait.
    pub(crate) fn shortage(
        &self,
        device: Option<&DeviceId>,
        queue: Option<EdgeQueue>,
        heads: &OutboxHeads,
        disk: &DiskGuard,
    ) -> Option<&'static str> {
        let fits_disk = match queue {
            Some(EdgeQueue::State | EdgeQueue::High) => disk.admits_high_priority(),
            _ => disk.level() == DiskLevel::Ample,
        };
        let fits_buffer = queue.is_none_or(|queue| self.current().has_room(queue, heads));
        let has_share = |space: DividedSpace| device.is_some_and(|device| self.shares().has_room(device, space));
        let fits_share = queue != Some(EdgeQueue::Normal) || self.divided_space(heads).is_none_or(has_share);
        (!fits_buffer || !fits_share)
            .then_some(BUFFER_FULL)
            .or((!fits_disk).then_some(DISK_FULL_MESSAGE))
    }

    /// The reason why the command must wait, if it must. Sessions and rules work for as long as the log can be written.
    pub(crate) fn rejection(
        &self,
        device: &DeviceId,
        command: &Command,
        heads: &OutboxHeads,
        disk: &DiskGuard,
    ) -> Option<&'static str> {
        if disk.level() == DiskLevel::Full && !disk.admits(command) {
            return Some(DISK_FULL_MESSAGE);
        }
        let shortage = |queue| self.shortage(Some(device), queue, heads, disk);
        let of_messages = |messages: &[TelemetryMessage]| {
            // Usually every queue has free space, and the priorities need not be evaluated.
            EdgeQueue::ALL.into_iter().find_map(|queue| shortage(Some(queue)))?;
            messages.iter().find_map(|it| shortage(self.queue_of(device, it)))
        };
        let reason = match command.without_audit() {
            // The gateway has checked for room. A rejection would block the later commands of the session.
            Command::RecordTelemetry {
                origin: WriteOrigin::Session { .. },
                ..
            }
            | Command::UpdateTwin {
                origin: WriteOrigin::Session { .. },
                ..
            } => None,
            Command::RecordTelemetry { telemetry, .. } => of_messages(std::slice::from_ref(telemetry)),
            Command::RecordBatch { telemetry, .. } => of_messages(telemetry),
            Command::UpdateTwin { .. } => shortage(Some(EdgeQueue::State)),
            // Many devices do not retry after "not authorized".
            command if command.open_session().is_some() => {
                if heads.contact_at.is_none() || self.is_initializing.load(Relaxed) {
                    return Some("the edge has not fetched its devices yet");
                }
                None
            }
            _ => return None,
        };
        self.has_expired().then_some(OFFLINE_TOO_LONG).or(reason)
    }
}

impl OutboundPolicy for EdgeAdmission {
    fn queue_of(&self, device: &DeviceId, message: &TelemetryMessage) -> Option<EdgeQueue> {
        let limits = self.limits();
        // Conditions do not depend on the time, but relative times in SenML need a plausible base.
        let message = (message, actors::time::Timestamp(1 << 40));
        let choices = [
            (&limits.high, Some(EdgeQueue::High)),
            (&limits.local, None),
            (&limits.low, Some(EdgeQueue::Low)),
        ];
        let chosen = choices.into_iter().find(|(condition, _)| {
            condition.is_some()
                && MessageFields::any(device.as_str(), message, DecoderSet::NONE, |fields| {
                    fields.satisfy(condition)
                })
        });
        chosen.map_or(Some(EdgeQueue::Normal), |(_, queue)| queue)
    }

    fn note_rejection(&self, device: &DeviceId) {
        let mut devices = self.rejecting.lock().unwrap_or_else(PoisonError::into_inner);
        devices.insert(device.clone());
    }

    fn note_drop(&self) {
        self.unrecorded_drops.fetch_add(1, Relaxed);
    }

    fn records_presence(&self) -> bool {
        !self.is_full.load(Relaxed)
    }

    fn records_transitions(&self) -> bool {
        !self.defers_transitions.load(Relaxed)
    }

    fn evaluated(&self) -> &EvaluatedMessages {
        &self.evaluated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> EdgeLimits {
        EdgeLimits {
            buffer_bytes: 1_600,
            rate_bytes: 0,
            offline_max: Duration::ZERO,
            high: None,
            local: None,
            low: None,
        }
    }

    #[test]
    fn a_parked_backlog_leaves_room_for_other_devices() {
        for (parked, is_full) in [(1_600, false), (1_900, true)] {
            let mut heads = OutboxHeads::default();
            heads.extension.parked.bytes = parked;
            assert_eq!(limits().is_full(&heads), is_full, "{parked}");
        }
    }

    #[test]
    fn low_messages_wait_only_while_older_ones_are_dropped() {
        let admission = EdgeAdmission::new(DeviceId::parse("plant").unwrap(), limits());
        for (case, bytes, droppable_from, has_room) in [
            ("a few", 10, 0, true),
            ("many that may have been sent", 400, 4, true),
            ("many that are being dropped", 400, 0, false),
        ] {
            let mut heads = OutboxHeads {
                droppable_from,
                ..OutboxHeads::default()
            };
            heads.queues[EdgeQueue::Normal as usize].pending.bytes = 2_000;
            let low = &mut heads.queues[EdgeQueue::Low as usize];
            (low.end, low.pending.bytes) = (4, bytes);
            assert_eq!(admission.current().has_room(EdgeQueue::Low, &heads), has_room, "{case}");
        }
    }
}
