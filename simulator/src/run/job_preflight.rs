//! Has the cluster validate a scenario's jobs with a dry run, before any load starts.

use reqwest::Method;
use serde_json::{json, Value};

use super::api::{runtime, SimApiClient, SimApiReply};
use super::{jobs, SimRunError};
use crate::drive::Endpoints;
use crate::plan::LoadPlan;

/// Fails only if the cluster rejects a definition. Other errors may be over when the job is due.
pub fn check(plan: &LoadPlan, endpoints: &Endpoints) -> Result<(), SimRunError> {
    let all = &plan.loaded.scenario.job;
    if all.is_empty() {
        return Ok(());
    }
    let api = SimApiClient::new(endpoints).map_err(SimRunError::Provision)?;
    let runtime = runtime().map_err(SimRunError::Start)?;
    for (number, job) in all.iter().enumerate() {
        let mut request = job.order.clone();
        request.entry("name").or_insert_with(|| "simulated".into());
        if !request.contains_key("where") {
            request.entry("devices").or_insert_with(|| json!(["simulated"]));
        }
        let request = Value::from(request);
        // The image is uploaded when the job starts, so the cluster cannot validate the job yet.
        if jobs::needs_image(&request) {
            continue;
        }
        let api = api.for_tenant(jobs::tenant(plan, job));
        let reply = runtime.block_on(api.send_once(Method::POST, "/api/v1/jobs?dry_run=true", Some(&request)));
        if let SimApiReply::Refused(400 | 422, refusal) = reply {
            return Err(SimRunError::InvalidJob(number, refusal.message));
        }
    }
    Ok(())
}
