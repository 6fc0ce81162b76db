//! Estimates how long messages have waited on a device that a disruption had cut off (`docs/adr/0148`).
//!
//! Such a device sends its backlog as soon as it can. The messages were due at even intervals between its last stored
//! message and one that is on time again. A device that wakes up to send several messages must not look the same.

use std::time::{Duration, Instant};

use super::SliCounters;

/// A message that arrives this long after the first response is taken to be on time.
pub const BACKLOG_TIME_MAX: Duration = Duration::from_secs(3);
/// A longer pause after the previous response ends the backlog.
pub const BACKLOG_PAUSE_MAX: Duration = Duration::from_millis(250);
/// After a longer pause, the device has waited for its schedule and not for the previous response.
const SCHEDULED_PAUSE_SECS_MIN: f32 = 0.05;
/// The time in which the pace of a fast device is measured.
const FAST_PACE_SECS: f32 = 1.0;
/// A device that sends this many times faster than its backlog implies was not sending while it was silent.
const PACE_RATIO_MAX: f32 = 3.0;
/// The uncertainty of the times of a disruption.
const TOLERANCE_SECS: f32 = 1.0;
const MESSAGES_MAX: usize = 4_096;

/// The first stored messages of a device that may be returning from a disruption.
#[derive(Debug)]
pub struct DeviceBacklog {
    origin: Instant,
    messages: Vec<BacklogMessage>,
}

/// Times are in seconds since the origin.
#[derive(Clone, Copy, Debug)]
struct BacklogMessage {
    arrived: f32,
    latency: f32,
    is_repeated: bool,
}

impl BacklogMessage {
    fn responded(&self) -> f32 {
        self.arrived + self.latency
    }
}

impl DeviceBacklog {
    /// `origin` is when the first message arrived.
    pub fn new(origin: Instant) -> Self {
        let messages = Vec::new();
        Self { origin, messages }
    }

    pub fn origin(&self) -> Instant {
        self.origin
    }

    pub fn message_count(&self) -> usize {
        self.messages.len()
    }

    /// Adds a message that was stored at `now`.
    pub fn push(&mut self, now: Instant, latency: Duration, is_repeated: bool) {
        let latency = latency.as_secs_f32();
        self.messages.push(BacklogMessage {
            arrived: self.secs_at(now) - latency,
            latency,
            is_repeated,
        });
    }

    /// Whether the device has kept sending, so that its last message is on time.
    pub fn is_complete(&self) -> bool {
        let ends = self.messages.first().zip(self.messages.last());
        ends.is_some_and(|(first, last)| last.arrived > first.responded() + BACKLOG_TIME_MAX.as_secs_f32())
            || self.messages.len() >= MESSAGES_MAX
    }

    /// Whether the device was silent for longer than is usual for it. `ages` are those of its earlier messages at the
    /// origin, oldest first.
    pub fn follows_unusual_silence(&self, ages: &[Duration]) -> bool {
        let gap = |it: &[Duration]| it[0].saturating_sub(it[1]).as_secs_f32();
        let mut gaps: Vec<f32> = ages.windows(2).map(gap).collect();
        gaps.sort_by(f32::total_cmp);
        // The longest gap may be an earlier outage.
        let ([.., usual, _], Some(silence), Some(first)) = (&gaps[..], ages.last(), self.messages.first()) else {
            return false;
        };
        let (silence, spread) = (silence.as_secs_f32(), usual - gaps[0]);
        silence + first.responded() > usual + spread + SCHEDULED_PAUSE_SECS_MIN
            && self.interval(-silence) <= PACE_RATIO_MAX * usual
    }

    /// Counts the messages that have waited too long. `silence` is the age of the device's last stored message at the
    /// origin.
    pub fn count(&self, slis: &SliCounters, silence: Duration) {
        let Some(disruption) = slis.disruption() else { return };
        let end = self.secs_at(disruption.noted_at.into_std());
        let waits = self.waits(-silence.as_secs_f32(), (end - disruption.length.as_secs_f32(), end));
        for (message, waited) in self.messages.iter().zip(waits) {
            slis.record_delayed(
                Duration::from_secs_f32(message.latency),
                Duration::from_secs_f32(waited),
            );
        }
    }

    fn secs_at(&self, at: Instant) -> f32 {
        let (after, before) = (
            at.saturating_duration_since(self.origin),
            self.origin.saturating_duration_since(at),
        );
        after.as_secs_f32() - before.as_secs_f32()
    }

    fn interval(&self, last_stored: f32) -> f32 {
        let new = self.messages.iter().filter(|it| !it.is_repeated).count().max(1);
        (self.messages.last().map_or(0.0, |it| it.arrived) - last_stored) / new as f32
    }

