//! Standing configurations: settings for all devices that match a condition, now and later.

use std::convert::Infallible;

use actix_web::{web, HttpResponse};
use actors::device::jobs::{Held, Work};
use actors::device::{Answer, Command, DeviceView, Section, SectionView};
use cluster::admin::{CreateJob, JobCreated, PutConfiguration};
use cluster::catalog::jobs::ConfigurationRecord;
use cluster::catalog::plan::{condition, Next, Plan, SettingsText, Target};
use node_base::jobs::{condition as read_condition, waves, WaveGiven};
use node_base::{clock, stamp};
use serde::{Deserialize, Serialize};
use serde_json::{json, Map, Value};
use utoipa::ToSchema;

use super::body::{Body, JSON};
use super::context::{odd_answer, Context};
use super::jobs::{told, JobView};
use super::membership::admin;
use super::problem::{Ask, Kind, Problem};
use super::twin::read_twin;

/// How long a change may take to reach everybody.
const UNTIL_MS: u64 = 90 * 86_400_000;
const ID_CHARS_MAX: usize = 64;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigurationGiven {
    /// A condition, as in lists of devices; `true`: all of them.
    #[serde(rename = "where")]
    #[schema(value_type = String)]
    condition: Value,
    /// What `desired` shall say. Values, no nulls.
    #[schema(value_type = Object)]
    desired: Map<String, Value>,
    /// The higher one wins where two set the same. Default 0.
    #[serde(default)]
    priority: i32,
    /// How the change reaches devices that match already; default: all at once.
    waves: Option<Vec<WaveGiven>>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ConfigurationView {
    pub id: String,
    #[serde(rename = "where")]
    pub condition: String,
    #[schema(value_type = Object)]
    pub desired: Value,
    pub priority: i32,
    pub updated_at: String,
    pub by: String,
    /// The job that brings the last change to devices.
    pub job: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ConfigurationList {
    /// In the order of their names.
    pub items: Vec<ConfigurationView>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ConfigurationPut {
    pub configuration: Option<ConfigurationView>,
    /// The job of the last change.
    pub job: JobView,
    /// `false`: the same configuration was stored already, and no job was created.
    pub changed: bool,
}

/// Which setting of a device comes from where.
#[derive(Debug, Serialize, ToSchema)]
pub struct Explanation {
    pub device: String,
    pub settings: Vec<SettingView>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct SettingView {
    /// Within `desired`.
    pub path: String,
    pub value: Value,
    pub from: String,
    pub priority: i32,
    /// Configurations that say something else here, and are less important.
    pub over: Vec<String>,
    /// An operator has set this value on the device, knowingly.
    pub overridden: bool,
}

impl ConfigurationView {
    /// `None`: it is being taken back.
    fn new(id: &str, record: &ConfigurationRecord) -> Option<Self> {
        let settings = record.current.as_ref()?;
        let condition = match settings.condition.as_str() {
            "" => "true",
            text => text,
        };
        Some(Self {
            id: id.to_owned(),
            condition: condition.to_owned(),
            desired: serde_json::from_str(&settings.desired).unwrap_or_default(),
            priority: record.priority,
            updated_at: stamp::text(record.updated),
            by: record.by.clone(),
            job: record.job.to_string(),
        })
    }
}

fn missing(id: &str) -> Problem {
    let detail = format!("there is no configuration {id}; `holdfast configuration list` shows all");
    Problem::new(Kind::ConfigurationNotFound, detail)
}

#[utoipa::path(get, path = "/api/v1/configurations", tag = "configurations", operation_id = "listConfigurations",
    responses((status = 200, description = "All of them", body = ConfigurationList)))]
pub async fn list(context: Context) -> Result<HttpResponse, Problem> {
    let jobs = context.app.backend.jobs();
    let all = jobs.configurations(context.tenant);
    let items = all
        .filter_map(|(id, record)| ConfigurationView::new(id, record))
        .collect();
    Ok(HttpResponse::Ok().json(ConfigurationList { items }))
}

#[utoipa::path(get, path = "/api/v1/configurations/{id}", tag = "configurations", operation_id = "getConfiguration",
    params(("id" = String, Path, description = "Configuration")),
    responses((status = 200, description = "The configuration", body = ConfigurationView)))]
pub async fn get(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let jobs = context.app.backend.jobs();
    let record = jobs.configuration(context.tenant, &id);
    let view = record.and_then(|record| ConfigurationView::new(&id, record));
    Ok(HttpResponse::Ok().json(view.ok_or_else(|| missing(&id))?))
}

#[utoipa::path(put, path = "/api/v1/configurations/{id}", tag = "configurations", operation_id = "putConfiguration",
    params(("id" = String, Path, description = "1 to 64 letters, digits and -._")), request_body = ConfigurationGiven,
    responses((status = 200, description = "It is stored, and the job applies it to matching devices. An identical configuration changes nothing", body = ConfigurationPut),
        (status = 409, description = "Its last change is still on its way, or there are 100 of them")))]
pub async fn put(context: Context, id: web::Path<String>, body: Body) -> Result<HttpResponse, Problem> {
    let given: ConfigurationGiven = body.exact_object(&[JSON])?;
    let condition = match &given.condition {
        Value::Bool(true) => String::new(),
        Value::String(text) => read_condition(text)?,
        _ => {
            return Err(Problem::new(
                Kind::InvalidBody,
                "where is a condition, as \"tags.site = 'north'\"",
            ))
        }
    };
    let wanted = PutConfiguration {
        id: id.into_inner(),
        priority: given.priority,
        settings: Some(SettingsText {
            condition,
            desired: Value::Object(given.desired).to_string(),
        }),
        more: String::new(),
    };
    Ok(HttpResponse::Ok().json(bring(&context, wanted, given.waves).await?))
}

