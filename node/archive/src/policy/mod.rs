//! Retention policies: which messages they select, and how long raw rows and rollups are kept.

mod history;
mod hold;
mod preview;
mod set;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use actors::event_time::TimeSource;
use actors::expr::{Expr, ExprDialect};
use actors::wire::duration;
use node_api::retention::{ExpiryPreview, RetentionPolicySpec};
use worker_protocol::file::DataFile;

use crate::manifest::Manifest;
use crate::planner::DAY_MS;
pub(crate) use history::run as sweep_histories;
pub use preview::{PolicyOptions, PolicyPreview};
pub(crate) use set::{EventTimeRule, MessagePlacement, PolicySet};

/// Applies to the messages that no other policy selects.
const DEFAULT: &str = "default";
const FOREVER: u64 = u64::MAX;
const ROLLUPS_MAX: usize = 4;
const NAME_BYTES_MAX: usize = 64;
const CONDITION_FIELDS: [&str; 5] = ["stream", "device", "content_type", "properties", "body"];

#[derive(Clone, Debug)]
pub struct RetentionPolicy {
    pub(crate) name: String,
    priority: i32,
    condition: Option<Expr>,
    /// `None` is the arrival time.
    time: Option<TimeSource>,
    keep_ms: u64,
    /// Retention by bucket width.
    pub(crate) rollups: BTreeMap<u64, u64>,
    has_device_history: bool,
    /// Its limits are lifted until they are confirmed after an adoption.
    pub(crate) is_held: bool,
}

