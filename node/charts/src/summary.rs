//! What each device has sent of one field in the whole range.

use std::collections::{BTreeMap, BTreeSet};

use node_api::charts::{ChartExtreme, ChartOmission, ChartOmissionKind, ChartReading};

use crate::fields::has_values;
use crate::members::ChartMembers;
use crate::scan::{RowKey, ScanRow, StoredPath, ValueStats};
use crate::{counted, omission, time_text};

const EXTREMES: usize = 5;
/// The births and the data messages of Sparkplug B report the same metrics, so they are one source.
const SPARKPLUG_STREAMS: [&str; 4] = ["NBIRTH", "NDATA", "DBIRTH", "DDATA"];

pub struct FieldSummary<'a> {
    pub path: &'a [String],
    /// Whether its component sends values that are not nested, which rules also read without the component's name.
    pub is_flat: bool,
    /// The selected devices that have numbers.
    pub devices: BTreeMap<&'a str, ValueStats>,
    /// By the name of the stream and sensor.
    pub sources: BTreeMap<String, ValueStats>,
    /// The devices that have numbers, but are not selected.
    pub others: BTreeSet<&'a str>,
    pub streams: BTreeSet<&'a str>,
    not_numbers: u64,
    /// Two sources that one device has.
    combined: Option<[String; 2]>,
}

impl<'a> FieldSummary<'a> {
    /// `rows` are those of a scan of `paths` by device.
    pub fn new(path: &'a [String], members: &ChartMembers, paths: &[StoredPath], rows: &'a [ScanRow]) -> Self {
        let mut summary = Self {
            path,
            is_flat: false,
            devices: BTreeMap::new(),
            sources: BTreeMap::new(),
            others: BTreeSet::new(),
            streams: BTreeSet::new(),
            not_numbers: 0,
            combined: None,
        };
        let mut first_sources = BTreeMap::new();
        for row in rows {
            let (stats, device) = (summary.stats_in(paths, row), row.key.device.as_str());
            if stats.count + stats.not_numbers == 0 {
                continue;
            }
            if members.group(device).is_none() {
                summary.others.extend((stats.count > 0).then_some(device));
                continue;
            }
            summary.not_numbers += stats.not_numbers;
            let mut stored = row.values.iter().map(|(position, _)| &paths[*position]);
            summary.is_flat |= stored.any(|it| it.len() < path.len() && summary.has(&row.key.component, it));
            if stats.count > 0 {
                let source = summary.source_of(&row.key);
                let first = first_sources.entry(device).or_insert_with(|| source.clone());
                if *first != source {
                    summary.combined.get_or_insert_with(|| [first.clone(), source.clone()]);
                }
                summary.devices.entry(device).or_default().merge(&stats);
                summary.sources.entry(source).or_default().merge(&stats);
                summary.streams.insert(&row.key.stream);
            }
        }
        summary
    }

    /// Whether the values at a stored path belong to the field.
    pub fn has(&self, component: &str, path: &[String]) -> bool {
        has_values(self.path, component, path)
    }

    pub fn stats_in(&self, paths: &[StoredPath], row: &ScanRow) -> ValueStats {
        let mut all = ValueStats::default();
        for (position, stats) in &row.values {
            if self.has(&row.key.component, &paths[*position]) {
                all.merge(stats);
            }
        }
        all
    }

    /// The components of the selected devices that have their own values at the field's path. Rules read those too.
    pub fn namesakes<'r>(
        &self,
        members: &ChartMembers,
        paths: &[StoredPath],
        rows: &'r [ScanRow],
    ) -> BTreeSet<&'r str> {
        let has_path = |row: &ScanRow| row.values.iter().any(|(position, _)| paths[*position] == self.path);
        let rows = rows.iter().filter(|row| members.group(&row.key.device).is_some());
        rows.filter(|row| has_path(row) && !self.has(&row.key.component, self.path))
            .map(|row| row.key.component.as_str())
            .collect()
    }

    /// Names the sensor and the stream of a row. Empty if it has neither.
    pub fn source_of(&self, key: &RowKey) -> String {
        let is_in_path = self.path.len() > 1 && self.path[0] == key.component;
        let is_sparkplug = SPARKPLUG_STREAMS.contains(&key.stream.as_str());
        let names = [
            if is_in_path { "" } else { key.component.as_str() },
            if is_sparkplug { "" } else { key.stream.as_str() },
        ];
        Vec::from_iter(names.into_iter().filter(|name| !name.is_empty())).join(", ")
    }

    pub fn latest(&self) -> Option<ChartReading> {
        let readings = self.devices.iter().filter_map(|(id, stats)| Some((id, stats.latest?)));
        let (device, (time, value)) = readings.max_by_key(|(_, (time, _))| *time)?;
        Some(ChartReading {
            device: (*device).to_owned(),
            value,
            at: time_text(time),
        })
    }

    /// The devices with the highest and with the lowest readings.
    pub fn extremes(&self) -> [Vec<ChartExtreme>; 2] {
        let top = |sign: f64, value: fn(&ValueStats) -> f64| -> Vec<ChartExtreme> {
            let mut all = Vec::from_iter(self.devices.iter().map(|(id, stats)| (*id, value(stats))));
            all.sort_by(|(_, a), (_, b)| (sign * b).total_cmp(&(sign * a)));
            let extreme = |(device, value): (&str, f64)| ChartExtreme {
                device: device.to_owned(),
                value,
            };
            all.into_iter().take(EXTREMES).map(extreme).collect()
        };
        [top(1.0, |stats| stats.max), top(-1.0, |stats| stats.min)]
    }

    /// `field` is the text of the path.
    pub fn omissions(&self, field: &str, has_source_lines: bool) -> Vec<ChartOmission> {
        let mut omissions = Vec::new();
        if self.not_numbers > 0 {
            let message = format!("Omitted as not numeric: {}.", counted(self.not_numbers, "value"));
            omissions.push(omission(ChartOmissionKind::NotNumbers, Some(field), message));
        }
        if let Some(sources) = self.combined.as_ref().filter(|_| !has_source_lines) {
            let [first, second] = sources
                .each_ref()
                .map(|it| if it.is_empty() { "default" } else { it.as_str() });
            let message = format!("Several streams or sensors of a device are combined, such as {first} and {second}.");
            omissions.push(omission(ChartOmissionKind::Combined, Some(field), message));
        }
        omissions
    }
}
