//! Decides about the rows that a search has read.
//!
//! A rollup bucket has neither payloads nor arrival times. It is clean only if it lies outside the erasure, or if raw
//! rows that the erasure keeps account for it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use actors::device::TelemetryMessage;
use actors::time::Timestamp;
use cluster::{ErasureMatcher, ErasureVerdict};
use worker_protocol::row::MessageRow;
use worker_protocol::search::{FoundBucket, FoundRows};

use super::ArchiveFindings;

/// How far the archive lets an event time be ahead of the arrival.
const EVENT_TIME_AHEAD_MS_MAX: u64 = 300_000;
/// The event times that are remembered per policy and month, at 8 bytes each. Further rows account for no bucket.
const TIMES_MAX: usize = 8_000_000;
/// Likewise, the messages with several rows.
const PACKS_MAX: usize = 500_000;

pub(crate) struct SearchEvidence {
    matcher: Arc<ErasureMatcher>,
    pub findings: ArchiveFindings,
    is_listed: bool,
    times: BTreeMap<String, RawTimes>,
    time_count: usize,
    /// By device, seq and arrival: whether a row of the message is selected, and how many are not.
    packs: HashMap<(String, u64, i64), (bool, u64)>,
}

/// The event times of one device's raw rows.
#[derive(Default)]
struct RawTimes {
    kept: Vec<i64>,
    selected: Vec<i64>,
    is_sorted: bool,
}

impl SearchEvidence {
    pub fn new(matcher: Arc<ErasureMatcher>) -> Self {
        Self {
            matcher,
            findings: ArchiveFindings::default(),
            is_listed: true,
            times: BTreeMap::new(),
            time_count: 0,
            packs: HashMap::new(),
        }
    }

    /// A file that the manifest does not list repeats the rows of others, so it accounts for no bucket.
    pub fn start_file(&mut self, is_listed: bool) {
        self.is_listed = is_listed;
    }

    /// A month's raw rows must precede its buckets.
    pub fn add(&mut self, found: FoundRows) {
        match found {
            FoundRows::Messages(rows) => rows.into_iter().for_each(|row| self.add_row(row)),
            FoundRows::Buckets(buckets) => buckets.into_iter().for_each(|bucket| self.add_bucket(bucket)),
        }
    }

    pub fn add_unreadable(&mut self, is_rollup: bool, reason: String) {
        let findings = &mut self.findings;
        let table = if is_rollup {
            &mut findings.rollups
        } else {
            &mut findings.raw
        };
        table.unreadable_files += 1;
        table.read_error.get_or_insert(reason);
    }

    /// A selected reading takes the other rows of its message with it.
    pub fn finish_month(&mut self) {
        let selected = self.packs.drain().filter(|(_, (is_selected, _))| *is_selected);
        self.findings.raw.found += selected.map(|(_, (_, other_rows))| other_rows).sum::<u64>();
        (self.times, self.time_count) = (BTreeMap::new(), 0);
    }

    fn add_row(&mut self, row: MessageRow) {
        let (device, time, message) = (row.device.clone(), row.time, (row.seq, row.enqueued_at));
        let may_have_siblings = row.decoded.is_some() && !self.matcher.is_whole_device();
        let verdict = row_verdict(&self.matcher, row);
        let is_selected = verdict == ErasureVerdict::Selected;
        if may_have_siblings && self.is_listed && self.packs.len() < PACKS_MAX {
            let pack = self.packs.entry((device.clone(), message.0, message.1)).or_default();
            *pack = (pack.0 || is_selected, pack.1 + u64::from(!is_selected));
        }
        if self.time_count < TIMES_MAX && (self.is_listed || is_selected) {
            let times = self.times.entry(device.clone()).or_default();
            let list = if is_selected {
                &mut times.selected
            } else {
                &mut times.kept
            };
            list.push(time);
            times.is_sorted = false;
            self.time_count += 1;
        }
        self.count(false, device, verdict);
    }

