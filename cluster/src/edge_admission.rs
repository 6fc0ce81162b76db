//! On an edge: assigns messages to the queues of the buffer, and withholds acknowledgements when it is full.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use actors::device::{Command, TelemetryMessage};
use actors::edge::{EdgeQueue, OutboundPolicy};
use actors::expr::Expr;
use actors::id::DeviceId;
use actors::payload::{DecoderSet, MessageFields};

use crate::api::OutboxHeads;

pub const BUFFER_FULL: &str = "the edge's buffer is full; restore the uplink or raise edge.buffer_bytes";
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
        heads.guaranteed_bytes() >= self.buffer_bytes / 16 * 15
    }
}

#[derive(Debug)]
pub struct EdgeAdmission {
    /// The edge's device id.
    pub name: DeviceId,
    limits: RwLock<Arc<EdgeLimits>>,
    /// Set by the uplink service, like `is_expired`.
    pub is_full: AtomicBool,
    pub is_expired: AtomicBool,
    /// An edge with an empty data directory is fetching its devices.
    pub is_initializing: AtomicBool,
    /// See [`OutboundPolicy::records_local_values`].
    pub records_local_values: AtomicBool,
    /// The devices with rejected messages that upstream has not been told about.
    pub rejecting: Mutex<BTreeSet<DeviceId>>,
}

impl EdgeAdmission {
    pub fn new(name: DeviceId, limits: EdgeLimits) -> Self {
        Self {
            name,
            limits: RwLock::new(Arc::new(limits)),
            is_full: AtomicBool::default(),
            is_expired: AtomicBool::default(),
            is_initializing: AtomicBool::default(),
            records_local_values: AtomicBool::default(),
            rejecting: Mutex::default(),
        }
    }

    pub fn limits(&self) -> Arc<EdgeLimits> {
        self.limits.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_limits(&self, limits: EdgeLimits) {
        *self.limits.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(limits);
    }

    /// The reason why the command must wait, if it must.
    pub(crate) fn rejection(&self, device: &DeviceId, command: &Command, heads: &OutboxHeads) -> Option<&'static str> {
        let limits = self.limits();
        let has_room = |queue| match queue {
            // Normal messages that were in flight when the buffer filled up do not use the reserve.
            EdgeQueue::State | EdgeQueue::High => {
                let normal = heads.queue(EdgeQueue::Normal).pending.bytes;
                heads.guaranteed_bytes() - normal.saturating_sub(limits.buffer_bytes / 16 * 15) < limits.buffer_bytes
            }
            EdgeQueue::Normal => !limits.is_full(heads),
            EdgeQueue::Low => heads.pending_bytes() < limits.buffer_bytes,
        };
        let fits =
            |message| EdgeQueue::ALL.into_iter().all(has_room) || self.queue_of(device, message).is_none_or(has_room);
        let is_admitted = match command.without_audit() {
            Command::RecordTelemetry { telemetry, .. } => fits(telemetry),
            Command::RecordBatch { telemetry, .. } => telemetry.iter().all(fits),
            Command::UpdateTwin { .. } => has_room(EdgeQueue::State),
            // Many devices do not retry after "not authorized".
            Command::OpenSession(_) if heads.contact_at.is_none() || self.is_initializing.load(Relaxed) => {
                return Some("the edge has not fetched its devices yet")
            }
            Command::OpenSession(open) => open.will.is_none() || has_room(EdgeQueue::State),
            _ => return None,
        };
        self.is_expired
            .load(Relaxed)
            .then_some(OFFLINE_TOO_LONG)
            .or((!is_admitted).then_some(BUFFER_FULL))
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

    fn records_local_values(&self) -> bool {
        self.records_local_values.load(Relaxed)
    }

    fn note_rejection(&self, device: &DeviceId) {
        let mut devices = self.rejecting.lock().unwrap_or_else(PoisonError::into_inner);
        devices.insert(device.clone());
    }

    fn records_presence(&self) -> bool {
        !self.is_full.load(Relaxed)
    }
}
