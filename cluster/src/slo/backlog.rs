//! Estimates how long messages have waited on a device that a disruption had cut off (`docs/internals/adr/0148`).
//!
//! Such a device sends its backlog as soon as it can. The messages were due at even intervals between its last stored
//! message and one that is on time again. A device that wakes up to send several messages must not look the same.

use std::time::{Duration, Instant};

use super::SliCounters;

/// A message that arrives this long after the first response is taken to be on time, unless responses are slow.
pub const BACKLOG_TIME_MAX: Duration = Duration::from_secs(3);
/// Slow responses extend that time by this many latencies, because the device sends its backlog in windows.
const WINDOWS_MAX: f32 = 20.0;
const EXTENSION_SECS_MAX: f32 = 30.0;
/// The current rate is measured over this time, or over enough latencies to include several windows.
const RECENT_SECS_MIN: f32 = 2.0;
const RECENT_LATENCIES: f32 = 3.0;
/// So many messages without a pause are a window of the backlog.
const WINDOW_MESSAGES_MIN: usize = 4;
/// A longer pause after the previous response ends the backlog, unless another window follows.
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
    /// The part of its wait that was counted with the latency.
    unread: f32,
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

    /// Adds a message that was stored at `now`. `unread` is the time that a freeze has added to its latency.
    pub fn push(&mut self, now: Instant, (latency, unread): (Duration, Duration), is_repeated: bool) {
        let latency = latency.as_secs_f32();
        self.messages.push(BacklogMessage {
            arrived: self.secs_at(now) - latency,
            latency,
            unread: unread.as_secs_f32(),
            is_repeated,
        });
    }

    /// Whether the device has sent for longer than one that only wakes up.
    pub fn has_kept_sending(&self) -> bool {
        self.extension_secs() > 0.0
    }

    /// Whether the device has caught up, so that its last message is on time.
    pub fn is_complete(&self) -> bool {
        let is_overdue = || {
            let latency = self.messages.iter().map(|it| it.latency).sum::<f32>() / self.messages.len() as f32;
            self.extension_secs() > EXTENSION_SECS_MAX.min(WINDOWS_MAX * latency)
        };
        self.has_kept_sending() && (self.has_slowed() || is_overdue()) || self.messages.len() >= MESSAGES_MAX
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
                Duration::from_secs_f32(message.latency + message.unread),
                Duration::from_secs_f32((waited - message.unread).max(0.0)),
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

    /// By how much the last message is later than [`BACKLOG_TIME_MAX`].
    fn extension_secs(&self) -> f32 {
        let ends = self.messages.first().zip(self.messages.last());
        ends.map_or(0.0, |(first, last)| {
            last.arrived - first.responded() - BACKLOG_TIME_MAX.as_secs_f32()
        })
    }

    /// Whether the device now sends at less than half of its average rate since the origin.
    fn has_slowed(&self) -> bool {
        let [.., previous, last] = &self.messages[..] else {
            return false;
        };
        let secs = RECENT_SECS_MIN.max(RECENT_LATENCIES * previous.latency);
        let earlier = self.messages.partition_point(|it| it.arrived < last.arrived - secs);
        2.0 * (self.messages.len() - earlier) as f32 * last.arrived <= self.messages.len() as f32 * secs
    }

    /// The index of the last message of the last window. Earlier pauses are those of a busy node or network. A device
    /// that has not slowed may send in bursts by habit.
    fn last_window_end(&self) -> usize {
        let is_window = |it: &[BacklogMessage]| it[it.len() - 1].arrived - it[0].arrived <= SCHEDULED_PAUSE_SECS_MIN;
        let start = self.messages.windows(WINDOW_MESSAGES_MIN).rposition(is_window);
        start
            .filter(|_| self.has_slowed())
            .map_or(0, |at| at + WINDOW_MESSAGES_MIN - 1)
    }

    fn interval(&self, last_stored: f32) -> f32 {
        let new = self.messages.iter().filter(|it| !it.is_repeated).count().max(1);
        (self.messages.last().map_or(0.0, |it| it.arrived) - last_stored) / new as f32
    }

    /// The interval of the messages that follow the device's schedule. `None` if there are too few.
    fn pace(&self) -> Option<f32> {
        let messages = &self.messages[self.last_window_end()..];
        let mut pauses = messages.windows(2).map(|it| it[1].arrived - it[0].responded());
        let start = match pauses.clone().position(|it| it > BACKLOG_PAUSE_MAX.as_secs_f32()) {
            Some(at) => at + 1,
            // A fast device has no such pause. Only its last messages are certain to follow its schedule.
            None => {
                pauses.next_back().filter(|it| *it > SCHEDULED_PAUSE_SECS_MIN)?;
                let from = messages.last()?.arrived - FAST_PACE_SECS;
                messages.partition_point(|it| it.arrived < from).max(1)
            }
        };
        // The first pause is included, because a busy node reads several messages at once after it.
        let (previous, later) = messages[start - 1..].split_first()?;
        let time = later.last()?.arrived - previous.arrived;
        (later.len() >= 3).then_some(time / later.len() as f32)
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
        let last_window_end = self.last_window_end();
        let wait = |(index, message): (usize, &BacklogMessage)| {
            let is_backlog = index <= last_window_end || message.arrived <= expected_by;
            expected_by = message.responded() + BACKLOG_PAUSE_MAX.as_secs_f32();
            due += if message.is_repeated { 0.0 } else { interval };
            is_backlog.then_some((message.arrived - due).max(0.0))
        };
        self.messages.iter().enumerate().map_while(wait).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(arrivals: &[f32]) -> DeviceBacklog {
        let mut backlog = DeviceBacklog::new(tokio::time::Instant::now().into_std());
        for arrived in arrivals {
            let now = backlog.origin + Duration::from_secs_f32(*arrived);
            backlog.push(now, (Duration::ZERO, Duration::ZERO), false);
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
    fn a_backlog_that_drains_slowly_or_with_pauses_counts_in_full() {
        // A message is due every 0.5 s from 24 s before the reconnect. The device sends up to 16 and waits.
        for (latency, pause) in [(0.01, 0.0), (0.9, 0.0), (2.5, 0.0), (0.1, 0.6), (0.8, 0.4)] {
            let (mut backlog, mut sent, mut at) = (backlog(&[]), 0_u8, 0.0_f32);
            let due = |number: u8| f32::from(number) / 2.0 - 24.0;
            let mut expected = 0_usize;
            while !backlog.is_complete() {
                if sent > 0 && sent.is_multiple_of(16) && due(sent) < at + latency {
                    at += latency + pause;
                }
                at = at.max(due(sent));
                let now = backlog.origin + Duration::from_secs_f32(at + latency);
                backlog.push(now, (Duration::from_secs_f32(latency), Duration::ZERO), false);
                expected += usize::from(at - due(sent) > 1.25);
                sent += 1;
            }
            assert!(at - due(sent - 1) < 0.5, "it is still behind: {latency} {pause}");
            let waits = backlog.waits(-24.5, (-24.0, -2.0));
            let late = waits.iter().filter(|it| **it > 1.25).count();
            assert!(late.abs_diff(expected) <= 1, "{late} of {expected}: {latency} {pause}");
        }
    }

    #[test]
    fn a_device_that_wakes_up_to_send_in_bursts_has_no_backlog() {
        let bursts: Vec<_> = (0..17_u8).map(|it| f32::from(it / 4)).collect();
        assert!(backlog(&bursts).waits(-20.0, (-19.0, -17.0)).is_empty());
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
