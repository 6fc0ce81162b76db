//! The recent usage of one device. Shards count it when they apply events, and store it after the device's core row
//! (`docs/internals/adr/0104`), so the order of fields is part of the storage format.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// Every time zone's days begin on a quarter-hour.
pub const QUARTER_MS: u64 = 900_000;
pub const HOUR_MS: u64 = 3_600_000;
pub const DAY_MS: u64 = 24 * HOUR_MS;

/// Quarter-hours since 1970.
pub fn quarter_of(at: Timestamp) -> u32 {
    (at.0 / QUARTER_MS).min(1 << 31) as u32
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceActivity {
    pub messages: u32,
    pub connects: u32,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceUsage {
    /// Days since 1970, in UTC.
    day: u32,
    /// The activity on `day` and on the day before.
    days: [DeviceActivity; 2],
    /// Seconds since 1970 of the first message after a day without any.
    sending_since: u32,
    /// Whether the tenant's count of connections includes this device.
    pub is_connected: bool,
    pub retained_messages: u64,
    /// Payload bytes. An expired message is subtracted at the average size.
    pub retained_bytes: u64,
    /// The [`quarter_of`] the last activity; 0 for none. It is stored after the other fields, from
    /// [`crate::level::Level::DEVICE_COUNTS`] on.
    #[serde(skip)]
    pub active_quarter: u32,
}

impl DeviceUsage {
    /// The start of the period that [`Self::recent`] covers: yesterday at 00:00 UTC.
    pub fn period_start(now: Timestamp) -> Timestamp {
        Timestamp(now.0 / DAY_MS * DAY_MS).minus_millis(DAY_MS)
    }

    /// The counters of the day that contains `at`.
    pub fn on_day(&mut self, at: Timestamp) -> &mut DeviceActivity {
        let day = (at.0 / DAY_MS) as u32;
        match i64::from(day) - i64::from(self.day) {
            0 => {}
            -1 => return &mut self.days[1],
            1 => self.days = [DeviceActivity::default(), self.days[0]],
            _ => self.days = Default::default(),
        }
        self.day = day;
        &mut self.days[0]
    }

    pub fn add_message(&mut self, at: Timestamp, bytes: u64) {
        let today = self.on_day(at);
        today.messages = today.messages.saturating_add(1);
        today.bytes += bytes;
        if self.days.map(|day| day.messages) == [1, 0] {
            self.sending_since = (at.0 / 1000) as u32;
        }
        self.retained_messages += 1;
        self.retained_bytes += bytes;
    }

    /// Since when the recent messages were sent.
    pub fn sending_since(&self, now: Timestamp) -> Timestamp {
        Timestamp(u64::from(self.sending_since) * 1000).max(Self::period_start(now))
    }

    pub fn recent(mut self, now: Timestamp) -> DeviceActivity {
        self.on_day(now);
        let [today, yesterday] = self.days;
        DeviceActivity {
            messages: today.messages.saturating_add(yesterday.messages),
            connects: today.connects.saturating_add(yesterday.connects),
            bytes: today.bytes.saturating_add(yesterday.bytes),
        }
    }

    /// Both arguments are distances between seqs, so either may include the jump of a restore.
    pub fn expire(&mut self, removed: u64, remaining: u64) {
        let before = self.retained_messages;
        self.retained_messages = before.checked_sub(removed).unwrap_or(before).min(remaining);
        let bytes = u128::from(self.retained_bytes) * u128::from(self.retained_messages);
        self.retained_bytes = (bytes / u128::from(before.max(1))) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_activity_covers_today_and_yesterday() {
        let (mut usage, day) = (DeviceUsage::default(), |day| Timestamp(day * DAY_MS));
        for (at, messages) in [(10, 1), (11, 10), (12, 100), (11, 1000)] {
            usage.on_day(day(at)).messages += messages;
        }
        assert_eq!([12, 13, 14].map(|at| usage.recent(day(at)).messages), [1110, 100, 0]);
    }

    #[test]
    fn expiry_ignores_jumps_of_the_seq() {
        for (removed, remaining, bytes) in [(4, 6, 600), (4, 1 << 40, 600), (1 << 40, 6, 600), (10, 0, 0)] {
            let mut usage = DeviceUsage {
                retained_messages: 10,
                retained_bytes: 1000,
                ..DeviceUsage::default()
            };
            usage.expire(removed, remaining);
            assert_eq!(usage.retained_bytes, bytes);
        }
    }
}
