//! Endpoints that replace a shell on site: the logs and the settings of an edge.

use std::collections::BTreeMap;

use actix_web::{web, HttpResponse};
use actors::level::Level;
use node_api::edge_settings::{
    EdgeLogView, EdgeSettingView, EdgeSettingsBody, EdgeSettingsView, ModuleLogBody, LOG_LINES_DEFAULT, LOG_LINES_MAX,
    TRIAL_SECS_DEFAULT,
};
use node_config::edge_settings::{check_key, EdgeSetting, KEYS};
use node_edge::protocol::{EdgeError, EdgeReport};
use node_edge::remote::{LogQuery, LogSource, RequestedSettings};
use node_edge::SettingsChange;
use serde::Deserialize;
use serde_json::Value;
use utoipa::IntoParams;

use super::view::printable;
use super::{hub, EdgeServices};
use crate::body::{HttpRequestBody, JSON, MERGE_PATCH};
use crate::context::{params, HttpRequestContext};
use crate::problem::{HttpProblem, ProblemKind};

const TRIAL_SECS: std::ops::RangeInclusive<u64> = 5..=3_600;
const MODULE_CHARS_MAX: usize = 32;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct EdgeLogParams {
    /// Read the output of this module instead of the node's log.
    module: Option<String>,
    /// Read the log of the module agent.
    #[serde(default)]
    agent: bool,
    /// Read what the node wrote before its last start, or the module before its last failure.
    #[serde(default)]
    previous: bool,
    /// 1 to 1000. Default 100.
    lines: Option<usize>,
}

impl EdgeLogParams {
    fn into_query(self) -> Result<LogQuery, String> {
        let lines = self.lines.unwrap_or(LOG_LINES_DEFAULT);
        if !(1..=LOG_LINES_MAX).contains(&lines) {
            return Err(format!("lines must be 1 to {LOG_LINES_MAX}"));
        }
        let is_name = |name: &str| {
            (1..=MODULE_CHARS_MAX).contains(&name.len())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        };
        let source = match self.module {
            None if self.agent && !self.previous => LogSource::Agent,
            _ if self.agent => return Err("agent cannot be combined with module or previous".to_owned()),
            None => LogSource::Node,
            Some(name) if is_name(&name) => LogSource::Module(name),
            Some(_) => {
                return Err(format!(
                    "module must have 1 to {MODULE_CHARS_MAX} letters, digits, - and _"
                ))
            }
        };
        Ok(LogQuery {
            source,
            is_previous: self.previous,
            lines,
        })
    }
}

#[utoipa::path(get, path = "/api/v1/edges/{name}/logs", tag = "edges", operation_id = "getEdgeLogs",
    params(("name" = String, Path, description = "Edge"), EdgeLogParams),
    responses((status = 200, description = "The last lines, up to 48 KiB", body = EdgeLogView),
              (status = 404, description = "The tenant has no such edge"),
              (status = 409, description = "The edge is disconnected or too old, or has no such log")))]
pub async fn logs(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (EdgeServices { hub, uplink, .. }, edge) = (&context.data_services()?.edges, context.device(&name)?);
    let query = params::<EdgeLogParams>(&context.request)?.into_query();
    let query = query.map_err(|detail| HttpProblem::new(ProblemKind::BadParameter, detail))?;
    context.audit_read(&match &query.source {
        LogSource::Node => format!("log of edge {name}"),
        LogSource::Agent => format!("log of the agent of edge {name}"),
        LogSource::Module(module) => format!("log of module {module} of edge {name}"),
    });
    let text = match uplink {
        Some(uplink) if *uplink.name() == edge.device => uplink.read_log(query).await,
        Some(_) => Err(EdgeError::NotFound(format!("this edge is not called {name}"))),
        None => hub.read_log(&edge, query).await,
    };
    let text = text.map_err(|error| {
        let mut problem = HttpProblem::from(error);
        problem.detail = printable(std::mem::take(&mut problem.detail));
        problem
    })?;
    Ok(HttpResponse::Ok().json(EdgeLogView {
        lines: text.lines().map(str::to_owned).collect(),
    }))
}

#[utoipa::path(post, path = "/api/v1/node/modules/logs", tag = "edges", operation_id = "sendModuleLog",
    request_body = ModuleLogBody,
    responses((status = 204, description = "The agent's answer to one of `log_requests` was passed on"),
              (status = 409, description = "This node is not an edge")))]
