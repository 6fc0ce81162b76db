//! Chooses the lines of a chart, and computes their values and points.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use node_api::charts::{ChartAggregate, ChartLine, ChartPoint};

use crate::buckets::ChartBuckets;
use crate::members::ChartMembers;
use crate::query::{ChartGrouping, ChartQuery};
use crate::scan::{ScanRow, StoredPath, ValueStats};
use crate::summary::FieldSummary;
use crate::{counted, time_text};

const OTHERS: &str = "(others)";

/// The lines of one chart.
pub struct LineLayout<'a> {
    labels: Vec<String>,
    /// The line of each device that is drawn.
    pub devices: BTreeMap<&'a str, usize>,
    /// Whether the lines are the streams and sensors of one device.
    pub is_by_source: bool,
    /// Says which lines are left out or merged.
    pub omitted: Option<String>,
}

impl<'a> LineLayout<'a> {
    /// One line, or one for each group. All charts of a query have the same, so that a group keeps its colour.
    pub fn of_groups(query: &ChartQuery, members: &ChartMembers, summaries: &[FieldSummary<'a>]) -> Self {
        let is_grouped = matches!(query.grouping, ChartGrouping::Twin(_));
        let group = |id: &'a str| (id, members.group(id).filter(|_| is_grouped).unwrap_or_default());
        let devices = summaries.iter().flat_map(|summary| summary.devices.keys().copied());
        let groups = BTreeMap::from_iter(devices.map(group));
        let mut sizes = BTreeMap::<&str, usize>::new();
        groups.values().for_each(|group| *sizes.entry(*group).or_default() += 1);
        let mut names = Vec::from_iter(sizes.keys().copied());
        names.sort_by_key(|name| Reverse(sizes[name]));
        let mut omitted = None;
        if names.len() > query.lines {
            let merged = counted(names.split_off(query.lines - 1).len() as u64, "smallest group");
            omitted = Some(format!("The {merged} are merged as {OTHERS}."));
        }
        let lines = BTreeMap::from_iter(names.iter().copied().zip(0..));
        let line = |group: &str| lines.get(group).copied().unwrap_or(names.len());
        Self {
            devices: groups.iter().map(|(id, group)| (*id, line(group))).collect(),
            labels: names.iter().chain([&OTHERS]).map(|name| (*name).to_owned()).collect(),
            is_by_source: false,
            omitted,
        }
    }

    /// A line with points is ranked by its peak, so that a short excursion is drawn.
    pub fn of_devices(query: &ChartQuery, summary: &FieldSummary<'a>) -> Self {
        let is_lowest = query.aggregate == ChartAggregate::Min;
        let rank = |stats: &ValueStats| match query.aggregate {
            ChartAggregate::Avg if query.has_points() => stats.max,
            ChartAggregate::Min => -stats.min,
            aggregate => LineTotal::of([stats]).value(aggregate),
        };
        let mut ranked = Vec::from_iter(summary.devices.iter().map(|(id, stats)| (*id, rank(stats))));
        ranked.sort_by(|(_, a), (_, b)| b.total_cmp(a));
        let omitted = (ranked.len() > query.lines).then(|| {
            let order = if is_lowest { "lowest" } else { "highest" };
            format!(
                "Only the {} of {} devices with the {order} values are shown.",
                query.lines,
                ranked.len()
            )
        });
        let ids = ranked.iter().take(query.lines).map(|(id, _)| *id);
        Self {
            labels: ids.clone().map(str::to_owned).collect(),
            devices: ids.zip(0..).collect(),
            is_by_source: false,
            omitted,
        }
    }

    pub fn of_sources(query: &ChartQuery, summary: &FieldSummary<'a>) -> Self {
        let count = summary.sources.len();
        Self {
            labels: summary.sources.keys().take(query.lines).cloned().collect(),
            devices: summary.devices.keys().map(|id| (*id, 0)).collect(),
            is_by_source: true,
            omitted: (count > query.lines)
                .then(|| format!("Only {} of {count} streams and sensors are shown.", query.lines)),
        }
    }

    /// The lines that have values. `rows` are those of a scan of `paths` by bucket, and by device or by these lines.
    pub fn lines(
        &self,
        aggregate: ChartAggregate,
        summary: &FieldSummary<'_>,
        buckets: &ChartBuckets,
        paths: &[StoredPath],
        rows: &[ScanRow],
    ) -> Vec<ChartLine> {
        let mut parts = vec![Vec::new(); self.labels.len()];
        if self.is_by_source {
            parts
                .iter_mut()
                .zip(summary.sources.values())
                .for_each(|(line, stats)| line.push(stats));
        } else {
            for (id, stats) in &summary.devices {
                self.devices
                    .get(id)
                    .into_iter()
                    .for_each(|line| parts[*line].push(stats));
            }
        }
        let mut cells = vec![BTreeMap::<(usize, &str), ValueStats>::new(); self.labels.len()];
        for row in rows {
            let (stats, key) = (summary.stats_in(paths, row), &row.key);
            let line = if self.is_by_source {
                let source = summary.source_of(key);
                self.labels.iter().position(|label| *label == source)
            } else if key.device.is_empty() {
                Some(key.line)
            } else {
                self.devices.get(key.device.as_str()).copied()
            };
            if let Some(line) = line.filter(|_| stats.count > 0).and_then(|line| cells.get_mut(line)) {
                line.entry((key.bucket, &key.device)).or_default().merge(&stats);
            }
        }
        let is_total = matches!(aggregate, ChartAggregate::Sum | ChartAggregate::Last);
        let mut lines = Vec::new();
        for ((label, parts), cells) in self.labels.iter().zip(&parts).zip(&cells) {
            let oldest = parts.iter().filter_map(|stats| Some(stats.latest?.0)).min();
            let is_default = self.is_by_source && label.is_empty();
            lines.extend((!parts.is_empty()).then(|| ChartLine {
                label: match self.labels.len() {
                    1 if self.is_by_source => String::new(),
                    _ if is_default => "default".to_owned(),
                    _ => label.clone(),
                },
                devices: parts.len(),
                value: LineTotal::of(parts.iter().copied()).value(aggregate),
                oldest_at: oldest.filter(|_| is_total).map(time_text),
                points: points(aggregate, buckets, cells),
            }));
        }
        lines
    }
}

/// The readings of a line or a point, and the latest values of its devices.
#[derive(Default)]
struct LineTotal {
    readings: ValueStats,
    latest_sum: f64,
    devices: usize,
}

impl LineTotal {
    fn of<'a>(devices: impl IntoIterator<Item = &'a ValueStats>) -> Self {
        let mut total = Self::default();
        for stats in devices {
            total.readings.merge(stats);
            total.latest_sum += stats.latest.map_or(0.0, |(_, value)| value);
            total.devices += 1;
        }
        total
    }