#[utoipa::path(delete, path = "/api/v1/configurations/{id}", tag = "configurations", operation_id = "deleteConfiguration",
    params(("id" = String, Path, description = "Configuration")),
    responses((status = 200, description = "The job takes its settings back, or gives them to the next in priority",
        body = ConfigurationPut)))]
pub async fn delete(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let jobs = context.app.backend.jobs();
    let record = jobs
        .configuration(context.tenant, &id)
        .filter(|record| record.current.is_some());
    let priority = record.ok_or_else(|| missing(&id))?.priority;
    let wanted = PutConfiguration {
        id: id.into_inner(),
        priority,
        settings: None,
        more: String::new(),
    };
    Ok(HttpResponse::Ok().json(bring(&context, wanted, None).await?))
}

/// Writes the change, and the job that brings it to whom it concerns.
pub(super) async fn bring(
    context: &Context,
    wanted: PutConfiguration,
    given: Option<Vec<WaveGiven>>,
) -> Result<ConfigurationPut, Problem> {
    let (id, settings) = (wanted.id.as_str(), &wanted.settings);
    let lawful = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if !(1..=ID_CHARS_MAX).contains(&id.len()) || !id.chars().all(lawful) {
        let detail = "a configuration's name has 1 to 64 letters, digits and -._";
        return Err(Problem::new(Kind::InvalidBody, detail));
    }
    if let Some(Err(error)) = settings.as_ref().map(SettingsText::read) {
        return Err(Problem::new(Kind::InvalidBody, format!("desired: {error}")));
    }
    let jobs = context.app.backend.jobs();
    let former = jobs
        .configuration(context.tenant, id)
        .and_then(|record| record.current.clone());
    let sides = [settings, &former].into_iter().flatten();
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
    // Two conditions that are as long as they may be do not fit into one.
    let target = condition(&target).map_or_else(|_| String::new(), |_| target);
    let name = match settings {
        Some(_) => format!("configuration {id}"),
        None => format!("without configuration {id}"),
    };
    let id = id.to_owned();
    let job = CreateJob {
        tenant: context.tenant,
        name,
        plan: Plan {
            target: Target::Where(target.clone()),
            work: Work::Configure,
            until: clock::now().plus_millis(UNTIL_MS),
            silence_secs: 3600,
            done_when: None,
            waves: waves(given)?,
            next: Next {
                done: cluster::catalog::plan::WHOLE,
                soak_secs: 0,
            },
            stop: None,
            window: None,
            start: None,
        },
        told: json!({ "where": target, "do": { "configuration": &wanted.id } }).to_string(),
        devices: Vec::new(),
        configuration: Some(wanted),
    };
    let JobCreated(job) = admin(context, Box::new(job)).await?;
    let changed = job > jobs.last;
    let job = told(context, job).await?;
    let jobs = context.app.backend.jobs();
    let record = jobs.configuration(context.tenant, &id);
    Ok(ConfigurationPut {
        configuration: record.and_then(|record| ConfigurationView::new(&id, record)),
        job,
        changed,
    })
}

#[utoipa::path(get, path = "/api/v1/devices/{id}/configurations", tag = "configurations", operation_id = "explainConfigurations",
    params(("id" = String, Path, description = "Device id")),
    responses((status = 200, description = "What configurations hold in the device's `desired`", body = Explanation)))]
pub async fn explain(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let device = context.device(&id)?;
    let reply = context.call(&device, Command::ReadShares, Ask::Read).await?;
    let Answer::Shares(shares) = reply.answer else {
        return Err(odd_answer(&reply.answer));
    };
    let reply = context.call(&device, Command::ReadDevice, Ask::Read).await?;
    let Answer::Device(view) = reply.answer else {
        return Err(odd_answer(&reply.answer));
    };
    let twin = read_twin(&context, &device).await?;
    let jobs = context.app.backend.jobs();
    let all: Vec<_> = jobs.configurations(context.tenant).collect();
    let desired = document(&twin.sections, Section::Desired);
    let settings = shares.held.iter().map(|held| {
        let from = all.iter().find(|(id, _)| *id == held.configuration);
        let others = all
            .iter()
            .filter(|(id, record)| *id != held.configuration && says(record, held, (&view, &twin.sections)));
        SettingView {
            path: held.path.join("."),
            value: at(&desired, &held.path).cloned().unwrap_or_default(),
            from: held.configuration.clone(),
            priority: from.map_or(0, |(_, record)| record.priority),
            over: others.map(|(id, _)| (*id).to_owned()).collect(),
            overridden: held.overridden,
        }
    });
    Ok(HttpResponse::Ok().json(Explanation {
        device: device.device.to_string(),
        settings: settings.collect(),
    }))
}

fn document(sections: &[SectionView; 3], section: Section) -> Value {
    serde_json::from_str(&sections[section as usize].json).unwrap_or_default()
}

fn at<'a>(document: &'a Value, path: &[String]) -> Option<&'a Value> {
    path.iter().try_fold(document, |value, step| value.get(step))
}

/// Whether the configuration has something for this place of this device.
fn says(record: &ConfigurationRecord, held: &Held, (view, sections): (&DeviceView, &[SectionView; 3])) -> bool {
    let Some(settings) = &record.current else { return false };
    let desired: Value = serde_json::from_str(&settings.desired).unwrap_or_default();
    let Ok(condition) = condition(&settings.condition) else {
        return false;
    };
    let read = |section| -> Result<Value, Infallible> { Ok(document(sections, section)) };
    let concerns = condition.is_none_or(|condition| condition.selects(view, read).unwrap_or(false));
    concerns && at(&desired, &held.path).is_some()
}