pub async fn module_log(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let uplink = context.data_services()?.edges.uplink.as_ref();
    let uplink = uplink.ok_or_else(|| HttpProblem::new(ProblemKind::ClusterConflict, "this node is not an edge"))?;
    let body: ModuleLogBody = body.object(&[JSON])?;
    uplink.answer_agent_query(body.id, body.error.map_or(Ok(body.text), Err));
    Ok(HttpResponse::NoContent().finish())
}

#[utoipa::path(patch, path = "/api/v1/edges/{name}/settings", tag = "edges", operation_id = "changeEdgeSettings",
    params(("name" = String, Path, description = "Edge")), request_body = EdgeSettingsBody,
    responses((status = 200, description = "The change is stored, and applies once the edge is connected", body = EdgeSettingsView),
              (status = 400, description = "A value is invalid, or its key can be changed only on site"),
              (status = 404, description = "The tenant has no such edge")))]
pub async fn change_settings(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (hub, edge) = (hub(&context)?, context.device(&name)?);
    let change = validate(body.object(&[JSON, MERGE_PATCH])?);
    let change = change.map_err(|detail| HttpProblem::new(ProblemKind::InvalidBody, detail))?;
    crate::standby_level::require(&context, "a setting of an edge", Level::UNATTENDED_EDGES).await?;
    hub.configure(context.actor(), &edge, change).await?;
    let status = hub.statuses(vec![edge]).await?.pop();
    let view = status.and_then(|it| settings_view(it.settings.as_ref(), it.report.as_ref()));
    Ok(HttpResponse::Ok().json(view.unwrap_or_default()))
}

/// `None` if nothing is known about the edge's settings.
pub fn settings_view(requested: Option<&RequestedSettings>, report: Option<&EdgeReport>) -> Option<EdgeSettingsView> {
    if requested.is_none() && report.is_none() {
        return None;
    }
    let applied = report.and_then(|report| report.settings.as_ref());
    let (state, reason) = match applied {
        None if report.is_some() => ("unsupported", Some("the edge must be upgraded".to_owned())),
        Some(it) if it.revision == requested.map_or(0, |it| it.revision) => {
            let reason = it.revert_reason.clone().map(printable);
            (if reason.is_some() { "reverted" } else { "applied" }, reason)
        }
        _ => ("pending", None),
    };
    let item = |key: &str| {
        let overridden = applied.and_then(|it| it.upstream.get(key));
        let value = overridden.or_else(|| applied?.site.get(key));
        EdgeSettingView {
            key: key.to_owned(),
            value: value.cloned().map(printable),
            source: value.map(|_| if overridden.is_some() { "upstream" } else { "site" }.to_owned()),
            requested: requested.and_then(|it| it.values.get(key)).cloned(),
        }
    };
    Some(EdgeSettingsView {
        state: state.to_owned(),
        on_trial: state == "applied" && applied.is_some_and(|it| it.is_on_trial),
        reason,
        items: KEYS.into_iter().map(item).collect(),
    })
}

/// The edge knows only the request that it has received last.
pub fn local_settings_view(report: &EdgeReport) -> Option<EdgeSettingsView> {
    let requested = RequestedSettings {
        revision: report.settings.as_ref()?.revision,
        ..RequestedSettings::default()
    };
    settings_view(Some(&requested), Some(report))
}

fn validate(body: EdgeSettingsBody) -> Result<SettingsChange, String> {
    let trial_secs = body.trial_secs.unwrap_or(TRIAL_SECS_DEFAULT);
    if !TRIAL_SECS.contains(&trial_secs) {
        return Err("the trial must last 5 s to 1 h".to_owned());
    }
    let mut values = BTreeMap::new();
    for (key, value) in body.values {
        let key = check_key(&key)?;
        let text = match value {
            Value::Null => None,
            Value::String(text) => Some(text.trim().to_owned()),
            Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
            _ => return Err(format!("{key}: the value must be a string, or null")),
        };
        let setting = text.as_deref().map(|text| EdgeSetting::parse(key, text)).transpose()?;
        if !body.force && setting.is_some_and(|it| it.may_discard_everything()) {
            return Err(format!(
                "{key}: the condition is true for a message without a stream, properties and fields, so ordinary \
                 telemetry could be lost; if this is intended, add --force (\"force\": true)"
            ));
        }
        values.insert(key.to_owned(), text);
    }
    if values.is_empty() {
        return Err(format!("values must have at least one of {}", KEYS.join(", ")));
    }
    Ok(SettingsChange {
        values,
        trial_secs: if body.force { 0 } else { trial_secs },
    })
}
