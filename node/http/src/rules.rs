//! Endpoints for rules, which define alarm conditions and actions, and for their lookup tables.

use actix_web::http::header::ETAG;
use actix_web::{web, HttpResponse};
use actors::rules::{LookupTable, NotificationAction, NotificationTarget, Rule, RuleAction};
use cluster::catalog::{Definition, DefinitionKind};
use cluster::requests::alarms::GetRuleStatus;
use node_analytics::unevaluated;
use node_api::rules::{RuleList, RuleView, RuleWatchView};
use node_api::tables::{TableList, TableView};
use node_auth::access::permission::Permission;
use node_base::clock::now;
use node_base::rfc3339;
use node_jobs::InvalidJob;
use node_routes::email_template;
use serde_json::{Map, Value};

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::definitions::{check_name, define, not_found, remove};
use super::destinations;
use super::etag;
use super::problem::{HttpProblem, ProblemKind};

fn rule_view(name: &str, definition: &Definition) -> RuleView {
    let rule = Rule::compile(name, 0, &definition.text).ok().flatten();
    RuleView {
        default_severity: rule
            .filter(Rule::detects_anomalies)
            .map(|_| actors::rules::Severity::Info.name().to_owned()),
        name: name.to_owned(),
        updated_at: rfc3339::text(definition.changed),
        by: definition.changed_by.clone(),
        rule: serde_json::from_str(&definition.text).unwrap_or_default(),
        watch: None,
        warnings: None,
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
    all.worry.clone_from(&all.health_issue);
    all.set_aside_on.clone_from(&all.disabled_on);
    all
}

fn table_view(name: &str, definition: &Definition) -> TableView {
    TableView {
        name: name.to_owned(),
        updated_at: rfc3339::text(definition.changed),
        by: definition.changed_by.clone(),
        bytes: definition.text.len(),
    }
}

/// Returns the rule's JSON without the read-only fields of a GET response.
pub fn rule_json(body: &HttpRequestBody) -> Result<String, HttpProblem> {
    let mut fields: Map<String, Value> = body.exact_object(&[JSON])?;
    for read_only in ["name", "updated_at", "by", "watch", "warnings", "default_severity"] {
        fields.remove(read_only);
    }
    Ok(Value::Object(fields).to_string())
}

#[utoipa::path(get, path = "/api/v1/rules", tag = "alarms", operation_id = "listRules",
    responses((status = 200, description = "All rules of the tenant", body = RuleList)))]
pub async fn list(context: HttpRequestContext) -> HttpResponse {
    let definitions = context.app.backend.definitions();
    let all = definitions.for_tenant(context.tenant, DefinitionKind::Rule);
    let items = all.map(|(name, definition)| rule_view(name, definition)).collect();
    HttpResponse::Ok().json(RuleList { items })
}

#[utoipa::path(get, path = "/api/v1/rules/{name}", tag = "alarms", operation_id = "getRule",
    params(("name" = String, Path, description = "Rule")),
    responses((status = 200, description = "The rule", body = RuleView),
        (status = 404, description = "The tenant has no such rule")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let at = (context.tenant, DefinitionKind::Rule, name.into_inner());
    let definitions = context.app.backend.definitions();
    let definition = definitions.get(&at).ok_or_else(|| not_found(&at))?;
    context.reserve_page().await?;
    let tag = (ETAG, etag::text(definition.revision));
    Ok(HttpResponse::Ok().insert_header(tag).json(RuleView {
        watch: Some(watch(&context, &at.2).await),
        ..rule_view(&at.2, definition)
    }))
}

#[utoipa::path(put, path = "/api/v1/rules/{name}", tag = "alarms", operation_id = "putRule",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: only if there is no rule of this name"),
        ("If-Match" = Option<String>, Header, description = "Only if the rule still has this ETag")), request_body = Value,
    responses((status = 200, description = "The rule is in effect, including for open alarms. Sending an identical rule changes nothing", body = RuleView),
        (status = 409, description = "The limit on rules is reached"),
        (status = 412, description = "The rule exists already, or has changed since it was read")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let text = rule_json(&body)?;
    let name = name.into_inner();
    check(&context, &name, &text)?;
    let warnings = read(&name, &text)?
        .map(|rule| [missing_tables(&context, &rule), edge_only_destinations(&context, &rule)].concat());
    let if_revision = crate::definitions::expected_revision(&context, DefinitionKind::Rule, &name)?;
    let definition = define(&context, (DefinitionKind::Rule, name.clone()), text, if_revision).await?;
    let tag = (ETAG, etag::text(definition.revision));
    Ok(HttpResponse::Ok().insert_header(tag).json(RuleView {
        warnings: warnings.filter(|warnings| !warnings.is_empty()),
        ..rule_view(&name, &definition)
    }))
}

