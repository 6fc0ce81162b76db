//! Decides which files and rows a deletion selects, in the same way for queries and for rewrites.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;

use actors::expr::{Expr, ExprDialect};
use actors::payload::{DecoderSet, PayloadDecoder};
use actors::time::Timestamp;
use cluster::api::ErasureTargets;
use cluster::ErasureMatcher;
use serde::{Deserialize, Serialize};
use worker_protocol::deletion::DeviceRange;
use worker_protocol::file::DataFile;
use worker_protocol::row::MessageRow;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::conditions::{any_reading_satisfies, is_erased};
use super::{Deletion, Selection};
use crate::completeness::incomplete_days;
use crate::error::{ArchiveError, Result};
use crate::folder::name_number;
use crate::manifest::Manifest;
use crate::policy::PolicySet;

/// From 1970 to the year 9999, so that it can be converted to microseconds.
pub(super) const ALL_TIME: Range<i64> = 0..253_402_300_800_000;
/// How far an event time can be ahead of the arrival.
pub(super) const AHEAD_MS_MAX: i64 = 300_000;
/// Between the node that stored a message and the node that archived it.
pub(super) const CLOCK_SKEW_MS_MAX: u64 = 3_600_000;

pub type RowTest = Arc<dyn Fn(&MessageRow) -> bool + Send + Sync>;

/// Whole messages that arrived after the start of `time`.
#[derive(Clone)]
pub struct ErasureScope {
    pub devices: BTreeSet<String>,
    /// Selects the devices' raw rows.
    pub matches: RowTest,
    /// Rollup buckets that overlap this range of milliseconds are dropped, and rebuilt from the raw rows that remain.
    pub time: Range<i64>,
}

/// Moves the archived rows that a policy selects from the files of other policies to its own, and deletes those that
/// have expired. It has the policy as it was confirmed, and ends if the policy no longer has these values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChange {
    pub policy: String,
    pub condition: Option<String>,
    pub keep_ms: u64,
    pub has_rollups: bool,
    /// The conditions of the policies that take precedence.
    pub exceptions: Vec<Option<String>>,
    pub expired_before_ms: i64,
}

/// What becomes of a selected row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fate {
    Deleted,
    /// Expired rows get their own file, which expires once it is rolled up.
    Moved {
        policy: String,
        has_expired: bool,
    },
}

#[derive(Clone)]
pub(crate) struct Selector {
    rows: DeviceRange,
    /// The rollup buckets that are affected even if no raw row is left to show it. Empty with a condition.
    pub buckets: DeviceRange,
    /// Every row of `rows` that arrived up to this time is selected.
    pub arrived_until_ms: i64,
    /// No row that arrived earlier is selected.
    arrived_from_ms: i64,
    matches: RowTest,
    /// Set if `matches` can select only some readings of a SenML pack: how far in time the others can be.
    pub pack_span_ms: Option<i64>,
    pub change: Option<PolicyChange>,
    /// For a policy change, the first event time that leaves the files of a policy.
    first_times: BTreeMap<String, i64>,
    /// The later times that stay too, because rows expired there when the policy was shorter.
    incomplete_days: BTreeMap<String, Vec<Range<i64>>>,
}

