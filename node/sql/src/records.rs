//! Reads the tables `devices`, `alarms` and `job_executions`. Values are in the order of [`RecordTable::columns`].

use std::time::Duration;

use actors::device::{JobId, RegistrationStatus};
use actors::id::{DeviceId, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::api::{AlarmQuery, DeviceAlarms, DeviceQuery, FoundDevice, JobExecutionEntry, JobExecutionQuery};
use node_backend::Backend;
use worker_protocol::sql::{RecordTable, RecordValue};

const PAGE_DEVICES: u32 = 1000;
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
// The worker does not depend on `actors`.
const _: () = assert!(worker_protocol::sql::CLEARED_ALARMS_MAX == actors::rules::ENDED_ALARMS_MAX);

pub(crate) struct RecordCursor {
    tenant: TenantId,
    /// The remaining searches; the last one is in progress.
    searches: Vec<RecordSearch>,
    after: Option<DeviceId>,
}

enum RecordSearch {
    Devices,
    Alarms { ended: bool },
    Executions { job: JobId, name: String },
}

impl RecordCursor {
    pub fn new(backend: &dyn Backend, tenant: TenantId, table: RecordTable) -> Self {
        let searches = match table {
            // `crate::usage` reads the only page.
            RecordTable::Usage | RecordTable::DailyUsage | RecordTable::MonthlyUsage => Vec::new(),
            RecordTable::Devices => vec![RecordSearch::Devices],
            // Open alarms are read first, so that one that ends during the scan is not missed.
            RecordTable::Alarms => [true, false].map(|ended| RecordSearch::Alarms { ended }).into(),
            RecordTable::JobExecutions => backend
                .jobs()
                .for_tenant(tenant)
                .map(|(job, record)| RecordSearch::Executions {
                    job,
                    name: record.name.clone(),
                })
                .collect(),
        };
        Self {
            tenant,
            searches,
            after: None,
        }
    }

    /// `None` at the end. A page may be empty.
    pub async fn next_page(&mut self, backend: &dyn Backend) -> Result<Option<Vec<Vec<RecordValue>>>, CallError> {
        let (tenant, after, limit) = (self.tenant, self.after.take(), PAGE_DEVICES);
        let (rows, next) = match self.searches.last() {
            None => return Ok(None),
            Some(RecordSearch::Devices) => {
                let query = DeviceQuery {
                    tenant,
                    after,
                    limit,
                    filter: None,
                };
                let page = backend.find_devices(query, true, PAGE_TIMEOUT).await?;
                (page.devices.iter().map(device_row).collect(), page.next)
            }
            Some(&RecordSearch::Alarms { ended }) => {
                let query = AlarmQuery {
                    tenant,
                    after,
                    limit,
                    ended,
                    device: None,
                    states: Vec::new(),
                    severities: Vec::new(),
                    rule: None,
                    since: None,
                    filter: String::new(),
                };
                let page = backend.alarms(query, PAGE_TIMEOUT).await?;
                (page.devices.iter().flat_map(alarm_rows).collect(), page.next)
            }
            Some(RecordSearch::Executions { job, name }) => {
                let query = JobExecutionQuery {
                    tenant,
                    after,
                    limit,
                    job: *job,
                    reasons: Vec::new(),
                };
                let page = backend.job_executions(query, PAGE_TIMEOUT).await?;
                let rows = page.executions.iter().map(|entry| execution_row(*job, name, entry));
                (rows.collect(), page.next)
            }
        };
        self.after = next;
        if self.after.is_none() {
            self.searches.pop();
        }
        Ok(Some(rows))
    }
}

fn device_row(FoundDevice { view, twin }: &FoundDevice) -> Vec<RecordValue> {
    let section = |index: usize| optional(twin.as_ref().map(|twin| &twin.sections[index].json));
    vec![
        text(&view.id),
        text(match view.status {
            RegistrationStatus::Enabled => "enabled",
            RegistrationStatus::Disabled => "disabled",
        }),
        RecordValue::Boolean(view.connection.as_ref().is_some_and(|connection| connection.connected)),
        time(view.created_at),
        time(view.updated_at),
        time(view.last_telemetry_at),
        integer(view.last_seq),
        optional(view.gateway.as_ref()),
        optional(view.enrolled.as_ref().map(|enrollment| &enrollment.group)),
        optional(twin.as_ref().and_then(|twin| twin.model.as_ref())),
        section(0),
        section(1),
        section(2),
    ]
}

fn alarm_rows(found: &DeviceAlarms) -> impl Iterator<Item = Vec<RecordValue>> + '_ {
    found.alarms.iter().map(|entry| {
        let (alarm, acknowledged) = (&entry.alarm, entry.alarm.acknowledged.as_ref());
        vec![
            text(&found.device),
            text(&entry.rule),
            integer(alarm.number),
            text(alarm.state().name()),
            text(alarm.severity.name()),
            optional(alarm.group.as_ref()),
            RecordValue::Boolean(alarm.shadow),
            time(alarm.since),
            time(alarm.raised_at),
            time(alarm.ended_at),
            time(acknowledged.map(|(at, _)| *at)),
            optional(acknowledged.map(|(_, by)| by)),
            time(alarm.snoozed_until),
            optional(Some(&alarm.values).filter(|values| !values.is_empty())),
        ]
    })
}

fn execution_row(job: JobId, name: &str, entry: &JobExecutionEntry) -> Vec<RecordValue> {
    let execution = &entry.execution;
    vec![
        text(job),
        text(name),
        text(&entry.device),
        text(execution.state().name()),
        text(execution.reason.name()),
        time(execution.since),
        text(&execution.detail),
    ]
}

fn text(value: impl ToString) -> RecordValue {
    RecordValue::Text(value.to_string())
}

fn optional(value: Option<impl ToString>) -> RecordValue {
    value.map_or(RecordValue::Null, text)
}

fn integer(value: u64) -> RecordValue {
    RecordValue::Integer(i64::try_from(value).unwrap_or(i64::MAX))
}

fn time(value: impl Into<Option<Timestamp>>) -> RecordValue {
    value.into().map_or(RecordValue::Null, |at| integer(at.0))
}
