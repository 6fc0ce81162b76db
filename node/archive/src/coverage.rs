//! Describes what the archive has of a time range, so that a query can choose between messages and rollups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use actors::expr::{ExprSubject, ExprValue, FieldPath, NotLoaded};
use worker_protocol::file::DataFile;
use worker_protocol::rollup_sources::{overlapping_days, RollupSources};

use crate::columns::is_mixed_rollup;
use crate::completeness::expired_values;
use crate::listing::whole_files;
use crate::snapshot::TableSnapshot;

#[derive(Clone, Debug, Default)]
pub struct RangeCoverage {
    /// The numbers in the raw files of the range's days.
    pub message_values: u64,
    /// The widths of the rollups that have every value of the range, each with the number of rows that it reads.
    pub complete_rollups: BTreeMap<u64, u64>,
    /// Set if rollups have values of the range whose messages have expired. No such message is later.
    pub expired_until_ms: Option<i64>,
    /// Whether a rollup file of the range has the format that lacks components and streams.
    pub has_mixed_rollups: bool,
    /// Whether a raw file of the range is from below feature level 3, where only a property names a row's component.
    pub has_old_messages: bool,
    /// The policies of the selection that keep neither messages nor rollups for the whole range.
    pub expiring_policies: Vec<ExpiringPolicy>,
    /// Whether a policy of the selection does not keep its messages for the whole range.
    pub has_expiring_messages: bool,
}

#[derive(Clone, Debug)]
pub struct ExpiringPolicy {
    pub name: String,
    pub condition: Option<String>,
    /// Its longest retention.
    pub keep_ms: u64,
}

/// The messages that a query reads. `None` selects all.
pub struct MessageSelection<'a> {
    /// Sorted.
    pub devices: Option<Vec<&'a str>>,
    pub stream: Option<&'a str>,
}

/// What is known of a message before it is read.
pub(crate) struct SelectedMessage<'a> {
    device: Option<&'a str>,
    stream: Option<&'a str>,
}

impl MessageSelection<'_> {
    pub(crate) fn messages(&self) -> impl Iterator<Item = SelectedMessage<'_>> {
        let devices = self.devices.iter().flatten().map(|id| Some(*id));
        let devices = devices.chain(self.devices.is_none().then_some(None));
        devices.map(|device| SelectedMessage {
            device,
            stream: self.stream,
        })
    }

    fn may_be_in(&self, file: &DataFile) -> bool {
        self.devices.as_ref().is_none_or(|devices| {
            let first = devices.get(devices.partition_point(|id| *id < file.stats.device_min.as_str()));
            first.is_some_and(|id| *id <= file.stats.device_max.as_str())
        })
    }
}

impl ExprSubject for SelectedMessage<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        let known = match &name.steps[..] {
            [step] if step == "device" => self.device,
            [step] if step == "stream" => self.stream,
            _ => None,
        };
        known
            .map(|text| ExprValue::of_text(Some(text)))
            .ok_or(NotLoaded(name.root))
    }
}

impl TableSnapshot {
    pub fn coverage(&self, times: Range<i64>, selection: &MessageSelection<'_>) -> RangeCoverage {
        let (all, now_ms) = (&self.manifest.files, self.archive.now_ms());
        let files = all.overlapping(whole_files(all, times.start..=times.end - 1));
        let files = Vec::from_iter(
            files
                .map(|file| &**file)
                .filter(|file| !self.deletions.hides_file(file)),
        );
        let raw = files.iter().filter(|file| file.every_ms.is_none());
        let age_ms = now_ms.saturating_sub(times.start as u64);
        let expiring = self.policies.expiring_within(age_ms, selection);
        let mut coverage = RangeCoverage {
            message_values: raw.map(|file| file.stats.values).sum(),
            has_expiring_messages: !expiring.is_empty(),
            expiring_policies: expiring.into_iter().filter(|it| it.keep_ms < age_ms).collect(),
            has_old_messages: files
                .iter()
                .any(|file| file.every_ms.is_none() && file.decoding.is_none()),
            has_mixed_rollups: files.iter().any(|file| is_mixed_rollup(file)),
            ..RangeCoverage::default()
        };
        for group in overlapping_days(files.iter().copied()) {
            if !group.iter().any(|file| selection.may_be_in(file)) {
                continue;
            }
            let is_hidden = group.iter().any(|file| self.deletions.has_expired(file));
            if is_hidden || expired_values(&group).values().any(|count| *count > 0) {
                let end = |file: &&DataFile| file.stats.time_max + file.every_ms.unwrap_or(1) as i64;
                let end = group.iter().map(end).max().unwrap_or(0);
                let keep_ms = self.policies.named(&group[0].policy).map(|policy| policy.keep_ms(None));
                let kept_from = keep_ms.map_or(0, |keep_ms| now_ms.saturating_sub(keep_ms) as i64);
                // A policy that keeps even the oldest of these rows has been extended since they expired.
                let until = if kept_from > group[0].stats.time_min {
                    end.min(kept_from)
                } else {
                    end
                };
                coverage.expired_until_ms = coverage
                    .expired_until_ms
                    .max(Some(until).filter(|it| *it > times.start));
            }
        }
        let stored = files.iter().filter_map(|file| file.every_ms);
        let widths = BTreeSet::from_iter(stored.chain(self.policies.rollup_widths()));
        for &width in &widths {
            let sources = RollupSources::choose(files.iter().copied(), width);
            let rows = files.iter().filter(|file| sources.contains(file));
            let rows = rows.map(|file| file.every_ms.map_or(file.stats.values, |_| file.stats.rows));
            let is_last_resort = coverage.complete_rollups.is_empty() && widths.last() == Some(&width);
            if sources.incomplete_policies.is_empty() || is_last_resort {
                coverage.complete_rollups.insert(width, rows.sum());
            }
        }
        coverage
    }
}
