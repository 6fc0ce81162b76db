//! Configuration endpoints. A configuration applies settings to all current and future devices that match a condition.

use std::convert::Infallible;

use actix_web::{web, HttpResponse};
use actors::device::jobs::{JobAction, ManagedPath};
use actors::device::{Command, CommandResponse, DeviceView, SectionView, TwinSection};
use cluster::admin::{CreateJob, JobCreated, PutConfiguration};
use cluster::catalog::jobs::ConfigurationRecord;
use cluster::catalog::plan::{condition, JobPlan, JobTarget, SettingsText, WaveAdvancePolicy};
use node_analytics::models::validation::DeviceWrite;
use node_api::configurations::{
    ConfigurationList, ConfigurationPut, ConfigurationSpecBody, ConfigurationView, Explanation, SettingView,
};
use node_api::job_spec::WaveSpec;
use node_api::models::ForceParam;
use node_base::{clock, rfc3339};
use node_jobs::{condition as read_condition, waves};
use serde_json::{json, Value};

use super::body::{HttpRequestBody, JSON};
use super::context::{unexpected_reply, HttpRequestContext};
use super::jobs::job_view;
use super::membership::admin;
use super::problem::{AccessKind, HttpProblem, ProblemKind};

/// Time limit for the job that applies a change.
const UNTIL_MS: u64 = 90 * 86_400_000;
const ID_CHARS_MAX: usize = 64;

/// Returns `None` if the configuration is being deleted.
fn configuration_view(id: &str, record: &ConfigurationRecord) -> Option<ConfigurationView> {
    let settings = record.current.as_ref()?;
    let condition = match settings.condition.as_str() {
        "" => "true",
        text => text,
    };
    Some(ConfigurationView {
        id: id.to_owned(),
        condition: condition.to_owned(),
        desired: serde_json::from_str(&settings.desired).unwrap_or_default(),
        priority: record.priority,
        updated_at: rfc3339::text(record.updated),
        by: record.by.clone(),
        job: record.job.to_string(),
    })
}

fn not_found(id: &str) -> HttpProblem {
    let detail = format!("there is no configuration {id}; list configurations with `holdfast configuration list`");
    HttpProblem::new(ProblemKind::ConfigurationNotFound, detail)
}

#[utoipa::path(get, path = "/api/v1/configurations", tag = "configurations", operation_id = "listConfigurations",
    responses((status = 200, description = "All configurations of the tenant", body = ConfigurationList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let jobs = context.app.backend.jobs();
    let all = jobs.configurations(context.tenant);
    let items = all.filter_map(|(id, record)| configuration_view(id, record)).collect();
    Ok(HttpResponse::Ok().json(ConfigurationList { items }))
}

#[utoipa::path(get, path = "/api/v1/configurations/{id}", tag = "configurations", operation_id = "getConfiguration",
    params(("id" = String, Path, description = "Configuration")),
    responses((status = 200, description = "The configuration", body = ConfigurationView)))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let jobs = context.app.backend.jobs();
    let record = jobs.configuration(context.tenant, &id);
    let view = record.and_then(|record| configuration_view(&id, record));
    Ok(HttpResponse::Ok().json(view.ok_or_else(|| not_found(&id))?))
}

#[utoipa::path(put, path = "/api/v1/configurations/{id}", tag = "configurations", operation_id = "putConfiguration",
    params(("id" = String, Path, description = "1 to 64 letters, digits and -._"), ForceParam), request_body = ConfigurationSpecBody,
    responses((status = 200, description = "The configuration is stored, and the job applies it to matching devices. \
         An identical configuration changes nothing", body = ConfigurationPut),
        (status = 409, description = "Its previous change is still being applied, or the limit of 100 configurations is reached")))]
pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let input: ConfigurationSpecBody = body.exact_object(&[JSON])?;
    let condition = match &input.condition {
        Value::Bool(true) => String::new(),
        Value::String(text) => read_condition(text)?,
        _ => {
            return Err(HttpProblem::new(
                ProblemKind::InvalidBody,
                "where must be a condition, such as \"tags.site = 'north'\"",
            ))
        }
    };
    let request = PutConfiguration {
        id: id.into_inner(),
        priority: input.priority,
        settings: Some(SettingsText {
            condition,
            desired: Value::Object(input.desired).to_string(),
        }),
        more: String::new(),
    };
    Ok(HttpResponse::Ok().json(apply_configuration(&context, request, input.waves).await?))
}

#[utoipa::path(delete, path = "/api/v1/configurations/{id}", tag = "configurations", operation_id = "deleteConfiguration",
    params(("id" = String, Path, description = "Configuration")),
    responses((status = 200, description = "The job removes the configuration's settings, or applies those of the next-highest priority",
        body = ConfigurationPut)))]
pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let jobs = context.app.backend.jobs();
    let record = jobs
        .configuration(context.tenant, &id)
        .filter(|record| record.current.is_some());
    let priority = record.ok_or_else(|| not_found(&id))?.priority;
    let request = PutConfiguration {
        id: id.into_inner(),
        priority,
        settings: None,
        more: String::new(),
    };
    Ok(HttpResponse::Ok().json(apply_configuration(&context, request, None).await?))
}