impl Deletion {
    /// `None` once no file has such rows, and for a policy change that no longer applies.
    pub(super) fn selector(&self, manifest: &Manifest, policies: &PolicySet, now_ms: u64) -> Result<Option<Selector>> {
        match self.selection.as_deref() {
            Some(Selection::Erasure(targets)) => Selector::of_erasure(targets, policies).map(Some),
            Some(Selection::PolicyChange(change)) if policies.confirms(change) => {
                Selector::of_change(change, manifest, policies, now_ms).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Whether it waits until the expiry of its policy is confirmed.
    pub(super) fn is_suspended(&self, policies: &PolicySet) -> bool {
        let Some(Selection::PolicyChange(change)) = self.selection.as_deref() else {
            return false;
        };
        policies.named(&change.policy).is_some_and(|policy| policy.is_held)
    }
}

impl Selector {
    fn new(rows: DeviceRange, matches: RowTest) -> Self {
        Self {
            rows,
            buckets: DeviceRange::default(),
            arrived_until_ms: i64::MIN,
            arrived_from_ms: i64::MIN,
            matches,
            pack_span_ms: None,
            change: None,
            first_times: BTreeMap::new(),
            incomplete_days: BTreeMap::new(),
        }
    }

    pub fn of_scope(scope: &ErasureScope) -> Self {
        Self {
            buckets: DeviceRange::new(scope.devices.clone(), scope.time.clone()).within(&ALL_TIME),
            arrived_from_ms: scope.time.start,
            ..Self::new(DeviceRange::new(scope.devices.clone(), ALL_TIME), scope.matches.clone())
        }
    }

    pub fn of_erasure(targets: &ErasureTargets, policies: &PolicySet) -> Result<Self> {
        let millis = |time: Timestamp| time.0.min(ALL_TIME.end as u64) as i64;
        let selection = targets.messages.as_ref();
        let from = selection.and_then(|selection| selection.from).map_or(0, millis);
        let to = selection.and_then(|selection| selection.to).map_or(i64::MAX, millis);
        let mut rows = DeviceRange::default();
        for (device, until) in &targets.devices {
            let time = from..to.min(millis(*until) + AHEAD_MS_MAX + 1);
            rows.insert(device.as_str(), time.clone());
            rows.insert_modules(device.as_str(), time);
        }
        let matcher = ErasureMatcher::new(targets.clone()).map_err(ArchiveError::Invalid)?;
        // Below feature level 3, files keep the values of former decoders, and conditions refer to those.
        let is_decoded_again = policies.alias_columns.is_some();
        let recorded = selection
            .filter(|_| is_decoded_again)
            .into_iter()
            .flat_map(|it| &it.decoders);
        let decoders = recorded.map(|(name, text)| PayloadDecoder::parse(name, text).map(Arc::new));
        let decoders = decoders.collect::<std::result::Result<DecoderSet, _>>();
        let decoders = decoders.map_err(ArchiveError::Invalid)?;
        let matches = move |row: &MessageRow| is_erased(&matcher, &decoders, &(from..to), row);
        let mut selector = Self::new(rows, Arc::new(matches));
        selector.pack_span_ms = selection.map(|selection| selection.lateness_ms_max as i64 + AHEAD_MS_MAX);
        if selection.is_none_or(|selection| selection.condition.is_none()) {
            selector.buckets = selector.rows.clone();
            selector.arrived_until_ms = targets.devices.values().copied().min().map_or(i64::MIN, millis);
        }
        Ok(selector)
    }

    pub fn of_change(change: &PolicyChange, manifest: &Manifest, policies: &PolicySet, now_ms: u64) -> Result<Self> {
        let parse = |text: &Option<String>| {
            let parsed = text
                .as_ref()
                .map(|text| Expr::parse_from_peer(text, ExprDialect::Event));
            parsed
                .transpose()
                .map_err(|error| ArchiveError::Invalid(error.to_string()))
        };
        let condition = parse(&change.condition)?;
        let exceptions: Vec<_> = change.exceptions.iter().map(parse).collect::<Result<_>>()?;
        let differs_by_reading = exceptions.iter().chain([&condition]).flatten().any(|condition| {
            let names = condition.names();
            let mut roots = names.iter().filter_map(|name| name.steps.first());
            roots.any(|root| root == "body" || root == "component")
        });
        let decoders = if differs_by_reading {
            policies.decoders.clone()
        } else {
            DecoderSet::default()
        };
        let matches = move |row: &MessageRow| {
            // The first row of a pack decides for the others, because it has all readings.
            (row.item == 0 || !differs_by_reading)
                && any_reading_satisfies(row, &decoders, &condition)
                && !exceptions
                    .iter()
                    .any(|exception| any_reading_satisfies(row, &decoders, exception))
        };
        Ok(Self {
            pack_span_ms: differs_by_reading.then_some(0),
            change: Some(change.clone()),
            first_times: policies.first_complete_buckets(now_ms),
            incomplete_days: incomplete_days(manifest),
            ..Self::new(DeviceRange::all_devices(ALL_TIME), Arc::new(matches))
        })
    }

    /// The event times that are selected in the files of a policy.
    fn times_in(&self, policy: &str) -> Range<i64> {
        match &self.change {
            Some(change) if change.policy == policy => 0..0,
            _ => self.first_times.get(policy).copied().unwrap_or(0)..i64::MAX,
        }
    }

    /// Where selected rows can be, in the raw files of a policy.
    pub fn rows_in(&self, policy: &str) -> DeviceRange {
        self.rows.within(&self.times_in(policy))
    }

    pub fn has_device(&self, device: &str) -> bool {
        self.rows.overlaps(device, &ALL_TIME)
    }

    /// Whether a raw file can have selected rows, or a rollup file one of [`Self::buckets`].
    pub fn may_affect(&self, file: &DataFile) -> bool {
        if file.every_ms.is_some() {
            return self.buckets.may_overlap(file);
        }
        let is_late = |created_ms: u64| (created_ms + CLOCK_SKEW_MS_MAX) as i64 >= self.arrived_from_ms;
        let times = self.times_in(&file.policy);
        (!times.is_empty() && file.stats.time_max >= times.start)
            && self.rows.may_overlap(file)
            && (file.stats.time_max >= self.arrived_from_ms || name_number(&file.path).is_none_or(is_late))
    }

    /// `None` if the row stays. `policy` is that of its file.
    pub fn fate(&self, policy: &str, row: &MessageRow) -> Option<Fate> {
        let mut incomplete = self.incomplete_days.get(policy).into_iter().flatten();
        if !self.times_in(policy).contains(&row.time)
            || incomplete.any(|day| day.contains(&row.time))
            || !(self.matches)(row)
        {
            return None;
        }
        Some(match &self.change {
            Some(change) if change.has_rollups || row.time >= change.expired_before_ms => Fate::Moved {
                policy: change.policy.clone(),
                has_expired: row.time < change.expired_before_ms,
            },
            _ => Fate::Deleted,
        })
    }

    /// Also searches the times at which other readings of a selected pack can be.
    pub fn widened(&self) -> Self {
        let span = self.pack_span_ms.unwrap_or(0);
        let widen = |time: Range<i64>| time.start.saturating_sub(span)..time.end.saturating_add(span);
        Self {
            rows: self.rows.map_times(widen).within(&ALL_TIME),
            ..self.clone()
        }
    }

    /// Also selects every row of these messages.
    pub fn with_messages(mut self, messages: Arc<HashSet<u128>>) -> Self {
        let matches = self.matches;
        self.matches =
            Arc::new(move |row| (row.decoded.is_some() && messages.contains(&message_key(row))) || matches(row));
        self
    }
}

/// Identifies a message, also if its device was registered again.
pub(super) fn message_key(row: &MessageRow) -> u128 {
    let numbers = [row.seq.to_le_bytes(), row.enqueued_at.to_le_bytes()].concat();
    xxh3_128_with_seed(&[&numbers, row.device.as_bytes()].concat(), 0)
}
