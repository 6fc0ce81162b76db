//! Assigns each message its policy and its event time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::device::TelemetryMessage;
use actors::event_time::TimeSource;
use actors::feed::TelemetryRecord;
use actors::id::TenantId;
use actors::payload::{component_of, sparkplug, DecoderSet, MessageFields, PayloadItem};
use actors::time::Timestamp;
use cluster::catalog::{DefinitionKind, DefinitionSource, DefinitionType, Definitions, InvalidDefinition};
use worker_protocol::file::FileDecoding;
use worker_protocol::row::MessageRow;

use super::{RetentionPolicy, DEFAULT, FOREVER};
use crate::coverage::{ExpiringPolicy, MessageSelection};
use crate::deletions::PolicyChange;

/// The end of the year 9999. Query engines reject later times.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// A policy's `where` and `time_field`.
pub type EventTimeRule = (Option<String>, String);

pub(crate) struct PolicySet {
    /// In the order of evaluation. The last one is the default.
    policies: Vec<RetentionPolicy>,
    pub decoders: DecoderSet,
    /// The top-level fields that have a column, and so keep receiving the values of SenML aliases. `None` below
    /// feature level 3, where rows have no component and every alias is a field.
    pub alias_columns: Option<BTreeSet<String>>,
    lateness_ms_max: u64,
}

pub(crate) struct ClassifiedMessage {
    pub row: MessageRow,
    /// For [`PolicySet::at`].
    pub policy: usize,
    /// Whether the message's own time was invalid or out of range.
    pub has_bad_time: bool,
}

/// What decides the file of a row. Times are in milliseconds.
#[derive(Clone, Copy)]
pub(crate) struct MessagePlacement {
    /// For [`PolicySet::at`].
    pub policy: usize,
    pub time: i64,
    pub enqueued_at: i64,
    pub device_time: Option<i64>,
    pub has_bad_time: bool,
}

impl ClassifiedMessage {
    pub fn placement(&self) -> MessagePlacement {
        MessagePlacement {
            policy: self.policy,
            time: self.row.time,
            enqueued_at: self.row.enqueued_at,
            device_time: self.row.device_time,
            has_bad_time: self.has_bad_time,
        }
    }
}

impl DefinitionType for RetentionPolicy {
    const KIND: DefinitionKind = DefinitionKind::RetentionPolicy;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        Self::parse(source.name, &source.json()?).map_err(InvalidDefinition)
    }
}

impl PolicySet {
    pub fn load(definitions: &Definitions, tenant: TenantId, max_lateness: Duration) -> Result<Self, String> {
        let policies: Result<_, _> = definitions.list(tenant).map(|stored| stored.read()).collect();
        Self::new(policies.map_err(|error| error.to_string())?, max_lateness)
    }

    pub fn new(mut policies: Vec<RetentionPolicy>, max_lateness: Duration) -> Result<Self, String> {
        if policies.iter().all(|policy| policy.name != DEFAULT) {
            policies.push(RetentionPolicy::parse(DEFAULT, &Default::default())?);
        }
        policies.sort_by_key(|p| {
            (
                p.name == DEFAULT,
                Reverse(p.priority),
                p.condition.is_none(),
                p.name.clone(),
            )
        });
        let lateness_ms_max = max_lateness.as_millis() as u64;
        Ok(Self {
            policies,
            decoders: DecoderSet::default(),
            alias_columns: None,
            lateness_ms_max,
        })
    }

    pub fn at(&self, index: usize) -> &RetentionPolicy {
        &self.policies[index]
    }

    /// `None` for a deleted policy, whose files are kept.
    pub fn named(&self, name: &str) -> Option<&RetentionPolicy> {
        self.policies.iter().find(|policy| policy.name == name)
    }

