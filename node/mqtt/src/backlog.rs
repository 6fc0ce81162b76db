//! Collects the backlogs that a device, and the children of a gateway device, send after a reconnect
//! (`docs/internals/adr/0148`).

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use actors::device::{Command, CommandResponse};
use actors::id::DeviceKey;
use actors::ports::{CallResult, ReplyTo};
use cluster::slo::{DeviceBacklog, SliCounters, BACKLOG_TIME_MAX, RECOVERY_PERIOD};

use super::child_requests::TargetChild;
use super::shared::GatewayContext;

/// A device may subscribe before the first message of its backlog.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A gateway device with a full window sends the next message this soon after a response.
const WINDOW_PAUSE_MAX: Duration = Duration::from_millis(50);
const REFUSED_DEVICES_MAX: usize = 16_384;
/// Of one connection.
const DEVICES_MAX: usize = 4_096;
const PENDING_MAX: usize = 65_536;

/// When each device was first turned away. That dates the backlog of a device without a stored message.
#[derive(Default)]
pub struct RefusedDevices(Mutex<(HashMap<DeviceKey, Instant>, Option<Instant>)>);

impl RefusedDevices {
    pub(super) fn insert(&self, key: DeviceKey) {
        let (devices, latest) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if latest
            .replace(Instant::now())
            .is_some_and(|at| at.elapsed() > RECOVERY_PERIOD)
        {
            *devices = HashMap::new();
        }
        if devices.len() < REFUSED_DEVICES_MAX {
            devices.entry(key).or_insert_with(Instant::now);
        }
    }

    fn remove(&self, key: &DeviceKey) -> Option<Instant> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0.remove(key)
    }
}

pub(super) struct ConnectionBacklog {
    connected_at: Instant,
    refused_at: Option<Instant>,
    /// A device whose first message is later has no backlog.
    starts_until: Instant,
    /// `None` once the backlog is counted.
    devices: HashMap<TargetChild, Option<ReturningDevice>>,
    uncounted: usize,
    /// The in-flight messages of `devices`, by their number.
    pending: VecDeque<(u64, TargetChild)>,
}

struct ReturningDevice {
    backlog: DeviceBacklog,
    /// The age of its last stored message at the origin of the backlog.
    silence: Arc<OnceLock<Duration>>,
}

impl ConnectionBacklog {
    /// `None` unless the device may be returning from a disruption.
    pub(super) fn start(shared: &GatewayContext, key: &DeviceKey, slis: &SliCounters) -> Option<Box<Self>> {
        shared.devices.ingest_slos().filter(|it| it.may_have_backlogs(slis))?;
        let (connected_at, refused_at) = (Instant::now(), shared.refused.remove(key));
        // A device that was turned away has shown that it was waiting, however late a busy node reads its messages.
        let first_pause_max = refused_at.map_or(FIRST_PAUSE_MAX, |_| BACKLOG_TIME_MAX);
        Some(Box::new(Self {
            connected_at,
            refused_at,
            starts_until: connected_at + first_pause_max,
            devices: HashMap::new(),
            uncounted: 0,
            pending: VecDeque::new(),
        }))
    }

    pub(super) fn is_arriving(&self, now: Instant) -> bool {
        now <= self.connected_at + BACKLOG_TIME_MAX
    }

    pub(super) fn is_finished(&self, now: Instant) -> bool {
        self.uncounted == 0 && now > self.starts_until
    }

    /// Call it before the message is submitted.
    pub(super) fn on_publish(
        &mut self,
        shared: &GatewayContext,
        (own, device): (&DeviceKey, &TargetChild),
        number: u64,
        arrived: Instant,
    ) {
        if arrived <= self.starts_until && self.devices.len() < DEVICES_MAX && !self.devices.contains_key(device) {
            let key = DeviceKey::new(own.tenant, device.as_ref().unwrap_or(&own.device).clone());
            let returning = ReturningDevice {
                backlog: DeviceBacklog::new(arrived),
                silence: read_silence(shared, key, arrived),
            };
            self.devices.insert(device.clone(), Some(returning));
            self.uncounted += 1;
        }
        if matches!(self.devices.get(device), Some(Some(_))) && self.pending.len() < PENDING_MAX {
            self.pending.push_back((number, device.clone()));
        }
    }

    /// Returns whether the message is among the first of a device that a disruption has affected.
    pub(super) fn on_stored(
        &mut self,
        slis: &SliCounters,
        (number, is_repeated): (u64, bool),
        now: Instant,
        (latency, unread): (Duration, Duration),
    ) -> bool {
        if now <= self.starts_until + latency && self.is_arriving(now) {
            self.starts_until = self.starts_until.max(now + WINDOW_PAUSE_MAX);
        }
        // Earlier messages that are still listed were rejected.
        let finished = self.pending.partition_point(|it| it.0 <= number);
        let stored = self.pending.drain(..finished).next_back().filter(|it| it.0 == number);
        let Some(entry) = stored.and_then(|(_, device)| self.devices.get_mut(&device)) else {
            return false;
        };
        let Some(device) = entry else { return false };
        device.backlog.push(now, (latency, unread), is_repeated);
        if let Some(device) = entry.take_if(|it| it.backlog.is_complete()) {
            self.uncounted -= 1;
            self.count(slis, &device);
        }
        self.is_affected(slis)
    }

    /// A device that leaves after its first messages may have slept. It has waited only since it was turned away.
    pub(super) fn on_close(&self, slis: &SliCounters) {
        for device in self.devices.values().flatten() {
            if device.backlog.has_kept_sending() {
                self.count(slis, device);
            } else if let Some(refused_for) = self.refused_for(device) {
                let silence = device.silence.get().map_or(refused_for, |it| refused_for.min(*it));
                device.backlog.count(slis, silence);
            }
        }
    }

    fn count(&self, slis: &SliCounters, device: &ReturningDevice) {
        let silence = device.silence.get().copied().or(self.refused_for(device));
        if let Some(silence) = silence.filter(|_| self.is_affected(slis)) {
            device.backlog.count(slis, silence);
        }
    }

    fn is_affected(&self, slis: &SliCounters) -> bool {
        self.refused_at.is_some() || slis.disruption().is_some_and(|it| it.is_general)
    }

    fn refused_for(&self, device: &ReturningDevice) -> Option<Duration> {
        Some(device.backlog.origin().saturating_duration_since(self.refused_at?))
    }
}

/// Reads how old the device's last stored message was when the next one arrived.
fn read_silence(shared: &GatewayContext, key: DeviceKey, arrived: Instant) -> Arc<OnceLock<Duration>> {
    let silence = Arc::new(OnceLock::new());
    let Some(cluster) = shared.devices.ingest_slos() else {
        return silence;
    };
    let (result, now, held) = (silence.clone(), cluster.clock().now(), arrived.elapsed());
    let reply = ReplyTo::new(move |read: CallResult| {
        if let Ok(CommandResponse::Device(view)) = read.map(|reply| reply.answer) {
            if let Some(at) = view.last_telemetry_at {
                result.get_or_init(|| Duration::from_millis(now.0.saturating_sub(at.0)).saturating_sub(held));
            }
        }
    });
    shared.devices.submit(key, Command::ReadDevice, reply);
    silence
}
