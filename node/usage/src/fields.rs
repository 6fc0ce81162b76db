//! Finds the fields that rarely change from one message of a device to the next.

use std::collections::BTreeMap;

use node_api::usage::{ChattyGroup, SteadyField};
use serde_json::Value;

const FIELDS_MAX: usize = 200;
const PATH_BYTES_MAX: usize = 200;
const SAMPLES_MIN: u64 = 20;
const STEADY_SHARE_MAX: f64 = 0.05;
/// A longer interval would hide a failed device for too long.
const SLOWDOWN_MAX: f64 = 10.0;
/// These change in every message without being a reading.
const BOOKKEEPING_FIELDS: [&str; 6] = ["time", "timestamp", "ts", "seq", "n", "uptime"];

#[derive(Default)]
pub struct FieldChanges {
    fields: BTreeMap<String, FieldCounts>,
    /// The size of all sampled fields as JSON.
    bytes: u64,
    /// Some content was not compared, and may change often.
    is_partial: bool,
}

#[derive(Default)]
struct FieldCounts {
    previous: Option<Value>,
    samples: u64,
    changes: u64,
    repeated_bytes: u64,
}

impl FieldCounts {
    fn is_steady(&self) -> bool {
        self.samples >= SAMPLES_MIN && self.changes as f64 <= STEADY_SHARE_MAX * self.samples as f64
    }
}

impl FieldChanges {
    pub fn start_device(&mut self) {
        self.fields.values_mut().for_each(|counts| counts.previous = None);
    }

    pub fn add_undecodable(&mut self, bytes: usize) {
        (self.bytes, self.is_partial) = (self.bytes + bytes as u64, true);
    }

    pub fn add(&mut self, path: &str, value: &Value) {
        if let Some(members) = value.as_object().filter(|_| path.len() <= PATH_BYTES_MAX) {
            return members
                .iter()
                .for_each(|(name, member)| self.add(&format!("{path}.{name}"), member));
        }
        let bytes = path.rsplit('.').next().map_or(0, str::len) + r#""":,"#.len() + value.to_string().len();
        if path.len() > PATH_BYTES_MAX || self.fields.len() == FIELDS_MAX && !self.fields.contains_key(path) {
            return self.add_undecodable(bytes);
        }
        self.bytes += bytes as u64;
        let counts = self.fields.entry(path.to_owned()).or_default();
        if let Some(previous) = counts.previous.replace(value.clone()) {
            counts.samples += 1;
            if previous == *value {
                counts.repeated_bytes += bytes as u64
            } else {
                counts.changes += 1
            }
        }
    }

    pub fn steady<'a>(&'a self, group: &'a ChattyGroup) -> impl Iterator<Item = SteadyField> + 'a {
        self.fields
            .iter()
            .filter(|(_, counts)| counts.is_steady())
            .map(|(field, counts)| SteadyField {
                group: group.group.clone(),
                field: field.clone(),
                samples: counts.samples,
                changes: counts.changes,
                bytes_saved: (group.bytes as f64 * counts.repeated_bytes as f64 / self.bytes as f64) as u64,
            })
    }

    /// How many times longer the interval could be; `None` unless all readings are steady.
    pub fn slowdown(&self) -> Option<f64> {
        let readings = self
            .fields
            .iter()
            .filter(|(path, _)| !BOOKKEEPING_FIELDS.contains(&path.trim_start_matches("body.")));
        let are_steady = readings.map(|(_, counts)| counts.is_steady()).min()?;
        (are_steady && !self.is_partial).then_some(SLOWDOWN_MAX)
    }
}
