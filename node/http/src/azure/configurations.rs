//! Automatic device configurations: standing configurations in that service's words.

use actix_web::http::header::ETAG;
use actix_web::{web, HttpResponse};
use actors::expr::{Expr, Words};
use cluster::admin::PutConfiguration;
use cluster::catalog::jobs::{ConfigurationRecord, Tally};
use cluster::catalog::plan::SettingsText;
use node_base::stamp;
use serde::Deserialize;
use serde_json::{json, Map, Value};

use super::super::body::{Body, JSON};
use super::super::configurations::bring;
use super::super::context::{params, Context};
use super::super::problem::{Ask, Kind, Problem};
use super::jobs::condition;
use super::{bad, if_match, stale, IfMatch};

const DESIRED: &str = "properties.desired";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConfigurationGiven {
    #[serde(default)]
    content: ContentGiven,
    target_condition: Option<String>,
    priority: Option<i32>,
    labels: Option<Value>,
    metrics: Option<Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContentGiven {
    device_content: Option<Map<String, Value>>,
    modules_content: Option<Value>,
    module_content: Option<Value>,
}

/// `{"properties.desired.fan.speed": 3}` as a document.
fn desired(content: &Map<String, Value>) -> Result<Value, Problem> {
    let mut document = json!({});
    for (path, value) in content {
        let rest = path.strip_prefix(DESIRED);
        let steps = rest.filter(|rest| rest.is_empty() || rest.starts_with('.'));
        let steps = steps.ok_or_else(|| bad(format!("deviceContent sets {DESIRED} and its parts, not {path:?}")))?;
        let place = steps.split('.').skip(1).fold(&mut document, |place, step| {
            if !place.is_object() {
                *place = json!({});
            }
            &mut place[step]
        });
        match (place, value) {
            (Value::Object(known), Value::Object(more)) => known.extend(more.clone()),
            (place, value) => *place = value.clone(),
        }
    }
    Ok(document)
}

fn told(id: &str, record: &ConfigurationRecord, tally: &Tally) -> Option<Value> {
    let settings = record.current.as_ref()?;
    let more: Value = serde_json::from_str(&record.more).unwrap_or_default();
    let desired: Value = serde_json::from_str(&settings.desired).unwrap_or_default();
    let target = match more["targetCondition"].as_str() {
        Some(target) => target.to_owned(),
        None if settings.condition.is_empty() => "*".to_owned(),
        None => settings.condition.clone(),
    };
    let applied = tally.counts.of(actors::device::ShareState::Done);
    Some(json!({
        "id": id, "schemaVersion": "1.0", "labels": more["labels"],
        "content": { "deviceContent": { (DESIRED): desired } },
        "targetCondition": target, "priority": record.priority,
        "createdTimeUtc": stamp::text(record.updated), "lastUpdatedTimeUtc": stamp::text(record.updated),
        "systemMetrics": { "results": { "targetedCount": tally.counts.all(), "appliedCount": applied }, "queries": {} },
        "metrics": { "results": {}, "queries": more["metrics"]["queries"].as_object().cloned().unwrap_or_default() },
        "etag": record.job.0.to_string(),
    }))
}

fn missing(id: &str) -> Problem {
    Problem::new(Kind::ConfigurationNotFound, format!("there is no configuration {id}"))
}

async fn all(context: &Context) -> Result<Vec<(String, Value)>, Problem> {
    let jobs = context.app.backend.jobs();
    let records: Vec<_> = jobs.configurations(context.tenant).collect();
    let asks = records
        .iter()
        .map(|(_, record)| ((context.tenant, record.job), record.opened))
        .collect();
    let tallies = context.app.backend.tallies(asks, context.left());
    let tallies = context.finish(tallies, Ask::Read).await?;
    let told = records
        .iter()
        .zip(&tallies)
        .filter_map(|((id, record), tally)| Some(((*id).to_owned(), told(id, record, tally)?)));
    Ok(told.collect())
}

async fn one(context: &Context, id: &str) -> Result<HttpResponse, Problem> {
    let found = all(context).await?.into_iter().find(|(known, _)| known == id);
    let (_, told) = found.ok_or_else(|| missing(id))?;
    let tag = format!("\"{}\"", told["etag"].as_str().unwrap_or_default());
    Ok(HttpResponse::Ok().insert_header((ETAG, tag)).json(told))
}

pub async fn get(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    one(&context, &id).await
}

#[derive(Debug, Deserialize)]
struct ListParams {
    top: Option<usize>,
}

pub async fn list(context: Context) -> Result<HttpResponse, Problem> {
    let params: ListParams = params(&context.request)?;
    let all = all(&context).await?.into_iter().map(|(_, told)| told);
    let some: Vec<Value> = all.take(params.top.unwrap_or(usize::MAX)).collect();
    Ok(HttpResponse::Ok().json(some))
}

/// Whether there is one, and it is as `If-Match` says.
fn check(context: &Context, id: &str) -> Result<bool, Problem> {
    let jobs = context.app.backend.jobs();
    let record = jobs
        .configuration(context.tenant, id)
        .filter(|record| record.current.is_some());
    match (if_match(context.headers()), record) {
        (IfMatch::Tag(tag), Some(record)) if record.job.0.to_string() != tag => Err(stale()),
        (IfMatch::Tag(_), None) => Err(stale()),
        (_, record) => Ok(record.is_some()),
    }
}

pub async fn put(context: Context, id: web::Path<String>, body: Body) -> Result<HttpResponse, Problem> {
    let given: ConfigurationGiven = body.exact_object(&[JSON])?;
    if check(&context, &id)? && if_match(context.headers()) == IfMatch::Unasked {
        let detail = format!("there is a configuration {id} already; send If-Match to change it");
        return Err(Problem::new(Kind::ClusterConflict, detail));
    }
    let modules = [&given.content.modules_content, &given.content.module_content];
    if modules
        .into_iter()
        .flatten()
        .any(|content| content.as_object().is_some_and(|content| !content.is_empty()))
    {
        return Err(bad("modules are not supported; a configuration has deviceContent"));
    }
    let content = given.content.device_content.unwrap_or_default();
    let more = json!({
        "labels": given.labels, "metrics": given.metrics, "targetCondition": given.target_condition,
    });
    let wanted = PutConfiguration {
        id: id.to_string(),
        priority: given.priority.unwrap_or(0),
        settings: Some(SettingsText {
            condition: condition(given.target_condition.as_deref())?,
            desired: desired(&content)?.to_string(),
        }),
        more: more.to_string(),
    };
    bring(&context, wanted, None).await?;
    one(&context, &id).await
}

pub async fn delete(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    if !check(&context, &id)? {
        return Err(missing(&id));
    }
    let wanted = PutConfiguration {
        id: id.into_inner(),
        priority: 0,
        settings: None,
        more: String::new(),
    };
    bring(&context, wanted, None).await?;
    Ok(HttpResponse::NoContent().finish())
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Queries {
    target_condition: Option<String>,
    #[serde(default)]
    custom_metric_queries: Map<String, Value>,
}

/// Says what is wrong with conditions, before a configuration goes by them.
pub async fn test_queries(_context: Context, body: Body) -> Result<HttpResponse, Problem> {
    let given: Queries = body.object(&[JSON])?;
    let target = given.target_condition.as_deref().map(str::trim);
    let target = target.filter(|text| !["", "*"].contains(text));
    let error = target.and_then(|text| Expr::parse(text, Words::Azure).err());
    let errors = given.custom_metric_queries.keys().map(|name| {
        let why = "queries of metrics are kept and not evaluated here";
        (name.clone(), Value::from(why))
    });
    Ok(HttpResponse::Ok().json(json!({
        "targetConditionError": error.map(|error| error.to_string()),
        "customMetricQueryErrors": errors.collect::<Map<String, Value>>(),
    })))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn content_is_a_document_however_it_is_cut() {
        let content = json!({
            "properties.desired.fan": { "speed": 3 }, "properties.desired.fan.on": true, "properties.desired": { "a": 1 },
        });
        let document = desired(content.as_object().unwrap()).unwrap();
        assert_eq!(document, json!({ "a": 1, "fan": { "speed": 3, "on": true } }));
        let odd = json!({ "properties.desired.a": 1, "properties.desired.a.b": 2 });
        assert_eq!(desired(odd.as_object().unwrap()).unwrap(), json!({ "a": { "b": 2 } }));
        let wrong = json!({ "properties.reported.a": 1 });
        assert!(desired(wrong.as_object().unwrap()).is_err());
    }
}