/// One warning for each table that the rule names and the tenant lacks. The table may be put later.
fn missing_tables(context: &HttpRequestContext, rule: &Rule) -> Vec<String> {
    let definitions = context.app.backend.definitions();
    let is_missing = |table: &String| {
        let key = (context.tenant, DefinitionKind::Table, table.clone());
        definitions.get(&key).is_none()
    };
    let warning = |table: String| {
        format!("there is no table {table:?}, so its values are NULL; create it with `holdfast table put {table} FILE`")
    };
    rule.table_names().into_iter().filter(is_missing).map(warning).collect()
}

fn edge_only_destinations(context: &HttpRequestContext, rule: &Rule) -> Vec<String> {
    let (known, tenants) = (
        context.app.live.destinations(),
        context.app.backend.tenants().borrow().clone(),
    );
    let tenant = tenants.get(context.tenant).map_or("", |tenant| &tenant.name);
    let named = rule
        .notifications()
        .filter_map(|(_, action)| action.target.destination());
    let missing = named.filter(|(kind, name)| {
        !known
            .get(*name)
            .is_some_and(|it| it.allows_tenant(tenant) && it.target.kind() == *kind)
    });
    missing
        .map(|(kind, name)| {
            format!("this cluster has no {kind} destination {name:?}, so each edge must have it in its node.toml")
        })
        .collect()
}

#[utoipa::path(delete, path = "/api/v1/rules/{name}", tag = "alarms", operation_id = "deleteRule",
    params(("name" = String, Path, description = "Rule")),
    responses((status = 204, description = "The rule is deleted. Its alarms are cleared, and their destinations are notified"),
        (status = 404, description = "The tenant has no such rule")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove(&context, (context.tenant, DefinitionKind::Rule, name.into_inner())).await
}

#[utoipa::path(get, path = "/api/v1/tables", tag = "alarms", operation_id = "listTables",
    responses((status = 200, description = "All tables of the tenant", body = TableList)))]
pub async fn list_tables(context: HttpRequestContext) -> HttpResponse {
    let definitions = context.app.backend.definitions();
    let all = definitions.for_tenant(context.tenant, DefinitionKind::Table);
    let items = all.map(|(name, definition)| table_view(name, definition)).collect();
    HttpResponse::Ok().json(TableList { items })
}

#[utoipa::path(get, path = "/api/v1/tables/{name}", tag = "alarms", operation_id = "getTable",
    params(("name" = String, Path, description = "Table")),
    responses((status = 200, description = "Its rows as JSON", body = Value),
        (status = 404, description = "The tenant has no such table")))]
pub async fn get_table(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let at = (context.tenant, DefinitionKind::Table, name.into_inner());
    let definitions = context.app.backend.definitions();
    let definition = definitions.get(&at).ok_or_else(|| not_found(&at))?;
    Ok(HttpResponse::Ok().content_type(JSON).body(definition.text.clone()))
}

#[utoipa::path(put, path = "/api/v1/tables/{name}", tag = "alarms", operation_id = "putTable",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._")), request_body = Value,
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
        let table = LookupTable::check_bytes(text.len()).and_then(|()| LookupTable::parse(&text).map(drop));
        table
            .map(|()| text)
            .map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, reason))
    });
    let text = checked
        .await
        .map_err(|error| HttpProblem::new(ProblemKind::Internal, error.to_string()))??;
    let name = name.into_inner();
    check_name(&name)?;
    let definition = define(&context, (DefinitionKind::Table, name.clone()), text, None).await?;
    Ok(HttpResponse::Ok().json(table_view(&name, &definition)))
}

#[utoipa::path(delete, path = "/api/v1/tables/{name}", tag = "alarms", operation_id = "deleteTable",
    params(("name" = String, Path, description = "Table")),
    responses((status = 204, description = "The table is deleted; lookups in it find nothing"),
        (status = 404, description = "The tenant has no such table")))]
pub async fn delete_table(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    remove(&context, (context.tenant, DefinitionKind::Table, name.into_inner())).await
}

