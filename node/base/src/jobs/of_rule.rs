//! The job that a rule makes when it has raised alarms: the keys of any job, but for those that say whom it addresses.

use actors::id::TenantId;
use actors::time::Timestamp;
use actors::wire::duration;
use cluster::admin::CreateJob;
use serde_json::{json, Map, Value};

use super::{JobGiven, Link, Mistake};

/// Shorter than that of other jobs: later alarms wait while too many jobs of rules run.
const UNTIL: &str = "1d";

/// The job as it would be if it began `now`. It addresses nobody yet: its target is the caller's to set.
///
/// # Errors
/// Says what is wrong with `text`, which is that of [`actors::rules::Way::Job`].
pub fn of_rule(
    (tenant, rule): (TenantId, &str),
    text: &str,
    now: Timestamp,
    link: &Link<'_>,
) -> Result<CreateJob, Mistake> {
    let invalid = |error: serde_json::Error| Mistake::Invalid(error.to_string());
    let mut given: Map<String, Value> = serde_json::from_str(text).map_err(invalid)?;
    if let Some(key) = ["where", "devices"].into_iter().find(|key| given.contains_key(*key)) {
        return Err(Mistake::Invalid(format!(
            "leave out {key}: a rule's job is for the device that has the alarm, or with per for those of the group"
        )));
    }
    for key in ["until", "start"] {
        let text = given.get(key).and_then(Value::as_str);
        if text.is_some_and(|text| duration::parse(text.trim()).is_err()) {
            let reason = format!("{key} says how long after the job was made, as \"1d\"");
            return Err(Mistake::Invalid(reason));
        }
    }
    given.entry("name").or_insert_with(|| format!("rule {rule}").into());
    given.entry("until").or_insert_with(|| UNTIL.into());
    given.insert("where".to_owned(), "false".into());
    let told = json!({ "where": format!("alarms of rule {rule}"), "do": given.get("do") }).to_string();
    let given: JobGiven = serde_json::from_value(Value::Object(given)).map_err(invalid)?;
    Ok(CreateJob {
        told,
        ..given.read(tenant, now, link)?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    fn read(job: &Value) -> Result<CreateJob, Mistake> {
        let link = |_, _| Err(Mistake::Image("there is no image".to_owned()));
        of_rule((TenantId::DEFAULT, "hot"), &job.to_string(), NOW, &link)
    }

    #[test]
    fn what_it_does_is_enough() {
        let job = read(&json!({ "do": { "desired": { "fan": "on" } } })).expect("a job");
        assert_eq!((job.name.as_str(), job.plan.until.0 - NOW.0), ("rule hot", 86_400_000));
    }

    #[test]
    fn a_mistake_is_said() {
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