/// Stores the change and creates the job that applies it to the affected devices.
pub(super) async fn apply_configuration(
    context: &HttpRequestContext,
    request: PutConfiguration,
    input: Option<Vec<WaveSpec>>,
) -> Result<ConfigurationPut, HttpProblem> {
    let (id, settings) = (request.id.as_str(), &request.settings);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if !(1..=ID_CHARS_MAX).contains(&id.len()) || !id.chars().all(is_allowed) {
        let detail = "a configuration name must have 1 to 64 letters, digits and -._";
        return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
    }
    if let Some(Err(error)) = settings.as_ref().map(SettingsText::read) {
        return Err(HttpProblem::new(ProblemKind::InvalidBody, format!("desired: {error}")));
    }
    if let Some(SettingsText { condition, desired }) = settings {
        if let Some(validator) = crate::models::validator(context)? {
            let write = DeviceWrite::Desired(serde_json::from_str(desired).unwrap_or_default());
            crate::models::findings::report(context, &validator.check_fleet(condition, &write).await?);
        }
    }
    let jobs = context.app.backend.jobs();
    let previous = jobs
        .configuration(context.tenant, id)
        .and_then(|record| record.current.clone());
    let sides = [settings, &previous].into_iter().flatten();
    let conditions: Vec<&str> = sides.map(|settings| settings.condition.as_str()).collect();
    let target = match conditions.contains(&"") {
        true => String::new(),
        false if conditions.len() == 2 && conditions[0] == conditions[1] => conditions[0].to_owned(),
        false => conditions
            .iter()
            .map(|text| format!("({text})"))
            .collect::<Vec<_>>()
            .join(" OR "),
    };
    // Two maximum-length conditions do not fit into one; target all devices in that case.
    let target = condition(&target).map_or_else(|_| String::new(), |_| target);
    let name = match settings {
        Some(_) => format!("configuration {id}"),
        None => format!("without configuration {id}"),
    };
    let id = id.to_owned();
    let job = CreateJob {
        tenant: context.tenant,
        name,
        plan: JobPlan {
            target: JobTarget::Where(target.clone()),
            work: JobAction::Configure,
            until: clock::now().plus_millis(UNTIL_MS),
            silence_secs: 3600,
            done_when: None,
            waves: waves(input)?,
            next: WaveAdvancePolicy {
                done: cluster::catalog::plan::PPM_SCALE,
                soak_secs: 0,
            },
            stop: None,
            window: None,
            start: None,
        },
        spec_json: json!({ "where": target, "do": { "configuration": &request.id } }).to_string(),
        devices: Vec::new(),
        configuration: Some(request),
    };
    let JobCreated(job) = admin(context, Box::new(job)).await?;
    let changed = job > jobs.last;
    let job = job_view(context, job).await?;
    let jobs = context.app.backend.jobs();
    let record = jobs.configuration(context.tenant, &id);
    Ok(ConfigurationPut {
        configuration: record.and_then(|record| configuration_view(&id, record)),
        job,
        changed,
    })
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/configurations", tag = "configurations", operation_id = "explainConfigurations",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "The settings that configurations manage in the device's `desired`", body = Explanation)))]
pub async fn explain(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let device = context.device(&id)?;
    let reply = context
        .call(&device, Command::ReadJobExecutions, AccessKind::Read)
        .await?;
    let CommandResponse::JobExecutions(executions) = reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let reply = context.call(&device, Command::ReadDevice, AccessKind::Read).await?;
    let CommandResponse::Device(view) = reply.answer else {
        return Err(unexpected_reply(&reply.answer));
    };
    let twin = context.client().twin(&device).await?;
    let jobs = context.app.backend.jobs();
    let all: Vec<_> = jobs.configurations(context.tenant).collect();
    let desired = document(&twin.sections, TwinSection::Desired);
    let settings = executions.held.iter().map(|setting| {
        let from = all.iter().find(|(id, _)| *id == setting.configuration);
        let others = all
            .iter()
            .filter(|(id, record)| *id != setting.configuration && sets_path(record, setting, (&view, &twin.sections)));
        SettingView {
            path: setting.path.join("."),
            value: at(&desired, &setting.path).cloned().unwrap_or_default(),
            from: setting.configuration.clone(),
            priority: from.map_or(0, |(_, record)| record.priority),
            over: others.map(|(id, _)| (*id).to_owned()).collect(),
            overridden: setting.overridden,
        }
    });
    Ok(HttpResponse::Ok().json(Explanation {
        device: device.device.to_string(),
        settings: settings.collect(),
    }))
}

fn document(sections: &[SectionView; 3], section: TwinSection) -> Value {
    serde_json::from_str(&sections[section as usize].json).unwrap_or_default()
}

fn at<'a>(document: &'a Value, path: &[String]) -> Option<&'a Value> {
    path.iter().try_fold(document, |value, step| value.get(step))
}

/// Returns whether the configuration matches the device and sets this path.
fn sets_path(
    record: &ConfigurationRecord,
    setting: &ManagedPath,
    (view, sections): (&DeviceView, &[SectionView; 3]),
) -> bool {
    let Some(settings) = &record.current else { return false };
    let desired: Value = serde_json::from_str(&settings.desired).unwrap_or_default();
    let Ok(condition) = condition(&settings.condition) else {
        return false;
    };
    let read = |section| -> Result<Value, Infallible> { Ok(document(sections, section)) };
    let is_match = condition.is_none_or(|condition| condition.selects(view, read).unwrap_or(false));
    is_match && at(&desired, &setting.path).is_some()
}
