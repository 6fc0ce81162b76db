//! Distinguishes a bad record from a destination that rejects everything (`docs/internals/adr/0072`).
//!
//! A record is skipped only if the destination accepted another record between two rejections of it. This module holds
//! that state for one shard and does no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::id::DeviceId;
use tokio::time::Instant;

/// Consecutive ambiguous failures after which a record is suspected instead of the destination.
const AMBIGUOUS_FAILURES_MIN: u32 = 3;
/// Ambiguous failures of a single record, while others are accepted, before it is skipped.
const CONFIRMATIONS: u32 = 5;
/// Maximum delay between attempts while the destination accepts nothing.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Number of devices that one scan tracks; it restarts at this limit.
const SCAN_DEVICES_MAX: usize = 10_000;

/// What to do with a record that was rejected when it was sent alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionAction {
    Skip,
    /// Send it again after a short pause.
    Retry,
    /// Send later records, to find out whether the destination accepts any.
    Probe,
}

#[derive(Debug, Default)]
pub struct RecordRejections {
    /// When a batch was first rejected, and the number of its last record.
    first: Option<(Instant, u64)>,
    ambiguous_failures: u32,
    confirmations: u32,
    /// The destination accepted this record while it rejected an earlier one. Until it accepts a batch in order,
    /// rejected records before this one are skipped without further probes.
    skip_before: u64,
    /// The device of the last skipped record.
    suspect: Option<DeviceId>,
    /// Present while the first pending record blocks the shard.
    pub probes: Option<Probes>,
}

impl RecordRejections {
    /// `accepted_at`: when the route started the latest request that was accepted.
    pub fn others_were_accepted(&self, accepted_at: Option<Instant>) -> bool {
        self.first.zip(accepted_at).is_some_and(|((first, _), at)| at > first)
    }

    /// Counts an ambiguous failure of a batch. Returns whether to treat it as a rejection.
    pub fn ambiguous<'d>(&mut self, mut devices: impl Iterator<Item = &'d DeviceId>) -> bool {
        self.ambiguous_failures = self.ambiguous_failures.saturating_add(1);
        self.ambiguous_failures >= AMBIGUOUS_FAILURES_MIN || devices.any(|device| self.is_suspect(device))
    }

    /// The destination rejected a batch that ends with record `last`.
    pub fn rejected(&mut self, last: u64, now: Instant) {
        self.first.get_or_insert((now, last));
    }

    /// The destination accepted this record, which is later than a rejected one.
    pub fn accepted_later(&mut self, number: u64) {
        self.skip_before = self.skip_before.max(number);
    }

    /// `others_accepted`: [`Self::others_were_accepted`] before this attempt started.
    pub fn verdict(
        &mut self,
        (number, device): (u64, &DeviceId),
        others_accepted: bool,
        is_ambiguous: bool,
    ) -> RejectionAction {
        if !others_accepted && number >= self.skip_before {
            return RejectionAction::Probe;
        }
        self.confirmations += 1;
        if is_ambiguous && !self.is_suspect(device) && self.confirmations < CONFIRMATIONS {
            RejectionAction::Retry
        } else {
            RejectionAction::Skip
        }
    }

    /// A record of this device was skipped. Records that were rejected as probes follow it without new evidence.
    pub fn skipped(&mut self, device: DeviceId) {
        let probed = self.probes.as_ref().map_or(0, |probes| probes.records.next);
        *self = Self {
            skip_before: self.skip_before.max(probed),
            ambiguous_failures: self.ambiguous_failures,
            suspect: Some(device),
            ..Self::default()
        };
    }

    /// The destination accepted a batch in order; `next` is the record after it.
    pub fn accepted(&mut self, next: u64) {
        (self.skip_before, self.confirmations, self.probes) = (0, 0, None);
        if self.first.is_none_or(|(_, last)| next > last) {
            (self.first, self.ambiguous_failures) = (None, 0);
        }
    }

    fn is_suspect(&self, device: &DeviceId) -> bool {
        self.suspect.as_ref() == Some(device)
    }
}

/// The search for a record that the destination accepts, after one that it rejects.
#[derive(Debug)]
pub struct Probes {
    /// Rounds that found none.
    pub rounds: u32,
    /// The first pending record of each other device. These overtake no record of their own device.
    pub devices: ProbeScan,
    /// Every record once, in order. These overtake only records that were rejected.
    pub records: ProbeScan,
    /// Every record again, one per round: the destination may have been down for its first probe.
    pub retries: ProbeScan,
}

