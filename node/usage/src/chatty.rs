//! The report on devices that send more than they need to.

use std::cmp::Reverse;
use std::time::Duration;

use actors::device::{Command, CommandResponse};
use actors::expr::{ExprDialect, FieldPath};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::CallError;
use actors::usage::DeviceUsage;
use cluster::api::{TelemetryQuery, GROUPS_MAX};
use cluster::Cluster;
use node_api::job_spec::JobSpec;
use node_api::usage::{ChattyParams, ChattyReport};
use node_base::rfc3339;
use serde_json::{json, Value};

use crate::fields::FieldChanges;
use crate::outliers::FleetActivity;
use crate::reads::{describe_missing, scan_device_usage};
use crate::{bad_parameter, UsageParamError};

/// The groups with the most messages are searched for steady fields, in the newest messages of a few devices.
const SAMPLED_GROUPS: usize = 20;
const SAMPLED_MESSAGES: u32 = 200;
const PROPERTY_BYTES_MAX: usize = 128;

pub struct ChattyQuery {
    tenant: TenantId,
    /// The field by which devices are grouped.
    by: FieldPath,
    /// The desired property that suggested jobs set.
    property: String,
}

impl ChattyQuery {
    pub fn parse(tenant: TenantId, query: &ChattyParams) -> Result<Self, UsageParamError> {
        let by = FieldPath::parse_list(query.by.as_deref().unwrap_or("model"), ExprDialect::Device)
            .map_err(|error| bad_parameter(format!("by: {error}")))?;
        let by = match &by[..] {
            [field] if !field.is_document() => field.clone(),
            _ => return Err(bad_parameter("by must be one device field, such as model or tags.site")),
        };
        let property = query
            .property
            .as_deref()
            .unwrap_or("interval_secs")
            .trim_start_matches("desired.");
        if property.len() > PROPERTY_BYTES_MAX || property.split('.').any(str::is_empty) {
            return Err(bad_parameter(
                "property must name a desired property, such as telemetry.interval",
            ));
        }
        let property = property.to_owned();
        Ok(Self { tenant, by, property })
    }

    /// `timeout` applies to each request to a shard. What could not be read is listed in the report's problems.
    pub async fn analyze(&self, cluster: &Cluster, timeout: Duration) -> ChattyReport {
        let Self { tenant, by, property } = self;
        let now = cluster.clock().now();
        let mut fleet = FleetActivity::new(now);
        let missing = scan_device_usage(cluster, *tenant, by, timeout, |device| fleet.add(&device)).await;
        let mut problems = Vec::from_iter(describe_missing(&missing));
        problems.extend(
            fleet
                .has_too_many_groups
                .then(|| format!("{by} has more than {GROUPS_MAX} values, and the others are omitted")),
        );

        let mut groups: Vec<_> = fleet
            .groups
            .iter()
            .map(|(value, activity)| (activity.summary(), value, activity))
            .collect();
        groups.retain(|(group, ..)| group.messages > 0);
        groups.sort_by_key(|(group, ..)| Reverse(group.messages));
        let mut outliers = Vec::new();
        let mut fields = Vec::new();
        let mut jobs = Vec::new();
        for (rank, (group, value, activity)) in groups.iter_mut().enumerate() {
            let sampled = if rank < SAMPLED_GROUPS {
                &activity.sampled[..]
            } else {
                &[]
            };
            let changes = sample_fields(cluster, *tenant, sampled, timeout).await;
            let changes = changes.unwrap_or_else(|error| {
                problems.push(format!("failed to read the messages of group {value}: {error}"));
                FieldChanges::default()
            });
            fields.extend(changes.steady(group));
            let found = activity.outliers();
            let interval = |factor: f64| (group.median_interval_secs * factor).round().max(1.0) as u64;
            if !found.is_empty() {
                jobs.extend(job(
                    ("devices", found.iter().map(|it| it.device.as_str()).collect()),
                    property,
                    interval(1.0),
                ));
            }
            if let Some((factor, seconds)) = changes.slowdown().map(|factor| (factor, interval(factor))) {
                group.suggested_interval_secs = Some(seconds);
                group.messages_saved_by_interval = group.messages - (group.messages as f64 / factor).ceil() as u64;
                jobs.extend(
                    condition(by, value).and_then(|condition| job(("where", condition.into()), property, seconds)),
                );
            }
            outliers.extend(found);
        }
        outliers.sort_by_key(|it| Reverse(it.messages_saved));
        fields.sort_by_key(|it| Reverse(it.bytes_saved));
        ChattyReport {
            from: rfc3339::text(DeviceUsage::period_start(now)),
            by: by.to_string(),
            complete: problems.is_empty(),
            problems,
            groups: groups.into_iter().map(|(group, ..)| group).collect(),
            reconnect_loops: fleet.reconnect_loops(),
            outliers,
            fields,
            jobs,
        }
    }
}

async fn sample_fields(
    cluster: &Cluster,
    tenant: TenantId,
    devices: &[DeviceId],
    timeout: Duration,
) -> Result<FieldChanges, CallError> {
    let rules = cluster.policy().get().rules;
    let mut changes = FieldChanges::default();
    for id in devices {
        let key = DeviceKey::new(tenant, id.clone());
        let after_seq = match cluster
            .call(&key, Command::ReadDevice, timeout)
            .await
            .map(|reply| reply.answer)
        {
            Ok(CommandResponse::Device(view)) => view.last_seq.saturating_sub(SAMPLED_MESSAGES.into()),
            Ok(_) | Err(CallError::Refused(_)) => continue,
            Err(error) => return Err(error),
        };
        let query = TelemetryQuery {
            after_seq,
            limit: SAMPLED_MESSAGES,
            ..TelemetryQuery::default()
        };
        changes.start_device();
        for row in cluster
            .telemetry(&key, query, timeout)
            .await?
            .rows
            .iter()
            .filter(|row| !row.will)
        {
            let format = rules.schemas(tenant).decoders.format_of(id.as_str(), &row.telemetry);
            match format.decode(&row.telemetry, row.enqueued_at) {
                Ok(payload) => payload.items().for_each(|item| changes.add("body", item.body())),
                Err(_) => changes.add_undecodable(row.telemetry.body.len()),
            }
            tokio::task::consume_budget().await;
        }
    }
    Ok(changes)
}

/// `None` for the devices without a value, which need not be of one kind.
fn condition(by: &FieldPath, json: &str) -> Option<String> {
    match serde_json::from_str(json).ok()? {
        Value::String(text) => Some(format!("{by} = '{}'", text.replace('\'', "''"))),
        Value::Number(_) | Value::Bool(_) => Some(format!("{by} = {json}")),
        _ => None,
    }
}

fn job((selector, selection): (&str, Value), property: &str, seconds: u64) -> Option<JobSpec> {
    let desired = property
        .rsplit('.')
        .fold(json!(seconds), |value, name| json!({ name: value }));
    let name = format!("send every {seconds} s");
    serde_json::from_value(json!({ "name": name, selector: selection, "do": { "twin": { "desired": desired } } })).ok()
}
