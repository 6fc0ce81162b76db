//! Builds the charts of a query from the scans of one source.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use node_api::charts::{ChartList, ChartOmission, ChartOmissionKind, ChartView};

use crate::buckets::{ChartBuckets, DAY_MS};
use crate::fields::{field_of, path_text, stored_paths};
use crate::lines::LineLayout;
use crate::members::ChartMembers;
use crate::plan::ReadPlan;
use crate::query::{ChartGrouping, ChartQuery};
use crate::scan::{ChartSource, Scan, ScanDetail, ScanKeys, ScanRow, StoredPath, ValueStats, CELLS_MAX};
use crate::summary::FieldSummary;
use crate::unread::UnreadSearch;
use crate::{counted, duration_text, omission, time_text, ChartError};

/// With more paths, a cheaper scan first finds those that the devices send.
const SUMMARIZED_PATHS_MAX: usize = 16;
/// Each path without a column parses every payload again.
const UNSTORED_PATHS_MAX: usize = 100;
const FIELDS_MAX: usize = 2_000;

pub struct BuiltCharts {
    pub list: ChartList,
    /// The devices that have values but are not selected, if those are known.
    pub others: Option<BTreeSet<String>>,
    /// The number of readings of each field that has a chart.
    readings: BTreeMap<Vec<String>, u64>,
}

impl BuiltCharts {
    /// Whether no field has fewer readings than in `other`.
    pub fn covers(&self, other: &Self) -> bool {
        let own = |field: &Vec<String>| self.readings.get(field).copied().unwrap_or(0);
        other.readings.iter().all(|(field, count)| own(field) >= *count)
    }
}

pub async fn build(
    source: &ChartSource<'_>,
    query: &ChartQuery,
    members: &ChartMembers,
) -> Result<BuiltCharts, ChartError> {
    // A total needs a row for each device and bucket.
    let series = if query.is_total() {
        members.groups.len() * (query.fields.len().max(1) + 1)
    } else {
        1
    };
    let buckets = query.buckets(CELLS_MAX / 2 / series.max(1))?;
    let mut builder = ChartBuilder {
        source,
        query,
        members,
        plan: ReadPlan::new(query, &buckets, source.coverage()),
        buckets,
        has_skipped_others: false,
    };
    let (all, scanned) = builder.find_fields().await?;
    let page = query.page.start.min(all.len())..query.page.end.min(all.len());
    let (paths, rows) = match scanned {
        Some(scanned) => scanned,
        None => builder.summarize(stored_paths(&all[page.clone()])).await?,
    };
    let summaries = Vec::from_iter(
        all[page.clone()]
            .iter()
            .map(|field| FieldSummary::new(field, members, &paths, &rows)),
    );
    let layouts = builder.layouts(&summaries);
    let drawn = stored_paths(&all[page.clone()]);
    let points = builder.read_points(&drawn, &rows, &summaries, &layouts).await?;

    let mut list = ChartList {
        from: time_text(query.range.from.0 as i64),
        to: time_text(query.range.to.0 as i64),
        step: duration_text(builder.buckets.step_ms),
        time_zone: query.zone.name().to_owned(),
        fields: members.catalog.describe(&all),
        omissions: source.omissions(),
        ..ChartList::default()
    };
    for (field, path) in list.fields.iter_mut().zip(&all) {
        field.sql = source.field_sql(path);
    }
    for (index, (summary, field)) in summaries.iter().zip(&list.fields[page.clone()]).enumerate() {
        let (layout, [highest, lowest]) = (&layouts[index.min(layouts.len() - 1)], summary.extremes());
        let omitted = layout.omitted.clone();
        list.omissions
            .extend(omitted.map(|text| omission(ChartOmissionKind::Lines, Some(&field.path), text)));
        list.omissions
            .extend(summary.omissions(&field.path, layout.is_by_source));
        let is_selected = query.names_devices() && !query.fields.is_empty() && !query.has_components;
        let namesakes = is_selected.then(|| summary.namesakes(members, &paths, &rows));
        if let Some(component) = namesakes.unwrap_or_default().first() {
            let message =
                format!("The component {component} has a field of this name too. Rules read it, but it is not drawn.");
            list.omissions
                .push(omission(ChartOmissionKind::Lines, Some(&field.path), message));
        }
        list.charts.push(ChartView {
            field: field.clone(),
            rule_path: summary.is_flat.then(|| path_text(&summary.path[1..])),
            lines: layout.lines(query.aggregate, summary, &builder.buckets, &drawn, &points),
            latest: summary.latest(),
            highest,
            lowest,
        });
    }
    list.omissions.extend(builder.unread_omissions(&drawn, &rows).await?);
    let rollup_omission = builder.rollup_omission(&drawn);
    list.omissions
        .extend(rollup_omission.or_else(|| builder.expired_text_omission(&drawn)));
    if page.len() < all.len() {
        let message = format!(
            "Only {} of {} have a chart.",
            page.len(),
            counted(all.len() as u64, "field")
        );
        list.omissions.push(omission(ChartOmissionKind::Fields, None, message));
    }
    let streams = BTreeSet::from_iter(summaries.iter().flat_map(|summary| summary.streams.iter().copied()));
    list.streams = streams.into_iter().map(str::to_owned).collect();
    let others = summaries.iter().flat_map(|summary| &summary.others);
    let others = others.map(|id| (*id).to_owned());
    let readings = summaries.iter().map(|summary| {
        let count: u64 = summary.devices.values().map(|stats| stats.count).sum();
        (summary.path.to_vec(), count)
    });
    let built = BuiltCharts {
        list,
        others: (!builder.has_skipped_others).then(|| others.collect()),
        readings: readings.collect(),
    };
    Ok(built)
}

