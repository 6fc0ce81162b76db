//! Alarm endpoints: list, get, acknowledge, snooze and clear.

use actix_web::{web, HttpResponse};
use actors::device::{Command, CommandResponse, DeviceView, Refusal};
use actors::expr::{Expr, ExprDialect};
use actors::id::{DeviceId, DeviceKey};
use actors::level::Level;
use actors::ports::CallError;
use actors::rules::{groups_of, AlarmHistoryEntry, AlarmState, RuleRequest, Severity};
use cluster::api::{AlarmEntry, AlarmQuery};
use futures::{StreamExt as _, TryStreamExt as _};
use node_api::alarms::{AcknowledgeBody, AlarmList, AlarmParams, AlarmStep, AlarmView, SnoozeBody};
use node_backend::TenantCallError;
use node_base::clock::now;
use node_base::rfc3339;
use node_jobs::amounts;
use node_live::alarm::alarm_item;

use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::query::bad_filter;
use super::respond::{bad_param, limit};
use super::time_range::parse_time;

const LIMIT_DEFAULT: u32 = 100;
const CONCURRENT_GROUP_READS: usize = 8;
/// Maximum snooze duration.
const SNOOZE_MS_MAX: u64 = 30 * 86_400_000;

fn alarm_view(device: &DeviceId, entry: &AlarmEntry) -> AlarmView {
    AlarmView {
        id: format!("{}:{device}", entry.rule),
        device: device.to_string(),
        alarm: alarm_item(&entry.rule, &entry.alarm),
        steps: entry.alarm.steps.iter().map(step_view).collect(),
    }
}

fn step_view(step: &AlarmHistoryEntry) -> AlarmStep {
    AlarmStep {
        at: rfc3339::text(step.at),
        change: step.change.name().to_owned(),
        by: step.by.clone(),
        note: step.note.clone(),
    }
}

