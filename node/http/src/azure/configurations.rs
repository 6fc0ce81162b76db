//! Azure's automatic device configurations, mapped to native configurations.

use actix_web::http::header::ETAG;
use actix_web::{web, HttpResponse};
use actors::expr::{Expr, ExprDialect};
use cluster::admin::PutConfiguration;
use cluster::catalog::jobs::{ConfigurationRecord, JobTotals};
use cluster::catalog::plan::SettingsText;
use node_base::rfc3339;
use serde::Deserialize;
use serde_json::{json, Map, Value};

use super::super::body::{HttpRequestBody, JSON};
use super::super::configurations::apply_configuration;
use super::super::context::{params, HttpRequestContext};
use super::super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::jobs::condition;
use super::{etag_mismatch, if_match, invalid_body, AzureIfMatch};

const DESIRED: &str = "properties.desired";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AzureConfigurationBody {
    #[serde(default)]
    content: AzureConfigurationContent,
    target_condition: Option<String>,
    priority: Option<i32>,
    labels: Option<Value>,
    metrics: Option<Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AzureConfigurationContent {
    device_content: Option<Map<String, Value>>,
    modules_content: Option<Value>,
    module_content: Option<Value>,
}

/// Expands paths such as `{"properties.desired.fan.speed": 3}` into a nested document.
fn desired(content: &Map<String, Value>) -> Result<Value, HttpProblem> {
    let mut document = json!({});
    for (path, value) in content {
        let rest = path.strip_prefix(DESIRED);
        let steps = rest.filter(|rest| rest.is_empty() || rest.starts_with('.'));
        let steps = steps.ok_or_else(|| {
            invalid_body(format!(
                "deviceContent can only set {DESIRED} and paths below it, not {path:?}"
            ))
        })?;
        let target = steps.split('.').skip(1).fold(&mut document, |target, step| {
            if !target.is_object() {
                *target = json!({});
            }
            &mut target[step]
        });
        match (target, value) {
            (Value::Object(known), Value::Object(more)) => known.extend(more.clone()),
            (target, value) => *target = value.clone(),
        }
    }
    Ok(document)
}

fn to_json(id: &str, record: &ConfigurationRecord, tally: &JobTotals) -> Option<Value> {
    let settings = record.current.as_ref()?;
    let more: Value = serde_json::from_str(&record.more).unwrap_or_default();
    let desired: Value = serde_json::from_str(&settings.desired).unwrap_or_default();
    let target = match more["targetCondition"].as_str() {
        Some(target) => target.to_owned(),
        None if settings.condition.is_empty() => "*".to_owned(),
        None => settings.condition.clone(),
    };
    let applied = tally.counts.in_state(actors::device::ExecutionState::Done);
    Some(json!({
        "id": id, "schemaVersion": "1.0", "labels": more["labels"],
        "content": { "deviceContent": { (DESIRED): desired } },
        "targetCondition": target, "priority": record.priority,
        "createdTimeUtc": rfc3339::text(record.updated), "lastUpdatedTimeUtc": rfc3339::text(record.updated),
        "systemMetrics": { "results": { "targetedCount": tally.counts.total(), "appliedCount": applied }, "queries": {} },
        "metrics": { "results": {}, "queries": more["metrics"]["queries"].as_object().cloned().unwrap_or_default() },
        "etag": record.job.0.to_string(),
    }))
}

fn not_found(id: &str) -> HttpProblem {
    HttpProblem::new(
        ProblemKind::ConfigurationNotFound,
        format!("there is no configuration {id}"),
    )
}

async fn all(context: &HttpRequestContext) -> Result<Vec<(String, Value)>, HttpProblem> {
    let jobs = context.app.backend.jobs();
    let records: Vec<_> = jobs.configurations(context.tenant).collect();
    let requests = records
        .iter()
        .map(|(_, record)| ((context.tenant, record.job), record.opened))
        .collect();
    let tallies = context.app.backend.job_counts(requests, context.remaining());
    let tallies = context.finish(tallies, AccessKind::Read).await?;
    let items = records
        .iter()
        .zip(&tallies)
        .filter_map(|((id, record), tally)| Some(((*id).to_owned(), to_json(id, record, tally)?)));
    Ok(items.collect())
}

async fn one(context: &HttpRequestContext, id: &str) -> Result<HttpResponse, HttpProblem> {
    let found = all(context).await?.into_iter().find(|(known, _)| known == id);
    let (_, item) = found.ok_or_else(|| not_found(id))?;
    let tag = format!("\"{}\"", item["etag"].as_str().unwrap_or_default());
    Ok(HttpResponse::Ok().insert_header((ETAG, tag)).json(item))
}

pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    one(&context, &id).await
}

