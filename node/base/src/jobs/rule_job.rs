//! The job that a rule makes when it has raised alarms: the keys of any job, but for those that say whom it addresses.

use actors::id::TenantId;
use actors::time::Timestamp;
use actors::wire::duration;
use cluster::admin::CreateJob;
use serde_json::{json, Map, Value};

use super::{ImageLinkFn, InvalidJob, JobSpec};

/// Shorter than that of other jobs: later alarms wait while too many jobs of rules run.
const UNTIL: &str = "1d";

/// The job as it would be if it began `now`. It addresses nobody yet: its target is the caller's to set.
///
/// # Errors
/// Says what is wrong with `text`, which is that of [`actors::rules::Way::Job`].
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
            "leave out {key}: a rule's job is for the device that has the alarm, or with per for those of the group"
        )));
    }
    for key in ["until", "start"] {
        let text = spec.get(key).and_then(Value::as_str);
        if text.is_some_and(|text| duration::parse(text.trim()).is_err()) {
            let reason = format!("{key} says how long after the job was made, as \"1d\"");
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
        ..spec.read(tenant, now, link)?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn read(job: &Value) -> Result<CreateJob, InvalidJob> {
        let link = |_, _| Err(InvalidJob::Image("there is no image".to_owned()));
        job_for_rule((TenantId::DEFAULT, "hot"), &job.to_string(), NOW, &link)
    }

    #[test]
    fn only_the_action_is_required() {
        let job = read(&json!({ "do": { "desired": { "fan": "on" } } })).expect("a job");
        assert_eq!((job.name.as_str(), job.plan.until.0 - NOW.0), ("rule hot", 86_400_000));
    }

    #[test]
    fn invalid_jobs_are_rejected() {
        let work = json!({ "delete": true });
        for (job, expected) in [
            (json!({}), "missing field `do`"),
            (json!({ "do": work, "where": "true" }), "leave out where"),
            (json!({ "do": work, "devices": ["a"] }), "leave out devices"),
            (json!({ "do": work, "until": "2027-01-16T08:00:00Z" }), "how long after"),
            (json!({ "do": work, "until": "100d" }), "1m to 90d"),
            (json!({ "do": work, "wavs": [] }), "unknown field `wavs`"),
            (json!({ "do": { "explode": true } }), "a job cannot do"),
        ] {
            let reason = read(&job).expect_err("no job").to_string();
            assert!(reason.contains(expected), "{job}: {reason}");
        }
    }
}