    /// Lifts the limits of these policies.
    pub fn hold<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        for name in names {
            let named = self.policies.iter_mut().filter(|policy| policy.name == name);
            named.for_each(RetentionPolicy::hold);
        }
    }

    /// Whether the first policy takes the messages that both select. A deleted policy comes last.
    pub fn precedes(&self, first: &str, second: &str) -> bool {
        let position = |name: &str| self.policies.iter().position(|policy| policy.name == name);
        position(first).unwrap_or(usize::MAX) < position(second).unwrap_or(usize::MAX)
    }

    /// Applies one of the policies to the rows that are archived under the others.
    pub fn change_to(&self, policy: &RetentionPolicy, now_ms: u64) -> PolicyChange {
        let text = |policy: &RetentionPolicy| policy.condition.as_ref().map(ToString::to_string);
        let earlier = self.policies.iter().take_while(|other| other.name != policy.name);
        PolicyChange {
            policy: policy.name.clone(),
            condition: text(policy),
            keep_ms: policy.keep_ms,
            has_rollups: !policy.rollups.is_empty(),
            exceptions: earlier.map(text).collect(),
            expired_before_ms: now_ms.saturating_sub(policy.keep_ms) as i64,
        }
    }

    /// Whether the policy is still as the change recorded it.
    pub fn confirms(&self, change: &PolicyChange) -> bool {
        self.named(&change.policy).is_some_and(|policy| {
            let current = self.change_to(policy, 0);
            (current.condition.as_ref(), current.keep_ms, current.has_rollups)
                == (change.condition.as_ref(), change.keep_ms, change.has_rollups)
        })
    }

    /// For each policy with rollups, the time from which none of their buckets can have lost raw rows to expiry.
    pub fn first_complete_buckets(&self, now_ms: u64) -> BTreeMap<String, i64> {
        let first = |policy: &RetentionPolicy| {
            let expired_ms = now_ms.saturating_sub(policy.keep_ms);
            let starts = policy.rollups.keys().map(|width| expired_ms.next_multiple_of(*width));
            Some((policy.name.clone(), starts.max()? as i64))
        };
        self.policies.iter().filter_map(first).collect()
    }

    /// The shortest retention of the device history.
    pub(super) fn history_keep_ms(&self) -> u64 {
        let limits = self.policies.iter().map(RetentionPolicy::history_keep_ms);
        limits.min().unwrap_or(FOREVER)
    }

    /// The policy by which a message has expired in the device history.
    pub(super) fn expired_history(&self, record: TelemetryRecord, now_ms: u64) -> Option<&RetentionPolicy> {
        let mut newest = None;
        self.expand(record, |message| {
            newest = newest.max(Some((message.row.time, message.policy)))
        });
        let (time, policy) = newest?;
        Some(self.at(policy)).filter(|policy| (time as u64).saturating_add(policy.history_keep_ms()) <= now_ms)
    }

    /// The policies that may apply to the selection, and keep their messages for less than `age_ms`.
    pub fn expiring_within(&self, age_ms: u64, selection: &MessageSelection<'_>) -> Vec<ExpiringPolicy> {
        let mut candidates = Vec::from_iter(self.policies.iter().map(|policy| policy.keep_ms < age_ms));
        let mut expiring = Vec::new();
        for message in selection.messages() {
            if !candidates.contains(&true) {
                break;
            }
            for (policy, is_candidate) in self.policies.iter().zip(&mut candidates) {
                // An error means that it depends on the message.
                let applies = policy.condition.as_ref().map_or(Ok(true), |it| it.matches(&message));
                if applies != Ok(false) && std::mem::take(is_candidate) {
                    expiring.push(ExpiringPolicy {
                        name: policy.name.clone(),
                        condition: policy.condition.as_ref().map(ToString::to_string),
                        keep_ms: policy.rollups.values().copied().fold(policy.keep_ms, u64::max),
                    });
                }
                if applies == Ok(true) {
                    break;
                }
            }
        }
        expiring
    }

    pub fn rollup_widths(&self) -> impl Iterator<Item = u64> + '_ {
        self.policies.iter().flat_map(|policy| policy.rollups.keys().copied())
    }

    /// See [`crate::Archive::event_time_rules`].
    pub fn event_time_rules(&self) -> (Vec<EventTimeRule>, u64) {
        let rules = self.policies.iter().map(|policy| {
            let source = match &policy.time {
                None => "stored".to_owned(),
                Some(TimeSource::Device) => "device".to_owned(),
                Some(TimeSource::Field(name)) => name.to_string(),
            };
            (policy.condition.as_ref().map(ToString::to_string), source)
        });
        (rules.collect(), self.lateness_ms_max)
    }

    /// What a file records about the rows that [`Self::expand`] returns.
    pub fn decoding(&self) -> Option<FileDecoding> {
        let names = self.decoders.all().iter().map(|decoder| decoder.name.clone());
        self.alias_columns.as_ref().map(|_| FileDecoding {
            fingerprint: self.decoders.fingerprint(),
            decoders: BTreeSet::from_iter(names).into_iter().collect(),
        })
    }

    /// Places the only row of a JSON message. `None` for any other message, which needs [`Self::expand`].
    pub fn place(&self, device: &str, message: &TelemetryMessage, at: Timestamp) -> Option<MessagePlacement> {
        let is_json = self.decoders.format_of(device, message).is_json();
        is_json.then(|| self.placement(&MessageFields::new(device, message, None), at, None))
    }

    /// The `component` of a row. Always `None` below feature level 3.
    pub fn component<'a>(&self, message: &'a TelemetryMessage, item: Option<PayloadItem<'a>>) -> Option<&'a str> {
        self.alias_columns.as_ref()?;
        item.map_or_else(|| component_of(message), |item| item.component(message))
    }

    /// Passes the message's rows to `emit`: one, or one for each reading of a SenML pack.
    pub fn expand(&self, record: TelemetryRecord, emit: impl FnMut(ClassifiedMessage)) {
        self.expand_in(None, record, emit);
    }

    /// Like [`Self::expand`], for an archived message, which keeps its policy. A deleted one acts like the default.
    pub fn expand_archived(&self, policy: &str, record: TelemetryRecord, emit: impl FnMut(ClassifiedMessage)) {
        let position = self.policies.iter().position(|known| known.name == policy);
        self.expand_in(Some(position.unwrap_or(self.policies.len() - 1)), record, emit);
    }

    fn expand_in(&self, policy: Option<usize>, mut record: TelemetryRecord, mut emit: impl FnMut(ClassifiedMessage)) {
        let format = self
            .decoders
            .format_of_stored(record.device.as_str(), &record.telemetry, record.will);
        let Some(Ok(payload)) = (!format.is_json()).then(|| format.decode(&record.telemetry, record.at)) else {
            return emit(self.row(record, None, policy));
        };
        let payload = match self.alias_columns {
            Some(_) => payload,
            None => payload.into_legacy(),
        };
        let has_column = |name: &str| self.alias_columns.as_ref().is_some_and(|names| names.contains(name));
        let policy_of = |item| {
            self.policy_of(&MessageFields::new(
                record.device.as_str(),
                &record.telemetry,
                Some(item),
            ))
        };
        let policy = policy.or_else(|| payload.items().map(policy_of).min());
        for (number, item) in (0..).zip(payload.items()) {
            let mut message = self.row(record.clone(), Some(item), policy);
            (message.row.item, message.row.decoded) = (number, Some(item.archive_json(has_column)));
            emit(message);
            record.telemetry.body.clear();
            if sparkplug::is_sparkplug(&record.telemetry) {
                let properties = &mut record.telemetry.properties;
                properties.retain(|(name, _)| name != sparkplug::METRICS_PROPERTY);
            }
        }
    }

    #[cfg(test)]
    pub(super) fn classify(&self, record: TelemetryRecord) -> ClassifiedMessage {
        self.row(record, None, None)
    }

    fn policy_of(&self, fields: &MessageFields<'_>) -> usize {
        self.policies
            .iter()
            .position(|policy| fields.satisfy(&policy.condition))
            .expect("the default policy has no condition")
    }

    fn placement(&self, fields: &MessageFields<'_>, at: Timestamp, policy: Option<usize>) -> MessagePlacement {
        let policy = policy.unwrap_or_else(|| self.policy_of(fields));
        let time = fields.event_time(self.policies[policy].time.as_ref(), at, self.lateness_ms_max);
        let device_time = fields.device_time().ok().flatten();
        MessagePlacement {
            policy,
            time: time.ok().flatten().unwrap_or(at).0 as i64,
            enqueued_at: at.0 as i64,
            device_time: device_time.map(|time| time.0.min(TIME_MS_MAX) as i64),
            has_bad_time: time.is_err(),
        }
    }

    /// All rows of a message have the same `policy`, because the first holds the payload of all.
    fn row(&self, record: TelemetryRecord, item: Option<PayloadItem<'_>>, policy: Option<usize>) -> ClassifiedMessage {
        let fields = MessageFields::new(record.device.as_str(), &record.telemetry, item);
        let placement = self.placement(&fields, record.at, policy);
        let component = self.component(&record.telemetry, item).map(str::to_owned);
        let message = record.telemetry;
        let row = MessageRow {
            device: record.device.as_str().to_owned(),
            seq: record.seq,
            time: placement.time,
            enqueued_at: placement.enqueued_at,
            device_time: placement.device_time,
            stream: message.stream,
            content_type: message.content_type,
            message_id: message.message_id,
            properties: message.properties,
            payload: message.body,
            item: 0,
            decoded: None,
            component,
        };
        ClassifiedMessage {
            row,
            policy: placement.policy,
            has_bad_time: placement.has_bad_time,
        }
    }
}