impl RetentionPolicy {
    pub fn parse(name: &str, spec: &RetentionPolicySpec) -> Result<Self, String> {
        // The name becomes a folder.
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric())
            || name.len() > NAME_BYTES_MAX
            || !name.chars().all(is_allowed)
        {
            return Err(format!("a policy name has up to {NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`, and starts with a letter or digit"));
        }
        if name == DEFAULT && (spec.condition.is_some() || spec.priority.is_some()) {
            return Err(
                "the default policy applies to all remaining messages, so it takes no where or priority".into(),
            );
        }
        if spec.rollups.len() > ROLLUPS_MAX {
            return Err(format!("rollups: a policy can have at most {ROLLUPS_MAX}"));
        }
        let keep_ms = parse_keep("keep", spec.keep.as_deref())?;
        let mut rollups = BTreeMap::new();
        for rollup in &spec.rollups {
            let every = duration::parse(rollup.every.trim()).map_err(|error| format!("rollups.every: {error}"))?;
            let every_ms = every.as_millis() as u64;
            if !every_ms.is_multiple_of(1_000) || !DAY_MS.is_multiple_of(every_ms) {
                return Err("rollups.every: use whole seconds that divide a day, such as 1m, 15m, 1h or 1d".into());
            }
            let rollup_keep_ms = parse_keep("rollups.keep", rollup.keep.as_deref())?;
            if rollups.insert(every_ms, rollup_keep_ms).is_some() {
                return Err(format!("rollups.every: {} is listed twice", rollup.every));
            }
        }
        let time = TimeSource::parse(spec.time_field.as_deref().unwrap_or("device"));
        Ok(Self {
            name: name.to_owned(),
            priority: spec.priority.unwrap_or(0),
            condition: spec.condition.as_deref().map(parse_condition).transpose()?,
            time: time.map_err(|error| format!("time_field: {error}"))?,
            keep_ms,
            rollups,
            has_device_history: spec.device_history,
            is_held: false,
        })
    }

    /// Whether its messages are not archived at all.
    pub(crate) fn discards(&self) -> bool {
        self.keep_ms == 0 && self.rollups.is_empty()
    }

    fn discards_all(&self) -> bool {
        self.discards() && self.condition.is_none()
    }

    /// Rollups that the policy no longer lists are kept.
    pub(crate) fn keep_ms(&self, every_ms: Option<u64>) -> u64 {
        every_ms.map_or(self.keep_ms, |every_ms| {
            self.rollups.get(&every_ms).copied().unwrap_or(FOREVER)
        })
    }

    fn history_keep_ms(&self) -> u64 {
        if self.has_device_history {
            self.keep_ms
        } else {
            FOREVER
        }
    }

    /// Whether it ever deletes anything.
    fn expires(&self) -> bool {
        self.rollups
            .values()
            .chain([&self.keep_ms])
            .any(|keep_ms| *keep_ms < FOREVER)
    }

    fn hold(&mut self) {
        (self.keep_ms, self.is_held) = (FOREVER, true);
        self.rollups.values_mut().for_each(|keep_ms| *keep_ms = FOREVER);
    }

    /// Whether it keeps any archived data for a shorter time than `old`.
    fn shortens(&self, old: Option<&Self>, manifest: &Manifest) -> bool {
        let old_keep_ms = |table| old.map_or(FOREVER, |old| old.keep_ms(table));
        let has_data = |table| {
            let mut files = manifest.files.values();
            files.any(|file| file.policy == self.name && file.every_ms == table)
        };
        let mut tables = self.rollups.keys().copied().map(Some).chain([None]);
        // Without a condition, even a new policy would take every later message from the default policy.
        (self.discards_all() && !old.is_some_and(Self::discards_all))
            || tables.any(|table| {
                self.keep_ms(table) < old_keep_ms(table) && (old_keep_ms(table) < FOREVER || has_data(table))
            })
    }

    /// What its rollups will lack once the raw rows have expired, one sentence each. It replaces `old`.
    fn rollup_warnings(&self, old: Option<&Self>) -> Vec<String> {
        let mut warnings = Vec::new();
        let is_unchanged = old.is_some_and(|old| old.keep_ms == self.keep_ms && old.rollups == self.rollups);
        if !is_unchanged && self.rollups.values().any(|keep_ms| *keep_ms > self.keep_ms) {
            warnings.push(
                "rollups include only JSON numbers, so booleans and numbers in quotes are lost when the raw rows \
                 expire, even in a retyped column; `holdfast archive status` shows the types of the fields"
                    .to_owned(),
            );
        }
        // If no raw row has expired, a new width is computed from all of them.
        if let Some(old) = old.filter(|old| old.keep_ms < FOREVER) {
            let (removed, added) = (old.widths_not_in(self), self.widths_not_in(old));
            if !removed.is_empty() && !added.is_empty() {
                warnings.push(format!(
                    "this change replaces the rollup width {removed} with {added}, and neither is complete for a day \
                     that gets messages after some of its raw rows have expired; keep {removed} in the policy for \
                     one more day"
                ));
            }
        }
        warnings
    }

    /// The rollup widths that `other` lacks, such as `15m, 1h`.
    fn widths_not_in(&self, other: &Self) -> String {
        let widths = self.rollups.keys().filter(|width| !other.rollups.contains_key(*width));
        Vec::from_iter(widths.map(|width| duration::show(Duration::from_millis(*width)))).join(", ")
    }

    fn expired_files(&self, manifest: &Manifest, now_ms: u64) -> ExpiryPreview {
        let mut preview = ExpiryPreview::default();
        for file in manifest.files.values() {
            if file.policy == self.name && self.has_expired(file, now_ms) {
                preview.files += 1;
                preview.rows += file.stats.rows;
                preview.bytes += file.bytes;
            }
        }
        preview
    }

    /// A file expires with its newest row.
    pub(crate) fn has_expired(&self, file: &DataFile, now_ms: u64) -> bool {
        let newest = file.stats.time_max.max(file.retained_from_ms.unwrap_or(0));
        let end_ms = newest.max(0) as u64 + file.every_ms.unwrap_or(0);
        end_ms.saturating_add(self.keep_ms(file.every_ms)) <= now_ms
    }
}

fn parse_condition(text: &str) -> Result<Expr, String> {
    let condition = Expr::parse(text, ExprDialect::Event).map_err(|error| format!("where: {error}"))?;
    let mut names = condition.names().into_iter();
    match names.find(|name| {
        name.steps
            .first()
            .is_none_or(|first| !CONDITION_FIELDS.contains(&first.as_str()))
    }) {
        Some(name) => Err(format!(
            "where: a policy cannot use {name}; use {}",
            CONDITION_FIELDS.join(", ")
        )),
        None => Ok(condition),
    }
}

fn parse_keep(key: &str, text: Option<&str>) -> Result<u64, String> {
    let text = text.unwrap_or("forever").trim();
    let count = |unit: char| text.strip_suffix(unit)?.trim().parse::<u16>().ok().map(u64::from);
    // Years include their leap days, so that data is never deleted early.
    let days = count('y')
        .map(|years| years * 365 + years.div_ceil(4))
        .or(count('w').map(|weeks| weeks * 7));
    match (text, days, duration::parse(text)) {
        ("forever", ..) => Ok(FOREVER),
        (_, Some(days), _) => Ok(days * DAY_MS),
        (.., Ok(duration)) => Ok(duration.as_millis() as u64),
        _ => Err(format!(
            "{key}: {text:?} is not a duration; write forever, or a whole number and s, m (minutes), h, d, w or y"
        )),
    }
}