fn parse_names<T>(
    parameter: &str,
    text: Option<&str>,
    (all, name): (&[T], fn(T) -> &'static str),
) -> Result<Vec<T>, HttpProblem>
where
    T: Copy,
{
    let words = text.unwrap_or_default().split(',').map(str::trim);
    let words = words.filter(|word| !word.is_empty());
    let read = words.map(|word| {
        let found = all.iter().copied().find(|one| name(*one) == word.to_ascii_lowercase());
        found.ok_or_else(|| {
            let known: Vec<&str> = all.iter().map(|one| name(*one)).collect();
            bad_param(parameter, word, &known.join(", "))
        })
    });
    read.collect()
}

#[utoipa::path(get, path = "/api/v1/alarms", tag = "alarms", operation_id = "listAlarms", params(AlarmParams),
    responses((status = 200, description = "Alarms of the tenant's devices", body = AlarmList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let params: AlarmParams = params(&context.request)?;
    let states = parse_names("state", params.state.as_deref(), (&AlarmState::ALL, AlarmState::name))?;
    let ended = states.contains(&AlarmState::Cleared);
    if ended && states.len() > 1 {
        let text = params.state.as_deref().unwrap_or_default();
        return Err(bad_param(
            "state",
            text,
            "either cleared alone, or states of open alarms",
        ));
    }
    let cursor = params.cursor.as_deref().filter(|text| !text.is_empty());
    let after = cursor.map(|text| {
        DeviceId::parse_with_module(text)
            .map_err(|_| bad_param("cursor", text, "the `next` value of the previous page"))
    });
    let condition = params.condition.as_deref().filter(|text| !text.trim().is_empty());
    let condition = condition.map(|text| Expr::parse(text, ExprDialect::Device)).transpose();
    let condition = condition.map_err(bad_filter)?;
    super::devices::check_level(&context, condition.as_ref().map(Expr::level))?;
    let from = params.from.as_deref().map(|text| parse_time("from", text, now()));
    let device = params.device.as_deref().map(|id| context.device(id)).transpose()?;
    let groups = match (&device, params.groups) {
        (Some(device), Some(true)) => member_groups(&context, device).await?,
        (None, Some(true)) => return Err(bad_param("groups", "true", "false, unless device is set")),
        _ => Vec::new(),
    };
    let query = AlarmQuery {
        tenant: context.tenant,
        device: device.map(|key| key.device),
        after: after.transpose()?,
        limit: limit(params.limit.as_deref(), LIMIT_DEFAULT)?,
        ended,
        states,
        severities: parse_names("severity", params.severity.as_deref(), (&Severity::ALL, Severity::name))?,
        rule: params.rule,
        since: from.transpose()?,
        filter: condition.map(|condition| condition.to_string()).unwrap_or_default(),
    };
    context.reserve_page().await?;
    let read = |query| context.finish(context.app.backend.alarms(query, context.remaining()), AccessKind::Read);
    let page = read(query.clone()).await?;
    let of_group = |id| AlarmQuery {
        device: Some(id),
        ..query.clone()
    };
    let group_pages = futures::stream::iter(groups).map(of_group).map(read);
    let group_pages: Vec<_> = group_pages.buffered(CONCURRENT_GROUP_READS).try_collect().await?;
    let items = std::iter::once(&page)
        .chain(&group_pages)
        .flat_map(|page| &page.devices)
        .flat_map(|of| of.alarms.iter().map(|entry| alarm_view(&of.device, entry)));
    Ok(HttpResponse::Ok().json(AlarmList {
        items: items.collect(),
        next: page.next.map(|id| id.to_string()),
    }))
}

/// The ids under which the groups of a device have their alarms.
async fn member_groups(context: &HttpRequestContext, device: &DeviceKey) -> Result<Vec<DeviceId>, HttpProblem> {
    let (client, all) = (context.client(), context.app.backend.rules());
    let rules = all.for_tenant(context.tenant);
    let Some(rules) = rules.filter(|rules| rules.all.iter().any(|rule| rule.per.is_some())) else {
        return Ok(Vec::new());
    };
    let view = match client.call(device, Command::ReadDevice).await.map(|reply| reply.answer) {
        Ok(CommandResponse::Device(view)) => DeviceView::clone(&view),
        Ok(other) => return Err(TenantCallError::UnexpectedReply(other.into()).into()),
        Err(CallError::Refused(Refusal::NotRegistered)) => return Ok(Vec::new()),
        Err(error) => return Err(TenantCallError::Read(error).into()),
    };
    Ok(groups_of(rules, view, &client.twin(device).await?))
}

/// Splits an alarm id into its rule and device.
fn parse_id(context: &HttpRequestContext, id: &str) -> Result<(String, DeviceKey), HttpProblem> {
    let parts = id.split_once(':').filter(|(rule, _)| !rule.is_empty());
    let (rule, device) = parts.ok_or_else(|| not_found(id))?;
    Ok((rule.to_owned(), context.device(device)?))
}

fn not_found(id: &str) -> HttpProblem {
    let detail =
        format!("there is no open alarm {id:?}; an alarm id has the form RULE:DEVICE, such as hot-pump:pump-7");
    HttpProblem::new(ProblemKind::AlarmNotFound, detail)
}

async fn find(context: &HttpRequestContext, id: &str) -> Result<AlarmView, HttpProblem> {
    let (rule, device) = parse_id(context, id)?;
    let query = AlarmQuery {
        tenant: context.tenant,
        device: Some(device.device.clone()),
        after: None,
        limit: 1,
        ended: false,
        states: Vec::new(),
        severities: Vec::new(),
        rule: Some(rule),
        since: None,
        filter: String::new(),
    };
    let page = context.app.backend.alarms(query, context.remaining());
    let page = context.finish(page, AccessKind::Read).await?;
    let entry = page.devices.first().and_then(|of| of.alarms.first());
    entry
        .map(|entry| alarm_view(&device.device, entry))
        .ok_or_else(|| not_found(id))
}

#[utoipa::path(get, path = "/api/v1/alarms/{id}", tag = "alarms", operation_id = "getAlarm",
    params(("id" = String, Path, description = "Rule and device, such as `hot-pump:pump-7`")),
    responses((status = 200, description = "The open alarm", body = AlarmView),
        (status = 404, description = "There is no such open alarm")))]