    /// The interval of the messages that follow the device's schedule. `None` if there are too few.
    fn pace(&self) -> Option<f32> {
        let mut pauses = self.messages.windows(2).map(|it| it[1].arrived - it[0].responded());
        let start = match pauses.clone().position(|it| it > BACKLOG_PAUSE_MAX.as_secs_f32()) {
            Some(at) => at + 1,
            // A fast device has no such pause. Only its last messages are certain to follow its schedule.
            None => {
                pauses.next_back().filter(|it| *it > SCHEDULED_PAUSE_SECS_MIN)?;
                let from = self.messages.last()?.arrived - FAST_PACE_SECS;
                self.messages.partition_point(|it| it.arrived < from)
            }
        };
        let (first, later) = self.messages[start..].split_first()?;
        let time = later.last()?.arrived - first.arrived;
        (later.len() >= 2).then_some(time / later.len() as f32)
    }

    /// How long each of the leading messages has waited. Empty if the disruption does not explain the device's silence.
    fn waits(&self, last_stored: f32, (start, end): (f32, f32)) -> Vec<f32> {
        let interval = self.interval(last_stored);
        if last_stored + interval < start - TOLERANCE_SECS
            || last_stored > end + TOLERANCE_SECS
            || self.pace().is_some_and(|pace| interval > PACE_RATIO_MAX * pace)
        {
            return Vec::new();
        }
        let (mut due, mut expected_by) = (last_stored, f32::MAX);
        let wait = |message: &BacklogMessage| {
            let is_backlog = message.arrived <= expected_by;
            expected_by = message.responded() + BACKLOG_PAUSE_MAX.as_secs_f32();
            due += if message.is_repeated { 0.0 } else { interval };
            is_backlog.then_some((message.arrived - due).max(0.0))
        };
        self.messages.iter().map_while(wait).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(arrivals: &[f32]) -> DeviceBacklog {
        let mut backlog = DeviceBacklog::new(tokio::time::Instant::now().into_std());
        for arrived in arrivals {
            let now = backlog.origin + Duration::from_secs_f32(*arrived);
            backlog.push(now, Duration::ZERO, false);
        }
        backlog
    }

    #[test]
    fn only_messages_that_a_disruption_held_up_have_waited() {
        let check = |arrivals: &[f32], last_stored, disruption, expected: &[f32]| {
            assert_eq!(backlog(arrivals).waits(last_stored, disruption), expected);
        };
        let every_four_secs = [0.0, 0.0, 0.0, 3.0, 7.0, 11.0];
        check(&every_four_secs, -13.0, (-11.0, -2.0), &[9.0, 5.0, 1.0]);
        // It was offline before the disruption, or has sent since.
        check(&every_four_secs, -13.0, (-4.0, -2.0), &[]);
        check(&every_four_secs, -13.0, (-60.0, -30.0), &[]);
        // It wakes up to send one message, or one in each second.
        check(&[0.0], -13.0, (-11.0, -2.0), &[0.0]);
        check(&[0.0, 1.0, 2.0, 3.0, 4.0], -20.0, (-19.0, -17.0), &[]);
        let ten_per_sec: Vec<_> = (0..32_u8).map(|it| f32::from(it) / 10.0).collect();
        check(&ten_per_sec, -20.0, (-19.0, -17.0), &[]);
        // Each message of the backlog takes a round trip.
        let distant = [0.0, 0.125, 0.25, 0.375, 0.5, 4.0];
        check(&distant, -20.0, (-19.0, -2.0), &[16.0, 12.125, 8.25, 4.375, 0.5]);
    }

    #[test]
    fn a_burst_alone_is_not_a_backlog() {
        assert!(!backlog(&[0.0, 0.0, 0.5, 1.0]).is_complete());
        assert!(backlog(&[0.0, 0.0, 4.0]).is_complete());
    }

    #[test]
    fn a_silence_is_compared_with_the_habit_of_the_device() {
        for (ages, expected) in [
            (&[17, 16, 15, 14, 13][..], true),
            // An earlier outage does not hide this one.
            (&[40, 39, 38, 15, 14, 13], true),
            // Bursts of which the history shows several, or only one.
            (&[30, 30, 20, 20, 10, 10], false),
            (&[10, 10, 10, 10, 10, 10], false),
            (&[10], false),
        ] {
            let ages: Vec<_> = ages.iter().copied().map(Duration::from_secs).collect();
            let burst = backlog(&[0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 4.0]);
            assert_eq!(burst.follows_unusual_silence(&ages), expected, "{ages:?}");
        }
    }
}
