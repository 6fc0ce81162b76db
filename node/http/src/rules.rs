//! Endpoints for rules, which define alarm conditions and actions, and for their lookup tables.

use actix_web::{web, HttpResponse};
use actors::rules::{LookupTable, Rule, SkipReason};
use cluster::api::RULE_GROUPS_MAX;
use cluster::catalog::{DefinitionDraft, StoredDefinition};
use cluster::requests::alarms::GetRuleStatus;
use node_analytics::unevaluated;
use node_api::rules::{RuleList, RuleView, RuleWatchView};
use node_api::tables::{TableList, TableView};
use node_base::rfc3339;
use node_jobs::InvalidJob;
use node_routes::validation::{DeliveryValidator, RuleRejection};
use serde_json::{Map, Value};

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::definitions::{all, find, remove, tagged, writer, ConditionHeaders};
use super::problem::{HttpProblem, ProblemKind};
use super::rule_detectors;

/// An unreadable rule is shown with a warning, so that it can be corrected.
fn rule_view(context: &HttpRequestContext, stored: &StoredDefinition<Option<Rule>>) -> RuleView {
    let (rule, warnings) = match stored.read() {
        Ok(rule) => (rule, None),
        Err(error) => (None, Some(vec![error.to_string()])),
    };
    let mut definition: Map<String, Value> = stored.fields().unwrap_or_default();
    // A rule that is turned off may have detectors too.
    if rule.as_ref().is_none_or(Rule::detects_anomalies) {
        rule_detectors::show(context, &mut definition);
    }
    RuleView {
        default_severity: rule
            .filter(Rule::detects_anomalies)
            .map(|_| actors::rules::Severity::Info.name().to_owned()),
        name: stored.name.clone(),
        updated_at: rfc3339::text(stored.record.changed),
        by: stored.record.changed_by.clone(),
        rule: definition,
        watch: None,
        warnings,
    }
}

async fn watch(context: &HttpRequestContext, rule: &str) -> RuleWatchView {
    let (mut all, mut undecided) = (RuleWatchView::default(), Some(0));
    let requests = context.app.backend.leaders().into_iter().map(|node| async move {
        let (tenant, rule) = (context.tenant, rule.to_owned());
        Some((node, context.ask(node, GetRuleStatus { tenant, rule }).await.ok()?))
    });
    for (node, watch) in futures::future::join_all(requests).await.into_iter().flatten() {
        all.open_alarms += watch.alarms;
        all.late_messages += watch.late;
        all.early_messages += watch.early;
        all.disabled_on.extend(watch.is_quarantined.then_some(node));
        undecided = undecided.zip(watch.undecided).map(|(all, more)| all + more);
    }
    all.unevaluated = unevaluated::for_rule(context.client(), rule, all.late_messages).await;
    all.health_issue = undecided.filter(|count| *count > 0).map(|count| {
        format!(
            "raise was neither true nor false for all {count} messages so far: a name may be misspelled, a table \
             missing, text compared with a number, or `time` needed for a trend in batches; `holdfast rule test \
             {rule}` lists the values that no message has"
        )
    });
    let too_many_groups = SkipReason::TooManyGroups.name();
    if let Some(skipped) = all.unevaluated.iter().find(|it| it.reason == too_many_groups) {
        all.health_issue = Some(format!(
            "{} windows were not evaluated for any group, because the rule had more than {RULE_GROUPS_MAX} groups; \
             divide it with `where`, or choose another `per`",
            skipped.count
        ));
    }
    super::edges::rule_health::add_to_watch(context, rule, &mut all).await;
    all.worry.clone_from(&all.health_issue);
    all.set_aside_on.clone_from(&all.disabled_on);
    all
}

fn table_view(stored: &StoredDefinition<LookupTable>) -> TableView {
    TableView {
        name: stored.name.clone(),
        updated_at: rfc3339::text(stored.record.changed),
        by: stored.record.changed_by.clone(),
        bytes: stored.record.text.len(),
    }
}

/// Returns the rule's JSON without the read-only fields of a GET response.
pub fn rule_json(body: &HttpRequestBody) -> Result<String, HttpProblem> {
    Ok(Value::Object(writable_fields(body)?).to_string())
}

/// Returns the JSON that is stored for a submitted rule, and a warning about its anomaly detector.
pub async fn submitted_rule(
    context: &HttpRequestContext,
    name: &str,
    body: &HttpRequestBody,
) -> Result<(String, Option<String>), HttpProblem> {
    let mut fields = writable_fields(body)?;
    let warning = rule_detectors::choose(context, name, &mut fields).await?;
    Ok((Value::Object(fields).to_string(), warning))
}

fn writable_fields(body: &HttpRequestBody) -> Result<Map<String, Value>, HttpProblem> {
    let mut fields: Map<String, Value> = body.exact_object(&[JSON])?;
    for read_only in ["name", "updated_at", "by", "watch", "warnings", "default_severity"] {
        fields.remove(read_only);
    }
    Ok(fields)
}

#[utoipa::path(get, path = "/api/v1/rules", tag = "alarms", operation_id = "listRules",
    responses((status = 200, description = "All rules of the tenant", body = RuleList)))]
pub async fn list(context: HttpRequestContext) -> HttpResponse {
    let items = all(&context).iter().map(|it| rule_view(&context, it)).collect();
    HttpResponse::Ok().json(RuleList { items })
}