/// Parses a rule. Returns `None` if it is disabled.
pub fn read(name: &str, text: &str) -> Result<Option<Rule>, HttpProblem> {
    check_name(name)?;
    Rule::compile(name, 0, text).map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, reason))
}

/// Validates a rule and checks that the caller has the permissions to perform its actions directly.
pub fn check(context: &HttpRequestContext, name: &str, text: &str) -> Result<(), HttpProblem> {
    let Some(rule) = read(name, text)? else { return Ok(()) };
    super::devices::check_level(context, Some(rule.expression_level()))?;
    // An older node cannot parse such a rule and would ignore it.
    let has_time_field = rule.time.as_ref().is_some_and(|source| source.field().is_some());
    if has_time_field && context.app.backend.level() < actors::level::Level::TIME_FIELDS {
        let detail = "time cannot name a field at this feature level: upgrade all nodes, then run `holdfast cluster \
                      upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let tenants = context.app.backend.tenants().borrow().clone();
    let tenant = tenants.get(context.tenant).map_or("", |tenant| &tenant.name);
    let known = context.app.live.destinations();
    if rule.remind_ms.is_some() {
        destinations::require_level(context, "remind")?;
    }
    for action in rule.then.iter().chain(&rule.after) {
        let needed = match action {
            RuleAction::Execute(command) => Some(match &**command {
                actors::device::Command::EnqueueMessage { .. } => Permission::MessagesWrite,
                actors::device::Command::PatchDevice { .. } => Permission::DevicesWrite,
                _ => Permission::TwinsWrite,
            }),
            RuleAction::Notify(notification) => {
                check_templates(notification)?;
                let opens = notification
                    .quiet
                    .as_ref()
                    .map_or(Ok(()), |quiet| quiet.check_opens(now()));
                opens.map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, format!("then: quiet: {reason}")))?;
                match notification.target.destination() {
                    None => Some(match &notification.target {
                        NotificationTarget::Job(text) => check_job(context, name, text)?,
                        _ => Permission::MethodsInvoke,
                    }),
                    Some((kind, requested)) => {
                        let own = known
                            .iter()
                            .filter(|(_, it)| it.allows_tenant(tenant) && it.target.kind() == kind);
                        let own: Vec<&str> = own.map(|(name, _)| name.as_str()).collect();
                        if !own.contains(&requested) {
                            // It may be configured on the edges; the response has a warning.
                            if rule.runs_at_edge {
                                continue;
                            }
                            return Err(HttpProblem::new(
                                ProblemKind::InvalidBody,
                                no_destination(kind, requested, &own),
                            ));
                        }
                        destinations::check_webhook_action(context, notification, &known[requested])?;
                        None
                    }
                }
            }
        };
        if let Some(needed) = needed.filter(|needed| !context.principal.permissions.has(*needed)) {
            let detail = format!("the token lacks {}, which this rule needs", needed.name());
            return Err(HttpProblem::new(ProblemKind::Forbidden, detail));
        }
    }
    Ok(())
}

/// Validates a rule's job and returns the permission needed to run it directly.
fn check_job(context: &HttpRequestContext, rule: &str, text: &str) -> Result<Permission, HttpProblem> {
    let link = |id, until| match &context.app.config.images {
        Some(images) => images.link_from_config((context.tenant, id), until),
        None => Err(InvalidJob::Image(
            "this node stores no firmware images; use another node".to_owned(),
        )),
    };
    let job = node_jobs::job_for_rule((context.tenant, rule), text, now(), &link).map_err(|error| {
        let mut problem = HttpProblem::from(error);
        problem.detail.insert_str(0, "job: ");
        problem
    })?;
    super::devices::check_level(context, Some(job.expression_level()))?;
    Ok(node_jobs::required_permission(&job.plan.work))
}

fn check_templates(notification: &NotificationAction) -> Result<(), HttpProblem> {
    for (name, text) in [("subject", &notification.subject), ("text", &notification.text)] {
        let checked = text.as_deref().map_or(Ok(()), email_template::check);
        checked.map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, format!("then: {name}: {reason}")))?;
    }
    Ok(())
}

fn no_destination(kind: &str, requested: &str, own: &[&str]) -> String {
    let hint = match own {
        [] => {
            "none is configured; operators define destinations in each node's configuration, under [destinations.NAME]"
                .to_owned()
        }
        own => format!("available destinations are {}", own.join(", ")),
    };
    format!("then: the tenant has no destination {requested:?} for {kind}: {hint}")
}
