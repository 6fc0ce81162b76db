//! Finds the backlogs that devices send over HTTP after a disruption, for the ingest SLOs (`docs/internals/adr/0148`).
//!
//! No reconnect shows that a device was cut off. Its requests must follow each other at once, after a silence that is
//! unusual in its stored telemetry.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use actors::id::DeviceKey;
use cluster::api::TelemetryQuery;
use cluster::quota::Meter;
use cluster::slo::{DeviceBacklog, BACKLOG_PAUSE_MAX, RECOVERY_PERIOD};
use cluster::Cluster;
use tokio::sync::Semaphore;

const DEVICES_MAX: usize = 16_384;
const CONCURRENT_READS_MAX: usize = 256;
const READ_DEADLINE: Duration = Duration::from_secs(10);
/// The earlier messages that show a device's habit.
const HISTORY_ROWS: u64 = 32;
/// A shorter time between two responses is not a silence.
const SILENCE_MIN: Duration = Duration::from_millis(500);

pub struct HttpBacklogs {
    /// With the time of the latest message.
    devices: Mutex<(HashMap<DeviceKey, TrackedDevice>, Option<Instant>)>,
    reads: Arc<Semaphore>,
}

#[derive(Default)]
struct TrackedDevice {
    responded_at: Option<Instant>,
    /// With the sequence number of its first message.
    backlog: Option<(u64, DeviceBacklog)>,
}

impl Default for HttpBacklogs {
    fn default() -> Self {
        Self {
            devices: Mutex::default(),
            reads: Arc::new(Semaphore::new(CONCURRENT_READS_MAX)),
        }
    }
}

impl HttpBacklogs {
    /// Notes a message that has just been stored as `seq`.
    pub fn push(&self, cluster: &Cluster, meter: &Arc<Meter>, (key, seq): (&DeviceKey, u64), arrived: Instant) {
        if !cluster.may_have_backlogs(&meter.slis) {
            return;
        }
        let now = Instant::now();
        let disrupted_until = meter.slis.disruption().map_or(now, |it| it.noted_at.into_std());
        let complete = {
            let (devices, latest) = &mut *self.devices.lock().unwrap_or_else(PoisonError::into_inner);
            if latest.replace(now).is_some_and(|at| now > at + RECOVERY_PERIOD) {
                *devices = HashMap::new();
            }
            if devices.len() >= DEVICES_MAX && !devices.contains_key(key) {
                return;
            }
            let device = devices.entry(key.clone()).or_default();
            device.push(seq, (arrived, now), disrupted_until)
        };
        let Some((first_seq, backlog)) = complete else { return };
        if let Ok(permit) = self.reads.clone().try_acquire_owned() {
            let (cluster, meter, key) = (cluster.clone(), meter.clone(), key.clone());
            actix_web::rt::spawn(async move {
                count(&cluster, &meter, (&key, first_seq), &backlog).await;
                drop(permit);
            });
        }
    }
}

impl TrackedDevice {
    /// Returns the backlog once it is complete.
    fn push(
        &mut self,
        seq: u64,
        (arrived, now): (Instant, Instant),
        disrupted_until: Instant,
    ) -> Option<(u64, DeviceBacklog)> {
        let previous = self.responded_at.replace(now);
        let has_paused = previous.is_some_and(|at| arrived > at + BACKLOG_PAUSE_MAX);
        self.backlog.take_if(|(_, it)| has_paused && it.message_count() == 1);
        if self.backlog.is_none() && previous.is_none_or(|at| now >= at + SILENCE_MIN && at <= disrupted_until) {
            self.backlog = Some((seq, DeviceBacklog::new(arrived)));
        }
        // The history ends before the first message, so that one counts even if it was already stored.
        self.backlog
            .as_mut()?
            .1
            .push(now, (now - arrived, Duration::ZERO), false);
        self.backlog.take_if(|(_, it)| it.is_complete())
    }
}

async fn count(
    cluster: &Cluster,
    meter: &Meter,
    (key, first_seq): (&DeviceKey, u64),
    backlog: &DeviceBacklog,
) -> Option<()> {
    let last_seq = first_seq.checked_sub(1)?;
    let query = TelemetryQuery {
        after_seq: last_seq.saturating_sub(HISTORY_ROWS),
        limit: HISTORY_ROWS as u32,
        ..TelemetryQuery::default()
    };
    let mut rows = cluster.telemetry(key, query, READ_DEADLINE).await.ok()?.rows;
    rows.retain(|row| row.seq <= last_seq);
    rows.last().filter(|row| row.seq == last_seq)?;
    let since_origin_ms = backlog.origin().elapsed().as_millis() as u64;
    let origin_ms = cluster.clock().now().0.saturating_sub(since_origin_ms);
    let ages = rows.iter().map(|row| origin_ms.saturating_sub(row.enqueued_at.0));
    let ages: Vec<_> = ages.map(Duration::from_millis).collect();
    if backlog.follows_unusual_silence(&ages) {
        backlog.count(&meter.slis, *ages.last()?);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_burst_that_follows_the_disruption_is_examined() {
        // The disruption ends after 10 s. Each message is identified by its time.
        for (arrivals_ms, expected) in [
            (&[0, 1_000, 9_000, 9_010, 9_020, 13_000][..], &[9_000][..]),
            (&[0, 4_000, 8_000, 12_000, 16_000], &[]),
            (&[11_000, 20_000, 20_010, 30_000], &[]),
        ] {
            let (origin, mut device) = (Instant::now(), TrackedDevice::default());
            let at = |ms| origin + Duration::from_millis(ms);
            let complete = arrivals_ms
                .iter()
                .filter_map(|ms| device.push(*ms, (at(*ms), at(*ms)), at(10_000)));
            assert_eq!(complete.map(|it| it.0).collect::<Vec<_>>(), expected);
        }
    }
}