#[derive(Debug, Deserialize)]
struct AzureConfigurationListParams {
    top: Option<usize>,
}

pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: AzureConfigurationListParams = params(&context.request)?;
    let all = all(&context).await?.into_iter().map(|(_, item)| item);
    let some: Vec<Value> = all.take(params.top.unwrap_or(usize::MAX)).collect();
    Ok(HttpResponse::Ok().json(some))
}

/// Checks `If-Match` and returns whether the configuration exists.
fn check(context: &HttpRequestContext, id: &str) -> Result<bool, HttpProblem> {
    let jobs = context.app.backend.jobs();
    let record = jobs
        .configuration(context.tenant, id)
        .filter(|record| record.current.is_some());
    match (if_match(context.headers()), record) {
        (AzureIfMatch::Tag(tag), Some(record)) if record.job.0.to_string() != tag => Err(etag_mismatch()),
        (AzureIfMatch::Tag(_), None) => Err(etag_mismatch()),
        (_, record) => Ok(record.is_some()),
    }
}

pub async fn put(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let input: AzureConfigurationBody = body.exact_object(&[JSON])?;
    if check(&context, &id)? && if_match(context.headers()) == AzureIfMatch::Absent {
        let detail = format!("configuration {id} already exists; send If-Match to update it");
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let modules = [&input.content.modules_content, &input.content.module_content];
    if modules
        .into_iter()
        .flatten()
        .any(|content| content.as_object().is_some_and(|content| !content.is_empty()))
    {
        return Err(invalid_body("modules are not supported; use deviceContent"));
    }
    let content = input.content.device_content.unwrap_or_default();
    let more = json!({
        "labels": input.labels, "metrics": input.metrics, "targetCondition": input.target_condition,
    });
    let request = PutConfiguration {
        id: id.to_string(),
        priority: input.priority.unwrap_or(0),
        settings: Some(SettingsText {
            condition: condition(input.target_condition.as_deref())?,
            desired: desired(&content)?.to_string(),
        }),
        more: more.to_string(),
    };
    apply_configuration(&context, request, None).await?;
    one(&context, &id).await
}

pub async fn delete(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    if !check(&context, &id)? {
        return Err(not_found(&id));
    }
    let request = PutConfiguration {
        id: id.into_inner(),
        priority: 0,
        settings: None,
        more: String::new(),
    };
    apply_configuration(&context, request, None).await?;
    Ok(HttpResponse::NoContent().finish())
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AzureTestQueriesBody {
    target_condition: Option<String>,
    #[serde(default)]
    custom_metric_queries: Map<String, Value>,
}

/// Validates the conditions of a configuration without creating it.
pub async fn test_queries(_context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let input: AzureTestQueriesBody = body.object(&[JSON])?;
    let target = input.target_condition.as_deref().map(str::trim);
    let target = target.filter(|text| !["", "*"].contains(text));
    let error = target.and_then(|text| Expr::parse(text, ExprDialect::Azure).err());
    let errors = input.custom_metric_queries.keys().map(|name| {
        let reason = "metric queries are stored but not evaluated";
        (name.clone(), Value::from(reason))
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
    fn content_paths_expand_to_document() {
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