struct ChartBuilder<'a> {
    source: &'a ChartSource<'a>,
    query: &'a ChartQuery,
    members: &'a ChartMembers,
    buckets: ChartBuckets,
    plan: ReadPlan,
    /// Set if the devices that are not selected had too many values to scan.
    has_skipped_others: bool,
}

/// The paths of a scan by device, and its rows.
type DeviceScan = (Vec<StoredPath>, Vec<ScanRow>);

impl ChartBuilder<'_> {
    /// All fields of the query. If finding them took a full scan by device, it returns that too.
    async fn find_fields(&mut self) -> Result<(Vec<Vec<String>>, Option<DeviceScan>), ChartError> {
        let (query, members) = (self.query, self.members);
        if !query.fields.is_empty() && query.has_components {
            return self.add_namesakes().await;
        } else if !query.fields.is_empty() {
            return Ok((query.fields.clone(), None));
        }
        let mut fields = members.catalog.declared();
        if !query.names_devices() && !members.catalog.models.is_empty() {
            return Ok((fields, None));
        }
        let mut paths = BTreeSet::from_iter(self.source.paths(query.names_devices()));
        let unstored = Vec::from_iter(
            members
                .sampled_paths
                .difference(&paths)
                .take(UNSTORED_PATHS_MAX)
                .cloned(),
        );
        paths.extend(unstored);
        let paths = Vec::from_iter(paths);
        let is_full = paths.len() <= SUMMARIZED_PATHS_MAX && !query.page.is_empty();
        let (paths, rows) = if is_full {
            self.summarize(paths).await?
        } else {
            let lines = BTreeMap::from_iter(members.groups.keys().map(|id| (id.as_str(), 0)));
            let scan = Scan {
                paths: &paths,
                keys: ScanKeys::Lines(&lines),
                detail: ScanDetail::Counts,
                buckets: None,
                components: None,
            };
            let rows = if lines.is_empty() {
                Vec::new()
            } else {
                self.plan.choose_and_read(self.source, scan, |_| true).await?
            };
            (paths, rows)
        };
        let mut sent = BTreeMap::<Vec<String>, ValueStats>::new();
        for row in rows
            .iter()
            .filter(|row| !is_full || members.group(&row.key.device).is_some())
        {
            for (position, stats) in &row.values {
                let field = field_of(&row.key.component, &paths[*position]);
                sent.entry(field).or_default().merge(stats);
            }
        }
        let is_text = |path: &[String]| members.catalog.find(path).is_some_and(|field| field.schema == "string");
        sent.retain(|path, stats| stats.count > 0 && !is_text(path) && !fields.contains(path));
        fields.extend(sent.into_keys().take(FIELDS_MAX));
        Ok((fields, is_full.then_some((paths, rows))))
    }

    /// A fleet's scan covers all devices, which avoids a join and shows whether deleted ones have values.
    async fn summarize(&mut self, paths: Vec<StoredPath>) -> Result<DeviceScan, ChartError> {
        let (query, members) = (self.query, self.members);
        let named = Vec::from_iter(members.groups.keys().map(String::as_str));
        let needs_latest = query.names_devices() || query.is_total();
        let scan = Scan {
            paths: &paths,
            keys: if query.names_devices() {
                ScanKeys::Devices(&named)
            } else {
                ScanKeys::AllDevices
            },
            detail: if needs_latest {
                ScanDetail::Latest
            } else {
                ScanDetail::Aggregates
            },
            buckets: None,
            components: None,
        };
        let is_member = |row: &ScanRow| members.group(&row.key.device).is_some();
        let rows = match self.plan.choose_and_read(self.source, scan, is_member).await {
            Err(ChartError::TooLarge) if !members.includes_all && !named.is_empty() => {
                let keys = ScanKeys::Devices(&named);
                self.has_skipped_others = true;
                self.plan
                    .choose_and_read(self.source, Scan { keys, ..scan }, is_member)
                    .await?
            }
            rows => rows?,
        };
        Ok((paths, rows))
    }

    /// Follows each field with those of the same name in components, which replace it if it has no values.
    async fn add_namesakes(&mut self) -> Result<(Vec<Vec<String>>, Option<DeviceScan>), ChartError> {
        let query = self.query;
        let (paths, rows) = self.summarize(stored_paths(&query.fields)).await?;
        let mut fields = Vec::new();
        for field in &query.fields {
            let summary = FieldSummary::new(field, self.members, &paths, &rows);
            let namesakes = summary.namesakes(self.members, &paths, &rows);
            let own = (namesakes.is_empty() || !summary.devices.is_empty()).then(|| field.clone());
            for field in own.into_iter().chain(namesakes.iter().map(|it| field_of(it, field))) {
                if fields.len() < FIELDS_MAX && !fields.contains(&field) {
                    fields.push(field);
                }
            }
        }
        let scanned = (fields == query.fields).then_some((paths, rows));
        Ok((fields, scanned))
    }

    /// One for each chart, or one for all.
    fn layouts<'r>(&self, summaries: &[FieldSummary<'r>]) -> Vec<LineLayout<'r>> {
        let (query, all) = (self.query, summaries.iter());
        let is_limited = |summary: &FieldSummary<'r>| summary.devices.len() > query.lines;
        match query.grouping {
            // A row of a table, or a position on a map, needs all values of the same device.
            ChartGrouping::Device if !query.has_points() && summaries.first().is_some_and(is_limited) => {
                vec![LineLayout::of_devices(query, &summaries[0])]
            }
            ChartGrouping::Device => all.map(|summary| LineLayout::of_devices(query, summary)).collect(),
            ChartGrouping::None if query.names_devices() && self.members.groups.len() == 1 => {
                all.map(|summary| LineLayout::of_sources(query, summary)).collect()
            }
            _ => vec![LineLayout::of_groups(query, self.members, summaries)],
        }
    }

    async fn read_points(
        &self,
        paths: &[StoredPath],
        by_device: &[ScanRow],
        summaries: &[FieldSummary<'_>],
        layouts: &[LineLayout<'_>],
    ) -> Result<Vec<ScanRow>, ChartError> {
        let query = self.query;
        let devices = BTreeSet::from_iter(layouts.iter().flat_map(|layout| layout.devices.keys().copied()));
        if devices.is_empty() || !query.has_points() {
            return Ok(Vec::new());
        }
        // Each SenML device can have a component of its own, which must not multiply the rows.
        let mut components = BTreeSet::from_iter(by_device.iter().map(|row| row.key.component.as_str()));
        components.retain(|component| {
            let differs = |it: &FieldSummary<'_>| paths.iter().any(|path| it.has(component, path) != it.has("", path));
            summaries.iter().any(differs)
        });
        let (devices, components) = (Vec::from_iter(devices), Vec::from_iter(components));
        let is_by_device = query.is_total() || query.names_devices() || matches!(query.grouping, ChartGrouping::Device);
        let has_others = self.has_skipped_others || summaries.iter().any(|summary| !summary.others.is_empty());
        let scan = Scan {
            paths,
            keys: if is_by_device {
                ScanKeys::Devices(&devices)
            } else if !has_others && layouts[0].devices.values().all(|line| *line == 0) {
                ScanKeys::OneLine
            } else {
                ScanKeys::Lines(&layouts[0].devices)
            },
            detail: if query.is_total() {
                ScanDetail::Latest
            } else {
                ScanDetail::Aggregates
            },
            buckets: Some(&self.buckets),
            components: (!is_by_device).then_some(&components[..]),
        };
        self.plan.read(self.source, scan).await
    }

    async fn unread_omissions(&self, paths: &[StoredPath], rows: &[ScanRow]) -> Result<Vec<ChartOmission>, ChartError> {
        let (query, members) = (self.query, self.members);
        let mut gaps = BTreeMap::from_iter(members.groups.keys().map(|id| (id.as_str(), 0)));
        for row in rows.iter().filter(|row| members.group(&row.key.device).is_some()) {
            *gaps.entry(row.key.device.as_str()).or_default() += row.gaps;
        }
        if gaps.is_empty() || query.page.is_empty() {
            return Ok(Vec::new());
        }
        let mut devices = Vec::from_iter(gaps.iter().map(|(id, count)| (Reverse(*count), *id)));
        devices.sort_unstable();
        let mut times = query.times();
        if !self.plan.rolled.is_empty() {
            times.start = times.start.max(times.end - DAY_MS);
        }
        let has_all_fields = query.fields.is_empty() && (query.names_devices() || members.catalog.models.is_empty());
        let is_wanted = |path: &[String]| {
            has_all_fields
                || paths.iter().any(|it| it == path)
                || (query.fields.is_empty() && members.catalog.declares(path))
        };
        let search = UnreadSearch {
            has_gaps: rows.is_empty() || gaps.values().any(|count| *count > 0),
            devices: devices.into_iter().map(|(_, id)| id).collect(),
            times,
            paths,
            is_wanted: &is_wanted,
        };
        Ok(self.source.unread(&search).await?.omissions())
    }

    /// For values that leave no trace in the rollups when their messages expire.
    fn expired_text_omission(&self, paths: &[StoredPath]) -> Option<ChartOmission> {
        let coverage = self.source.coverage()?;
        let is_affected = coverage.has_expiring_messages && paths.iter().any(|path| !self.source.is_rolled_up(path));
        let message = "Booleans and numbers sent as text have no rollups, so those of expired messages are missing.";
        is_affected.then(|| omission(ChartOmissionKind::History, None, message.to_owned()))
    }

    fn rollup_omission(&self, paths: &[StoredPath]) -> Option<ChartOmission> {
        let expired = self.source.coverage()?.expired_until_ms;
        let Some(rollup) = &self.plan.rollup else {
            let message = format!(
                "Some messages from before {} have expired. Their rollups need a longer range and the device time.",
                time_text(expired?)
            );
            return Some(omission(ChartOmissionKind::History, None, message));
        };
        let width = rollup
            .rollup_ms
            .filter(|_| paths.iter().any(|path| self.plan.rolled.contains(path)))?;
        let is_aligned = !self.query.has_points() || self.buckets.is_aligned_to(width);
        let width = duration_text(width);
        let mut message = match expired {
            Some(until) => format!(
                "Messages from before {} have expired, so those readings come from whole rollup buckets of {width}, \
                 which lack booleans and numbers sent as text.",
                time_text(until)
            ),
            None if is_aligned => return None,
            None => format!("The readings come from rollup buckets of {width}."),
        };
        if !is_aligned {
            message.push_str(" A rollup bucket that spans several points counts in the first of them.");
        }
        Some(omission(ChartOmissionKind::Resolution, None, message))
    }
}
