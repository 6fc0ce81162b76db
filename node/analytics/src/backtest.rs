//! Backtests a rule against stored telemetry, reporting the alarms it would have raised and its evaluation cost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::device::{DeviceView, RegistrationStatus, TwinSection};
use actors::id::DeviceKey;
use actors::payload::sparkplug::is_sparkplug;
use actors::rules::{group_id, Backtest, BacktestAlarm, GroupBacktest, Rule, TenantRules};
use cluster::api::{DeviceQuery, FoundDevice, TelemetryQuery, TelemetryRow};
use futures::future::LocalBoxFuture;
use node_api::backtests::{BacktestAlarmView, BacktestView};
use node_backend::{TenantCallError, TenantClient};
use node_base::rfc3339;
use serde_json::value::RawValue;

use crate::{unevaluated, TimeRange, RESPONSE_MARGIN};

/// Limits on the devices, messages and alarms of one backtest.
const DEVICES_MAX: usize = 10_000;
const MESSAGES_MAX: u64 = 1_000_000;
const ITEMS_MAX: usize = 1_000;
const PAGE_ROWS: u32 = 1_000;
/// How many messages before the range are read for the values of a device's Sparkplug B metrics.
const EARLIER_MESSAGES_MAX: u64 = 10_000;

/// Evaluates a rule on telemetry. The result is incomplete if a limit or the deadline is reached.
pub fn run(
    client: TenantClient<'_>,
    rule: Rule,
    range: TimeRange,
) -> LocalBoxFuture<'_, Result<BacktestView, TenantCallError>> {
    Box::pin(evaluate(client, rule, range))
}