impl Probes {
    /// Starts the search after record `number` of `device`.
    pub fn after(number: u64, device: &DeviceId) -> Self {
        let scan = |blocked| ProbeScan {
            start: number + 1,
            next: number + 1,
            blocked,
            seen: BTreeSet::new(),
        };
        Self {
            rounds: 0,
            devices: scan(Some(device.clone())),
            records: scan(None),
            retries: scan(None),
        }
    }

    /// Requests in this round for `devices`, `records` and `retries`. They shrink, so a long outage causes few.
    pub fn budgets(&self, is_ambiguous: bool) -> [usize; 3] {
        let halved = |first: usize, min: usize| (first >> self.rounds.min(16)).max(min);
        match (is_ambiguous, self.rounds) {
            // Most of these are short outages, in which no record should overtake another of its device.
            (true, 0..=2) => [4, 0, 0],
            (true, _) => [4, 1, 1],
            (false, 0) => [halved(128, 4), halved(256, 2), 0],
            (false, _) => [halved(128, 4), halved(256, 2), 1],
        }
    }

    /// The delay before the next round.
    pub fn backoff(&self) -> Duration {
        Duration::from_secs(1 << self.rounds.saturating_sub(1).min(8)).min(BACKOFF_MAX)
    }
}

/// A position in the feed that advances with every round of probes.
#[derive(Debug)]
pub struct ProbeScan {
    start: u64,
    pub next: u64,
    /// If set, the scan selects only the first record of each device other than this one.
    blocked: Option<DeviceId>,
    seen: BTreeSet<DeviceId>,
}

impl ProbeScan {
    /// Moves past a record. Returns whether to send it.
    pub fn selects(&mut self, number: u64, device: &DeviceId) -> bool {
        self.next = number + 1;
        match &self.blocked {
            Some(blocked) => blocked != device && self.seen.insert(device.clone()),
            None => true,
        }
    }

    /// Starts again if the scan has reached `end`.
    pub fn wrap(&mut self, end: u64) {
        if self.next >= end || self.seen.len() >= SCAN_DEVICES_MAX {
            self.next = self.start;
            self.seen.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> DeviceId {
        DeviceId::parse(name).unwrap()
    }

    #[test]
    fn nothing_is_skipped_until_another_record_is_accepted() {
        let (mut state, pump, before) = (RecordRejections::default(), id("pump"), Instant::now());
        let at = |secs| before + Duration::from_secs(secs);
        for second in 1..100 {
            let others = state.others_were_accepted(Some(before));
            state.rejected(7, at(second));
            assert_eq!(state.verdict((7, &pump), others, false), RejectionAction::Probe);
        }
        assert!(state.others_were_accepted(Some(at(2))));
        assert_eq!(state.verdict((7, &pump), true, false), RejectionAction::Skip);
        state.skipped(pump.clone());
        state.rejected(8, at(100));
        assert!(!state.others_were_accepted(Some(at(2))), "evidence is used once");
    }

    #[test]
    fn one_accepted_probe_covers_a_run_of_bad_records() {
        let (mut state, pump) = (RecordRejections::default(), id("pump"));
        state.accepted_later(10);
        for number in 0..5 {
            assert_eq!(state.verdict((number, &pump), false, false), RejectionAction::Skip);
            state.skipped(pump.clone());
        }
        assert_eq!(state.verdict((11, &pump), false, false), RejectionAction::Probe);
        state.accepted(6);
        assert_eq!(state.verdict((6, &pump), false, false), RejectionAction::Probe);
    }

    #[test]
    fn ambiguous_failures_need_confirmation() {
        let (mut state, pump) = (RecordRejections::default(), id("pump"));
        let suspected = [(); 3].map(|()| state.ambiguous([&pump].into_iter()));
        assert_eq!(suspected, [false, false, true]);
        for _ in 1..CONFIRMATIONS {
            assert_eq!(state.verdict((7, &pump), true, true), RejectionAction::Retry);
        }
        assert_eq!(state.verdict((7, &pump), true, true), RejectionAction::Skip);
    }

    #[test]
    fn the_device_scan_keeps_the_order_of_every_device() {
        let mut scan = Probes::after(0, &id("a")).devices;
        let names = (1..).zip(["a", "b", "b", "c", "a"]);
        let selected: Vec<_> = names
            .filter(|(number, name)| scan.selects(*number, &id(name)))
            .collect();
        assert_eq!(selected, [(2, "b"), (4, "c")]);
        scan.wrap(6);
        assert!(scan.next == 1 && scan.selects(2, &id("b")));
    }
}