pub async fn get(context: HttpRequestContext, id: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(find(&context, &id).await?))
}

#[utoipa::path(post, path = "/api/v1/alarms/{id}/acknowledge", tag = "alarms", operation_id = "acknowledgeAlarm",
    params(("id" = String, Path, description = "Rule and device, such as `hot-pump:pump-7`")), request_body = Option<AcknowledgeBody>,
    responses((status = 204, description = "The alarm is acknowledged, and cleared if its condition no longer holds"),
        (status = 404, description = "There is no such open alarm")))]
pub async fn acknowledge(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let input: AcknowledgeBody = if body.bytes.is_empty() {
        AcknowledgeBody::default()
    } else {
        body.object(&[JSON])?
    };
    let (rule, device) = parse_id(&context, &id)?;
    let (by, note) = (caller_name(&context), input.note);
    let request = RuleRequest::Acknowledge { rule, by, note };
    context
        .call(&device, Command::Rules(request), AccessKind::Write)
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

#[utoipa::path(post, path = "/api/v1/alarms/{id}/snooze", tag = "alarms", operation_id = "snoozeAlarm",
    params(("id" = String, Path, description = "Rule and device, such as `hot-pump:pump-7`")), request_body = SnoozeBody,
    responses((status = 204, description = "Notifications are suppressed until then, and resume if the alarm is still open"),
        (status = 404, description = "There is no such open alarm")))]
pub async fn snooze(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let input: SnoozeBody = body.object(&[JSON])?;
    let now = now();
    let until = match input.until.trim() {
        "0" => now,
        text => match actors::wire::duration::parse(text) {
            Ok(length) => now.plus_millis(u64::try_from(length.as_millis()).unwrap_or(u64::MAX)),
            Err(_) => amounts::until(text, now).map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, reason))?,
        },
    };
    if until > now.plus_millis(SNOOZE_MS_MAX) {
        return Err(HttpProblem::new(
            ProblemKind::InvalidBody,
            "until: at most 30 days are allowed",
        ));
    }
    let (rule, device) = parse_id(&context, &id)?;
    let request = RuleRequest::Snooze {
        rule,
        until,
        by: caller_name(&context),
        note: input.note,
    };
    context
        .call(&device, Command::Rules(request), AccessKind::Write)
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

#[utoipa::path(post, path = "/api/v1/alarms/{id}/clear", tag = "alarms", operation_id = "clearAlarm",
    params(("id" = String, Path, description = "Rule and device, such as `hot-pump:pump-7`")), request_body = Option<AcknowledgeBody>,
    responses((status = 204, description = "The alarm is cleared: destinations are notified and `after` runs. If the \
         condition persists, the rule raises a new alarm"),
        (status = 404, description = "There is no such open alarm"),
        (status = 409, description = "A cluster upgrade is not finished")))]
pub async fn clear(
    context: HttpRequestContext,
    id: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let input: AcknowledgeBody = if body.bytes.is_empty() {
        AcknowledgeBody::default()
    } else {
        body.object(&[JSON])?
    };
    let (rule, device) = parse_id(&context, &id)?;
    if context.app.backend.level() < Level::ALARM_EDITS {
        let detail = "clearing an alarm needs every node to be upgraded; finish the upgrade with `holdfast cluster \
                      upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let (by, note) = (caller_name(&context), input.note);
    let request = RuleRequest::Clear { rule, by, note };
    context
        .call(&device, Command::Rules(request), AccessKind::Write)
        .await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Returns the caller's display name.
fn caller_name(context: &HttpRequestContext) -> String {
    let by = context.actor();
    if by.name.is_empty() {
        by.who
    } else {
        by.name
    }
}