#[utoipa::path(get, path = "/api/v1/rules/{name}", tag = "alarms", operation_id = "getRule",
    params(("name" = String, Path, description = "Rule")),
    responses((status = 200, description = "The rule", body = RuleView),
        (status = 404, description = "The tenant has no such rule")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let stored = find(&context, &name)?;
    context.reserve_page().await?;
    Ok(tagged(&stored).json(RuleView {
        watch: Some(watch(&context, &name).await),
        ..rule_view(&context, &stored)
    }))
}

#[utoipa::path(put, path = "/api/v1/rules/{name}", tag = "alarms", operation_id = "putRule",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._"), ConditionHeaders), request_body = Value,
    responses((status = 200, description = "The rule is in effect, including for open alarms. Sending an identical rule changes nothing", body = RuleView),
        (status = 409, description = "The limit on rules is reached"),
        (status = 412, description = "The rule exists already, or has changed since it was read")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (text, warning) = submitted_rule(&context, &name, &body).await?;
    let (draft, rule) = DefinitionDraft::<Option<Rule>>::parse(&name, text)?;
    let mut warnings = check(&context, rule.as_ref())?;
    warnings.extend(warning);
    let writer = crate::test_runs::writer(&context, cluster::catalog::DefinitionKind::Rule, &name).await?;
    let stored = writer.put(draft).await?;
    Ok(tagged(&stored).json(RuleView {
        warnings: (!warnings.is_empty()).then_some(warnings),
        ..rule_view(&context, &stored)
    }))
}

#[utoipa::path(delete, path = "/api/v1/rules/{name}", tag = "alarms", operation_id = "deleteRule",
    params(("name" = String, Path, description = "Rule"), ConditionHeaders),
    responses((status = 204, description = "The rule is deleted. Its alarms are cleared, and their destinations are notified"),
        (status = 404, description = "The tenant has no such rule")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove::<Option<Rule>>(&context, &name).await
}

#[utoipa::path(get, path = "/api/v1/tables", tag = "alarms", operation_id = "listTables",
    responses((status = 200, description = "All tables of the tenant", body = TableList)))]
pub async fn list_tables(context: HttpRequestContext) -> HttpResponse {
    let items = all(&context).iter().map(table_view).collect();
    HttpResponse::Ok().json(TableList { items })
}

#[utoipa::path(get, path = "/api/v1/tables/{name}", tag = "alarms", operation_id = "getTable",
    params(("name" = String, Path, description = "Table")),
    responses((status = 200, description = "Its rows as JSON", body = Value),
        (status = 404, description = "The tenant has no such table")))]
pub async fn get_table(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let stored = find::<LookupTable>(&context, &name)?;
    Ok(tagged(&stored).content_type(JSON).body(stored.record.text.clone()))
}

#[utoipa::path(put, path = "/api/v1/tables/{name}", tag = "alarms", operation_id = "putTable",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._"), ConditionHeaders), request_body = Value,
    responses((status = 200, description = "The table is available to rules", body = TableView),
        (status = 409, description = "The limit on tables is reached")))]
pub async fn put_table(
    context: HttpRequestContext,
    name: web::Path<String>,
    payload: web::Payload,
) -> Result<HttpResponse, HttpProblem> {
    let body = super::large_body::table(&context, payload).await?;
    let checked = web::block(move || {
        let text = body.json::<Value>(&[JSON])?.to_string();
        Ok::<_, HttpProblem>(DefinitionDraft::parse(&name, text)?.0)
    });
    let draft = checked
        .await
        .map_err(|error| HttpProblem::new(ProblemKind::Internal, error.to_string()))??;
    let stored = writer(&context)?.put(draft).await?;
    Ok(tagged(&stored).json(table_view(&stored)))
}

#[utoipa::path(delete, path = "/api/v1/tables/{name}", tag = "alarms", operation_id = "deleteTable",
    params(("name" = String, Path, description = "Table"), ConditionHeaders),
    responses((status = 204, description = "The table is deleted; lookups in it find nothing"),
        (status = 404, description = "The tenant has no such table")))]
pub async fn delete_table(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove::<LookupTable>(&context, &name).await
}

/// Parses a rule. Returns `None` if it is disabled.
pub fn read(name: &str, text: &str) -> Result<Option<Rule>, HttpProblem> {
    Ok(DefinitionDraft::parse(name, text.to_owned())?.1)
}

/// Checks an enabled rule against the cluster and the caller's permissions, and returns its warnings.
pub fn check(context: &HttpRequestContext, rule: Option<&Rule>) -> Result<Vec<String>, HttpProblem> {
    let Some(rule) = rule else { return Ok(Vec::new()) };
    let link = |id, until| match &context.app.config.images {
        Some(images) => images.link_from_config((context.tenant, id), until),
        None => Err(InvalidJob::Image(
            "this node stores no firmware images; use another node".to_owned(),
        )),
    };
    let validator = DeliveryValidator::new(context.client(), &context.app.live.destinations());
    let checked = validator.check_rule(rule, context.principal.permissions, &link);
    checked.map_err(|rejection| match rejection {
        RuleRejection::Definition(error) => error.into(),
        RuleRejection::Forbidden(_) => HttpProblem::new(ProblemKind::Forbidden, rejection.to_string()),
        RuleRejection::Job(error) => {
            let mut problem = HttpProblem::from(error);
            problem.detail.insert_str(0, "job: ");
            problem
        }
    })
}