    fn add_bucket(&mut self, bucket: FoundBucket) {
        let times = self.times.entry(bucket.device.clone()).or_default();
        if !times.is_sorted {
            times.kept.sort_unstable();
            times.selected.sort_unstable();
            times.is_sorted = true;
        }
        let verdict = bucket_verdict(&self.matcher, &bucket, times);
        self.count(true, bucket.device, verdict);
    }

    fn count(&mut self, is_rollup: bool, device: String, verdict: ErasureVerdict) {
        let findings = &mut self.findings;
        let table = if is_rollup {
            &mut findings.rollups
        } else {
            &mut findings.raw
        };
        match verdict {
            ErasureVerdict::Kept => {}
            ErasureVerdict::Undecidable => table.undecidable += 1,
            ErasureVerdict::Selected => {
                table.found += 1;
                findings.devices.insert(device);
            }
        }
    }
}

fn timestamp(millis: i64) -> Timestamp {
    Timestamp(millis.max(0) as u64)
}

/// Whether the erasure's range overlaps these event times, which are inclusive.
fn overlaps_range(matcher: &ErasureMatcher, (first, last): (i64, i64)) -> bool {
    let mut selections = matcher.targets.messages.iter();
    selections.all(|range| Some(timestamp(last)) >= range.from && range.to.is_none_or(|to| timestamp(first) < to))
}

fn row_verdict(matcher: &ErasureMatcher, row: MessageRow) -> ErasureVerdict {
    let mut message = TelemetryMessage {
        stream: row.stream,
        content_type: row.content_type,
        properties: row.properties,
        device_time: row.device_time.map(timestamp),
        message_id: row.message_id,
        body: row.payload,
    };
    let (device, stored_at, time) = (row.device.as_str(), timestamp(row.enqueued_at), timestamp(row.time));
    // The `time` column decides, even if the retention policy has changed since.
    let is_in_range = overlaps_range(matcher, (row.time, row.time));
    let Some(json) = &row.decoded else {
        return if is_in_range {
            matcher.verdict(device, stored_at, &message, Some(time))
        } else {
            ErasureVerdict::Kept
        };
    };
    let mut is_selected = is_in_range && matcher.matches_decoded(device, stored_at, &message, (time, json));
    // Only a message's first row has the payload, which a corrected decoder may read differently.
    if !is_selected && !message.body.is_empty() {
        is_selected = is_in_range && matcher.matches(device, stored_at, &message, Some(time));
        // The row's device time is that of its reading, not of the pack.
        message.device_time = None;
        is_selected |= matcher.matches_pack(device, stored_at, &message, json);
    }
    if is_selected {
        ErasureVerdict::Selected
    } else {
        ErasureVerdict::Kept
    }
}

fn bucket_verdict(matcher: &ErasureMatcher, bucket: &FoundBucket, times: &RawTimes) -> ErasureVerdict {
    let (first, last) = (bucket.first_time, bucket.last_time);
    let Some(until) = matcher.cutoff(&bucket.device) else {
        return ErasureVerdict::Kept;
    };
    if !within(&times.selected, first, last).is_empty() {
        return ErasureVerdict::Selected;
    }
    let kept = within(&times.kept, first, last);
    let is_accounted = kept.len() as u64 >= bucket.count && kept.first() == Some(&first) && kept.last() == Some(&last);
    let is_later = timestamp(first) > until.plus_millis(EVENT_TIME_AHEAD_MS_MAX);
    if is_accounted || is_later || !overlaps_range(matcher, (first, last)) {
        return ErasureVerdict::Kept;
    }
    let has_condition = matcher.targets.messages.iter().any(|it| it.condition.is_some());
    let is_erased = |time: i64| {
        timestamp(time) <= until && overlaps_range(matcher, (time, time)) && kept.binary_search(&time).is_err()
    };
    if !has_condition && (is_erased(first) || is_erased(last)) {
        ErasureVerdict::Selected
    } else {
        ErasureVerdict::Undecidable
    }
}

fn within(sorted: &[i64], first: i64, last: i64) -> &[i64] {
    let rest = &sorted[sorted.partition_point(|time| *time < first)..];
    &rest[..rest.partition_point(|time| *time <= last)]
}
