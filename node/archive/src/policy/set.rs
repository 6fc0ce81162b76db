//! Assigns each message its policy and its event time.

use std::cmp::Reverse;
use std::time::Duration;

use actors::event_time::TimeSource;
use actors::feed::TelemetryRecord;
use actors::id::TenantId;
use actors::payload::{DecoderSet, MessageFields, PayloadItem};
use cluster::catalog::{DefinitionKind, DefinitionSource, DefinitionType, Definitions, InvalidDefinition};
use worker_protocol::row::MessageRow;

use super::{RetentionPolicy, DEFAULT};

/// The end of the year 9999. Query engines reject later times.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// A policy's `where` and `time_field`.
pub type EventTimeRule = (Option<String>, String);

pub(crate) struct PolicySet {
    /// In the order of evaluation. The last one is the default.
    policies: Vec<RetentionPolicy>,
    pub decoders: DecoderSet,
    lateness_ms_max: u64,
}

pub(crate) struct ClassifiedMessage {
    pub row: MessageRow,
    /// For [`PolicySet::at`].
    pub policy: usize,
    /// Whether the message's own time was invalid or out of range.
    pub has_bad_time: bool,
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

    /// Passes the message's rows to `emit`: one, or one for each reading of a SenML pack.
    pub fn expand(&self, mut record: TelemetryRecord, mut emit: impl FnMut(ClassifiedMessage)) {
        let format = self.decoders.format_of(record.device.as_str(), &record.telemetry);
        let Some(Ok(payload)) = (!format.is_json()).then(|| format.decode(&record.telemetry, record.at)) else {
            return emit(self.classify(record));
        };
        let policy = payload
            .items()
            .map(|item| {
                self.policy_of(&MessageFields::new(
                    record.device.as_str(),
                    &record.telemetry,
                    Some(item),
                ))
            })
            .min();
        for (number, item) in (0..).zip(payload.items()) {
            let mut message = self.row(record.clone(), Some(item), policy);
            (message.row.item, message.row.decoded) = (number, Some(item.body().to_string()));
            emit(message);
            record.telemetry.body.clear();
        }
    }

    pub(super) fn classify(&self, record: TelemetryRecord) -> ClassifiedMessage {
        self.row(record, None, None)
    }

    fn policy_of(&self, fields: &MessageFields<'_>) -> usize {
        self.policies
            .iter()
            .position(|policy| fields.satisfy(&policy.condition))
            .expect("the default policy has no condition")
    }

    /// All rows of a message have the same `policy`, because the first holds the payload of all.
    fn row(&self, record: TelemetryRecord, item: Option<PayloadItem<'_>>, policy: Option<usize>) -> ClassifiedMessage {
        let fields = MessageFields::new(record.device.as_str(), &record.telemetry, item);
        let policy = policy.unwrap_or_else(|| self.policy_of(&fields));
        let time = fields.event_time(self.policies[policy].time.as_ref(), record.at, self.lateness_ms_max);
        let device_time = fields.device_time();
        let message = record.telemetry;
        let row = MessageRow {
            device: record.device.as_str().to_owned(),
            seq: record.seq,
            time: time.ok().flatten().unwrap_or(record.at).0 as i64,
            enqueued_at: record.at.0 as i64,
            device_time: device_time.ok().flatten().map(|time| time.0.min(TIME_MS_MAX) as i64),
            stream: message.stream,
            content_type: message.content_type,
            message_id: message.message_id,
            properties: message.properties,
            payload: message.body,
            item: 0,
            decoded: None,
        };
        let has_bad_time = time.is_err();
        ClassifiedMessage {
            row,
            policy,
            has_bad_time,
        }
    }
}
