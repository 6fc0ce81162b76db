//! Builds the job that a rule creates when it raises alarms. It accepts all job keys except those that select devices.

use actors::id::TenantId;
use actors::time::Timestamp;
use actors::wire::duration;
use cluster::admin::CreateJob;
use node_api::job_spec::JobSpec;
use serde_json::{json, Map, Value};

use super::{plan_job, ImageLinkFn, InvalidJob};

/// Shorter than the default for other jobs, because later alarms wait while too many rule jobs are running.
const UNTIL: &str = "1d";

/// Builds the job as if it started at `now`. The caller must set its target.
pub fn job_for_rule(
    (tenant, rule): (TenantId, &str),
    text: &str,
    now: Timestamp,
    link: &ImageLinkFn<'_>,
) -> Result<CreateJob, InvalidJob> {
    let invalid = |error: serde_json::Error| InvalidJob::Invalid(error.to_string());
    let mut spec: Map<String, Value> = serde_json::from_str(text).map_err(invalid)?;
    if let Some(key) = ["where", "devices"].into_iter().find(|key| spec.contains_key(*key)) {
        return Err(InvalidJob::Invalid(format!(
            "remove {key}: a rule's job targets the device that raised the alarm, or the devices of its group if per \
             is set"
        )));
    }
    if spec.contains_key("slo") {
        return Err(InvalidJob::Invalid(
            "remove slo: an SLO cannot pause a rule's job".to_owned(),
        ));
    }
    for key in ["until", "start"] {
        let text = spec.get(key).and_then(Value::as_str);
        if text.is_some_and(|text| duration::parse(text.trim()).is_err()) {
            let reason = format!("{key} must be a duration from the job's creation, such as \"1d\"");
            return Err(InvalidJob::Invalid(reason));
        }
    }
    spec.entry("name").or_insert_with(|| format!("rule {rule}").into());
    spec.entry("until").or_insert_with(|| UNTIL.into());
    spec.insert("where".to_owned(), "false".into());
    let summary = json!({ "where": format!("alarms of rule {rule}"), "do": spec.get("do") }).to_string();
    let spec: JobSpec = serde_json::from_value(Value::Object(spec)).map_err(invalid)?;
    Ok(CreateJob {
        spec_json: summary,
        ..plan_job(spec, tenant, now, link)?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn read(job: &Value) -> Result<CreateJob, InvalidJob> {
        let link = |_, _| Err(InvalidJob::Image("image not found".to_owned()));
        job_for_rule((TenantId::DEFAULT, "hot"), &job.to_string(), NOW, &link)
    }

    #[test]
    fn only_the_action_is_required() {
        let job = read(&json!({ "do": { "desired": { "fan": "on" } } })).expect("valid job");
        assert_eq!((job.name.as_str(), job.plan.until.0 - NOW.0), ("rule hot", 86_400_000));
    }

    #[test]
    fn invalid_jobs_are_rejected() {
        let work = json!({ "delete": true });
        for (job, expected) in [
            (json!({}), "missing field `do`"),
            (json!({ "do": work, "where": "true" }), "remove where"),
            (json!({ "do": work, "devices": ["a"] }), "remove devices"),
            (
                json!({ "do": work, "until": "2027-01-16T08:00:00Z" }),
                "must be a duration",
            ),
            (json!({ "do": work, "until": "100d" }), "1m to 90d"),
            (json!({ "do": work, "wavs": [] }), "unknown field `wavs`"),
            (json!({ "do": { "explode": true } }), "unknown job action"),
        ] {
            let reason = read(&job).expect_err("invalid job").to_string();
            assert!(reason.contains(expected), "{job}: {reason}");
        }
    }
}