async fn evaluate(client: TenantClient<'_>, mut rule: Rule, range: TimeRange) -> Result<BacktestView, TenantCallError> {
    rule.runs_at_edge = false;
    // Reminders raise no alarms, and would use up the backtest's steps.
    rule.remind_ms = None;
    let tables = client
        .backend
        .rules()
        .for_tenant(client.tenant)
        .map(|rules| rules.tables.clone());
    let filter = rule.device_filter.clone();
    let rule = Arc::new(rule);
    let mut rules = TenantRules::new(1, vec![rule.clone()], tables.unwrap_or_default());
    rules.schemas = client.backend.rules().schemas(client.tenant).clone();
    let rules = Arc::new(rules);
    let mut run = BacktestRun {
        groups: GroupBacktest::new(client.tenant, &rules),
        rule,
        rules,
        range,
        cpu_time: Duration::ZERO,
        spans: Vec::new(),
        referenced: BTreeMap::new(),
        view: BacktestView {
            from: rfc3339::text(range.from),
            to: rfc3339::text(range.to),
            is_complete: true,
            ..BacktestView::default()
        },
    };
    let mut after = None;
    'pages: loop {
        let query = DeviceQuery {
            tenant: client.tenant,
            after: after.take(),
            limit: 200,
            filter: filter.clone(),
        };
        let page = client.find_devices(query, true).await?;
        for device in page.devices {
            if run.is_limit_reached(client) {
                run.view.is_complete = false;
                break 'pages;
            }
            run.evaluate_device(client, device).await?;
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(run.into_view())
}

/// Evaluates and removes the rows of one commit.
fn evaluate_batch(backtest: &mut Backtest, batch: &mut Vec<TelemetryRow>) {
    if let Some(at) = batch.first().map(|row| row.enqueued_at) {
        backtest.add_batch(batch.drain(..).map(|row| row.telemetry), at);
    }
}

/// A metric keeps its value until it is reported again, which may be long after the start of the range. Returns
/// false if the deadline has left no time for all messages.
async fn add_earlier_messages(
    client: TenantClient<'_>,
    key: &DeviceKey,
    before_seq: u64,
    backtest: &mut Backtest,
) -> Result<bool, TenantCallError> {
    let mut next = Some(before_seq.saturating_sub(EARLIER_MESSAGES_MAX + 1));
    while let Some(after_seq) = next.filter(|seq| seq + 1 < before_seq) {
        if client.remaining() < RESPONSE_MARGIN {
            return Ok(false);
        }
        let query = TelemetryQuery {
            after_seq,
            limit: PAGE_ROWS,
            from: None,
            to: None,
        };
        let page = client.telemetry(key, query).await?;
        for row in page.rows.into_iter().filter(|row| row.seq < before_seq) {
            backtest.add_earlier_message(row.telemetry, row.enqueued_at);
        }
        next = page.next;
    }
    Ok(true)
}

struct BacktestRun {
    rule: Arc<Rule>,
    rules: Arc<TenantRules>,
    groups: Option<GroupBacktest>,
    range: TimeRange,
    cpu_time: Duration,
    spans: Vec<DeviceSpan>,
    /// Values that the rule referenced, and whether any message contained them.
    referenced: BTreeMap<String, bool>,
    view: BacktestView,
}

/// The time that a device's readings cover.
struct DeviceSpan {
    ms: u64,
    messages: u64,
    /// Whether they have a value that the rule uses.
    is_relevant: bool,
}

/// The median over the devices, which ignores one with a wrong clock. A device with very few messages counts less.
fn typical_span_ms(mut spans: Vec<DeviceSpan>) -> Option<u64> {
    const FULL_WEIGHT_MESSAGES: u64 = 10;
    let weight = |span: &DeviceSpan| span.messages.min(FULL_WEIGHT_MESSAGES);
    if spans.iter().any(|span| span.is_relevant) {
        spans.retain(|span| span.is_relevant);
    }
    spans.sort_unstable_by_key(|span| span.ms);
    let (half, mut seen) = (spans.iter().map(weight).sum::<u64>() / 2, 0);
    let median = spans.iter().find(|span| {
        seen += weight(span);
        seen > half
    });
    median.map(|span| span.ms)
}

impl BacktestRun {
    fn is_limit_reached(&self, client: TenantClient<'_>) -> bool {
        let view = &self.view;
        let is_full = self.groups.as_ref().is_some_and(GroupBacktest::is_full);
        is_full
            || client.remaining() < RESPONSE_MARGIN
            || view.devices >= DEVICES_MAX as u64
            || view.messages >= MESSAGES_MAX
    }

    async fn evaluate_device(&mut self, client: TenantClient<'_>, found: FoundDevice) -> Result<(), TenantCallError> {
        let TimeRange { from, to, read_to } = self.range;
        let FoundDevice { view, twin } = found;
        let DeviceView {
            id, status, created_at, ..
        } = view;
        if created_at >= read_to {
            return Ok(());
        }
        // Inactivity rules do not apply to disabled devices.
        if status == RegistrationStatus::Disabled && self.rule.silent_ms.is_some() {
            return Ok(());
        }
        let key = DeviceKey::new(client.tenant, id);
        let documents = TwinSection::ALL.map(|section| {
            let twin = twin.as_ref()?;
            let json = &twin.sections[section as usize].json;
            let model = twin.model.as_ref().filter(|_| section == TwinSection::Reported);
            model
                .and_then(|model| actors::device::with_model(Some(json), model))
                .or_else(|| Some(json.clone()))
        });
        let mut backtest = Backtest::new(key.clone(), documents, self.rules.clone(), from.max(created_at));
        let (mut after_seq, earlier_messages) = (0, self.view.messages);
        let mut batch = Vec::<TelemetryRow>::new();
        loop {
            let query = TelemetryQuery {
                after_seq,
                limit: PAGE_ROWS,
                from: Some(from),
                to: Some(read_to),
            };
            let page = client.telemetry(&key, query).await?;
            if let Some(first) = page
                .rows
                .first()
                .filter(|row| after_seq == 0 && is_sparkplug(&row.telemetry))
            {
                self.view.is_complete &= add_earlier_messages(client, &key, first.seq, &mut backtest).await?;
            }
            let started = Instant::now();
            self.view.messages += page.rows.len() as u64;
            for row in page.rows {
                let commit = |row: &TelemetryRow| (row.receipt.index, row.enqueued_at);
                if batch.last().is_some_and(|last| commit(last) != commit(&row)) {
                    evaluate_batch(&mut backtest, &mut batch);
                }
                batch.push(row);
            }
            self.cpu_time += started.elapsed();
            match page.next {
                Some(next) if !self.is_limit_reached(client) => after_seq = next,
                Some(_) => {
                    self.view.is_complete = false;
                    break;
                }
                None => break,
            }
        }
        let started = Instant::now();
        evaluate_batch(&mut backtest, &mut batch);
        self.cpu_time += started.elapsed();
        backtest.advance_to(to);
        self.view.devices += 1;
        self.spans.extend(backtest.covered_ms().map(|ms| DeviceSpan {
            ms,
            messages: self.view.messages - earlier_messages,
            is_relevant: backtest.referenced_fields.iter().any(|(_, has)| *has),
        }));
        if self.view.warnings.is_empty() {
            self.view.warnings.extend(backtest.warning().map(str::to_owned));
        }
        if let Some(groups) = &mut self.groups {
            groups.add(&mut backtest);
        }
        for (name, has) in backtest.referenced_fields {
            *self.referenced.entry(name.to_string()).or_default() |= has;
        }
        self.record_alarms(key.device.as_str(), None, backtest.alarms);
        Ok(())
    }

    fn record_alarms(&mut self, device: &str, group: Option<&str>, alarms: Vec<BacktestAlarm>) {
        self.view.alarms += alarms.len() as u64;
        let capacity = ITEMS_MAX.saturating_sub(self.view.items.len());
        let alarm = alarms.into_iter().take(capacity).map(|alarm| BacktestAlarmView {
            device: device.to_owned(),
            group: group.map(str::to_owned),
            since: Some(rfc3339::text(alarm.since)),
            raised_at: rfc3339::text(alarm.raised_at),
            ended_at: alarm.ended_at.map(rfc3339::text),
            values: RawValue::from_string(alarm.values).ok(),
        });
        self.view.items.extend(alarm);
    }

    fn into_view(mut self) -> BacktestView {
        if let Some(groups) = self.groups.take() {
            let mut count = 0;
            for (group, alarms) in groups.alarms(self.range.to) {
                count += 1;
                self.record_alarms(group_id(&self.rule.name, group).as_str(), Some(group), alarms);
            }
            self.view.groups = Some(count);
        }
        // A silence rule raises alarms when there are no readings.
        let period_ms = self.rule.silent_ms.map(|_| self.range.to.0 - self.range.from.0);
        let span_ms = period_ms
            .or(typical_span_ms(self.spans))
            .map(|ms| ms.max(1).next_multiple_of(1000));
        self.view.covered = span_ms.map(|ms| actors::wire::duration::show(Duration::from_millis(ms)));
        self.view.alarms_per_day = span_ms.map(|ms| self.view.alarms as f64 * 86_400_000.0 / ms as f64);
        if self.view.messages > 0 {
            self.view.cost_us = self.cpu_time.as_secs_f64() * 1e6 / self.view.messages as f64;
            let unseen = self.referenced.into_iter().filter(|(_, has)| !has);
            self.view.never_seen = unseen.map(|(name, _)| name).collect();
        }
        self.view.unevaluated = unevaluated::views(self.rule.unevaluated.counts());
        self.view
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_covered_time_ignores_unusual_and_unrelated_devices() {
        let typical = |spans: &[(u64, u64, bool)]| {
            let spans = spans.iter().map(|&(ms, messages, is_relevant)| DeviceSpan {
                ms,
                messages,
                is_relevant,
            });
            typical_span_ms(spans.collect())
        };
        assert_eq!(typical(&[(900, 24, true), (0, 1, true), (0, 1, true)]), Some(900));
        assert_eq!(typical(&[(900, 24, true), (5, 500, false)]), Some(900));
        assert_eq!(
            typical(&[(900, 24, true), (901, 24, true), (1 << 40, 24, true)]),
            Some(901)
        );
        assert_eq!(typical(&[(900, 24, false)]), Some(900));
        assert_eq!(typical(&[(900, 24, true), (900, 24, true), (5, 500, true)]), Some(900));
        assert_eq!(typical(&[]), None);
    }
}
