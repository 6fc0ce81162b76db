//! Estimates how long messages have waited on a device that a disruption had cut off (`docs/adr/0148`).
//!
//! Such a device sends its backlog as soon as it has reconnected. The messages were due at even intervals between its
//! last stored message and the first one that is on time again.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use actors::device::{Command, CommandResponse};
use actors::id::DeviceKey;
use actors::ports::{CallResult, ReplyTo};
use cluster::slo::{SliCounters, SloIndicator, RECOVERY_PERIOD};

use super::shared::GatewayContext;

/// A message that arrives this long after the connection opened is taken to be on time.
const BACKLOG_SECS_MAX: f32 = 3.0;
/// A longer pause after the previous response ends the backlog. A device may subscribe before its first message.
const PAUSE_SECS_MAX: f32 = 0.25;
const FIRST_PAUSE_SECS_MAX: f32 = 1.0;
/// The uncertainty of the times of a disruption.
const TOLERANCE_SECS: f32 = 1.0;
const MESSAGES_MAX: usize = 4_096;
const REFUSED_DEVICES_MAX: usize = 16_384;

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

pub(super) struct DeviceBacklog {
    connected_at: Instant,
    was_refused: bool,
    /// The age of the device's last stored message when the connection opened.
    silent_secs: Arc<OnceLock<f32>>,
    messages: Vec<BacklogMessage>,
}

/// Times are in seconds since the connection opened.
#[derive(Clone, Copy)]
struct BacklogMessage {
    arrived: f32,
    latency: f32,
    is_repeated: bool,
}

impl DeviceBacklog {
    /// `None` unless the device may be returning from a disruption. Call it before the first publish is submitted.
    pub(super) fn start(shared: &GatewayContext, key: &DeviceKey, slis: &SliCounters) -> Option<Box<Self>> {
        let devices = &*shared.devices;
        let cluster = devices
            .ingest_slos()
            .filter(|_| slis.is_counting(SloIndicator::Ingest))?;
        // A node that has just started learns of the outage only at the next evaluation.
        if slis.disruption().is_none() && cluster.meters().uptime() > RECOVERY_PERIOD {
            return None;
        }
        let (silent_secs, now) = (Arc::new(OnceLock::new()), cluster.clock().now());
        let (result, refused_at) = (silent_secs.clone(), shared.refused.remove(key));
        let reply = ReplyTo::new(move |read: CallResult| {
            if let Ok(CommandResponse::Device(view)) = read.map(|reply| reply.answer) {
                let silence = view
                    .last_telemetry_at
                    .map(|at| Duration::from_millis(now.0.saturating_sub(at.0)));
                if let Some(silence) = silence.or(refused_at.map(|at| at.elapsed())) {
                    result.get_or_init(|| silence.as_secs_f32());
                }
            }
        });
        devices.submit(key.clone(), Command::ReadDevice, reply);
        Some(Box::new(Self {
            connected_at: Instant::now(),
            was_refused: refused_at.is_some(),
            silent_secs,
            messages: Vec::new(),
        }))
    }

    pub(super) fn is_arriving(&self) -> bool {
        self.connected_at.elapsed().as_secs_f32() <= BACKLOG_SECS_MAX
    }

    /// Adds a stored message. Returns whether the backlog is complete.
    pub(super) fn push(&mut self, now: Instant, latency: Duration, is_repeated: bool) -> bool {
        let latency = latency.as_secs_f32();
        let arrived = now.saturating_duration_since(self.connected_at).as_secs_f32() - latency;
        self.messages.push(BacklogMessage {
            arrived,
            latency,
            is_repeated,
        });
        arrived > BACKLOG_SECS_MAX || self.messages.len() == MESSAGES_MAX
    }

    pub(super) fn count(&self, slis: &SliCounters) {
        // A device that wakes up to send several messages looks like one with a backlog.
        let disruption = slis.disruption().filter(|it| it.is_general || self.was_refused);
        let (Some(silent_secs), Some(disruption)) = (self.silent_secs.get(), disruption) else {
            return;
        };
        let end = self.connected_at.elapsed().as_secs_f32() - disruption.noted_at.elapsed().as_secs_f32();
        let disruption = (end - disruption.length.as_secs_f32(), end);
        for (message, waited) in self
            .messages
            .iter()
            .zip(waits(&self.messages, -silent_secs, disruption))
        {
            slis.record_delayed(
                Duration::from_secs_f32(message.latency),
                Duration::from_secs_f32(waited),
            );
        }
    }
}

/// How long each of the leading messages has waited. Empty if the disruption does not explain the device's silence.
fn waits(messages: &[BacklogMessage], last_stored: f32, (start, end): (f32, f32)) -> Vec<f32> {
    let new = messages.iter().filter(|it| !it.is_repeated).count().max(1);
    let interval = (messages.last().map_or(0.0, |it| it.arrived) - last_stored) / new as f32;
    if last_stored + interval < start - TOLERANCE_SECS || last_stored > end + TOLERANCE_SECS {
        return Vec::new();
    }
    let (mut due, mut expected_by) = (last_stored, FIRST_PAUSE_SECS_MAX);
    let wait = |message: &BacklogMessage| {
        let is_backlog = message.arrived <= expected_by;
        expected_by = message.arrived + message.latency + PAUSE_SECS_MAX;
        due += if message.is_repeated { 0.0 } else { interval };
        is_backlog.then_some((message.arrived - due).max(0.0))
    };
    messages.iter().map_while(wait).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(arrivals: &[f32], last_stored: f32, disruption: (f32, f32), expected: &[f32]) {
        let message = |arrived: &f32| BacklogMessage {
            arrived: *arrived,
            latency: 0.0,
            is_repeated: false,
        };
        let messages: Vec<_> = arrivals.iter().map(message).collect();
        assert_eq!(waits(&messages, last_stored, disruption), expected);
    }

    #[test]
    fn only_messages_that_a_disruption_held_up_have_waited() {
        let every_four_secs = [0.0, 0.0, 0.0, 3.0];
        check(&every_four_secs, -13.0, (-11.0, -2.0), &[9.0, 5.0, 1.0]);
        // It was offline before the disruption, or has sent since.
        check(&every_four_secs, -13.0, (-4.0, -2.0), &[]);
        check(&every_four_secs, -13.0, (-60.0, -30.0), &[]);
        // It has no backlog, or only wakes up to send one message.
        check(&[2.0, 4.0], -13.0, (-11.0, -2.0), &[]);
        check(&[0.0], -13.0, (-11.0, -2.0), &[0.0]);
    }
}
