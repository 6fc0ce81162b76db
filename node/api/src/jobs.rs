//! Jobs and their executions on devices: `/api/v1/jobs`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::alias::field_aliases;
use crate::job_spec::JobCondition;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
pub struct JobView {
    pub id: String,
    pub name: String,
    /// `addressing`, `running`, `paused`, `held`, `stopped` or `ended`.
    pub state: String,
    /// The reason for the current state, such as what the job is waiting for.
    pub reason: String,
    /// The former name of `reason`, with the same content.
    pub why: String,
    pub created_at: String,
    pub until: String,
    /// When the job finished; null until then.
    pub ended_at: Option<String>,
    pub by: String,
    #[serde(rename = "where", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<JobCondition>)]
    pub condition: Option<Value>,
    #[serde(rename = "do")]
    #[schema(value_type = Object)]
    pub work: Value,
    /// Number of targeted devices. The counts add up to this.
    pub targeted: u64,
    /// The former name of `targeted`, with the same content.
    pub addressed: u64,
    /// Number of listed devices that do not exist.
    pub unknown: u64,
    /// Fraction of the devices that the opened waves allow to start, 0 to 1.
    pub open: f64,
    /// Device counts by state.
    pub counts: BTreeMap<String, u64>,
    /// Device counts by `state/reason`.
    pub reasons: BTreeMap<String, u64>,
    pub waves: Vec<WaveView>,
    /// `true`: `targeted`, `counts` and `reasons` leave out devices, because a shard is unavailable or has not yet
    /// assigned the job to its devices.
    #[serde(default)]
    #[schema(required = true)]
    pub partial: bool,
    /// The shards that did not answer.
    #[serde(default)]
    #[schema(required = true)]
    pub missing_shards: Vec<u16>,
}

field_aliases!(JobView: reason = why, targeted = addressed);

impl JobView {
    /// Returns the number of devices in an execution state. A state that the node does not know has no devices.
    pub fn count(&self, state: &str) -> u64 {
        self.counts.get(state).copied().unwrap_or(0)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
pub struct WaveView {
    /// Cumulative fraction of all devices, including earlier waves, 0 to 1.
    pub fraction: f64,
    /// The former name of `fraction`, with the same content.
    pub share: f64,
    pub min: u64,
    /// Rate limit, such as `500/min` or `10/h`; null if unlimited.
    pub rate: Option<String>,
    /// The same in whole devices per minute, rounded down: 0 for `10/h`.
    pub rate_per_min: Option<u32>,
    /// Null if the wave has not opened.
    pub opened_at: Option<String>,
}

field_aliases!(WaveView: fraction = share);

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct JobList {
    /// Newest first.
    pub items: Vec<JobView>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A job's execution on one device.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
#[schema(as = ShareView)]
pub struct JobExecutionView {
    pub device: String,
    /// `waiting`, `sent`, `working`, `done`, `refused`, `failed`, `missed` or `cancelled`.
    pub state: String,
    /// The reason for the state, such as `offline`.
    pub reason: String,
    /// The former name of `reason`, with the same content.
    pub why: String,
    /// When the execution entered this state.
    pub since: String,
    pub detail: String,
    /// Receipt of the write that recorded this state.
    pub receipt: String,
}

field_aliases!(JobExecutionView: reason = why);

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ShareList)]
pub struct JobExecutionList {
    /// Ordered by device id.
    pub items: Vec<JobExecutionView>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

/// The result of a dry run: the devices that a job would target.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self")]
#[schema(as = Rehearsal)]
pub struct JobDryRun {
    /// Number of targeted devices.
    pub targeted: u64,
    /// The former name of `targeted`, with the same content.
    pub addressed: u64,
    /// Number of targeted devices that are currently offline.
    pub unreachable_now: u64,
    /// A sample of the targeted device ids.
    pub sample: Vec<String>,
    /// Listed ids that are not registered devices, at most 100.
    pub unknown: Vec<String>,
    /// Total number of listed ids that are not registered devices.
    // Older nodes do not send this field.
    #[schema(value_type = u64, required = true)]
    pub unknown_count: Option<u64>,
}

field_aliases!(JobDryRun: targeted = addressed);

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct JobCreateParams {
    /// If true, no job is created, and the response shows which devices it would target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Deadline in milliseconds, 100 to 60000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<String>,
    /// Accept values that contradict the model of a targeted device.
    #[serde(default)]
    pub force: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct JobGetParams {
    /// `true`: while a shard is unavailable, answer with the counts of the other shards instead of 503.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct JobListParams {
    /// 1 to 1000, default 20.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// The `next` value of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// `true`: while a shard is unavailable, answer with the counts of the other shards instead of 503.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    /// Deadline in milliseconds, 100 to 60000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ExecutionListParams {
    /// Comma-separated states, such as `missed,failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Comma-separated reasons, such as `offline`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// 1 to 1000, default 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// The `next` value of the previous page, with the same states and reasons.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Deadline in milliseconds, 100 to 60000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RetryGiven)]
pub struct JobRetryBody {
    /// States of the devices to retry: `missed`, `refused`, `failed`, `cancelled` or `done`. Default: all except
    /// `done`.
    #[serde(default)]
    pub states: Vec<String>,
    /// Deadline of the new job. Default: `7d`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
}

/// An operation that changes the state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobControl {
    Pause,
    Resume,
    Advance,
    Stop,
}

impl JobControl {
    /// The last segment of the route.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Advance => "advance",
            Self::Stop => "stop",
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn job_of_a_released_node_is_readable() {
        let job: JobView = serde_json::from_value(json!({
            "id": "j-1", "name": "n", "state": "held", "why": "waiting", "created_at": "T", "until": "T",
            "ended_at": null, "by": "Ada", "do": {}, "addressed": 7, "unknown": 0, "open": 1.0, "counts": {},
            "reasons": {}, "waves": [{ "share": 0.5, "min": 0, "rate_per_min": 60, "opened_at": null }],
        }))
        .unwrap();
        assert_eq!((job.reason.as_str(), job.targeted, job.partial), ("waiting", 7, false));
        assert_eq!((job.waves[0].fraction, &job.waves[0].rate), (0.5, &None));
    }

    #[test]
    fn aliased_field_is_read_by_either_name_and_sent_with_both() {
        let read = |name: &str| {
            serde_json::from_value::<JobDryRun>(json!({ name: 7, "unreachable_now": 0, "sample": [], "unknown": [] }))
        };
        for name in ["targeted", "addressed"] {
            let sent = serde_json::to_value(read(name).unwrap()).unwrap();
            assert_eq!((&sent["targeted"], &sent["addressed"]), (&json!(7), &json!(7)));
        }
        assert!(read("other").is_err(), "a missing count is not 0");
    }
}