    fn value(&self, aggregate: ChartAggregate) -> f64 {
        match aggregate {
            ChartAggregate::Avg => self.readings.avg(),
            ChartAggregate::Min => self.readings.min,
            ChartAggregate::Max => self.readings.max,
            ChartAggregate::Count => self.readings.count as f64,
            ChartAggregate::SumAll => self.readings.sum,
            ChartAggregate::Sum => self.latest_sum,
            ChartAggregate::Last => self.latest_sum / self.devices as f64,
        }
    }
}

/// `cells` are by bucket and device. A device keeps its latest value in the buckets in which it sends none.
fn points(
    aggregate: ChartAggregate,
    buckets: &ChartBuckets,
    cells: &BTreeMap<(usize, &str), ValueStats>,
) -> Vec<ChartPoint> {
    let (cells, mut latest) = (Vec::from_iter(cells), BTreeMap::<&str, f64>::new());
    let mut points = Vec::new();
    for bucket in cells.chunk_by(|(a, _), (b, _)| a.0 == b.0) {
        let mut readings = ValueStats::default();
        for ((_, device), stats) in bucket {
            readings.merge(stats);
            latest.extend(stats.latest.map(|(_, value)| (*device, value)));
        }
        let total = LineTotal {
            readings,
            latest_sum: latest.values().sum(),
            devices: latest.len(),
        };
        points.push(ChartPoint {
            at: time_text(buckets.starts[bucket[0].0 .0]),
            value: total.value(aggregate),
            count: readings.count,
            avg: readings.avg(),
            min: readings.min,
            max: readings.max,
        });
    }
    points
}
