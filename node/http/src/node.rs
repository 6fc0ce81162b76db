//! Endpoints for the responding node: system information, configuration, reload and logs.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use actix_web::{web, HttpResponse};
use actors::wire::duration;
use node_base::diagnostics;
use node_base::observe::level::{LogView, OVERRIDE_DURATION_MAX};
use node_base::observe::recent::RECENT_BYTES_MAX;
use node_config::control::Control;
use node_config::{settings, ConfigChange, ConfigError};
use serde::{Deserialize, Serialize};
use serde_json::{json, Value};
use utoipa::{IntoParams, ToSchema};

use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::problem::{HttpProblem, ProblemKind};
use super::respond::{bad_param, number};

/// # Errors
/// Returns 503 while the node is starting.
pub(super) fn control(context: &HttpRequestContext) -> Result<Arc<Control>, HttpProblem> {
    let control = context.app.control.get().cloned();
    control.ok_or_else(|| HttpProblem::new(ProblemKind::NotReady, "the node is still starting; retry shortly"))
}

#[utoipa::path(get, path = "/api/v1/node", tag = "node", operation_id = "getNode",
    responses((status = 200, description = "Version, process, machine, disk and storage information of the responding node", body = Object)))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let control = control(&context)?;
    let mut facts = blocking(move || crate::node_diagnostics::gather(&control)).await?;
    facts["draining"] = context.app.backend.draining().into();
    facts["ready"] = context.app.backend.unready_reasons().is_empty().into();
    Ok(HttpResponse::Ok().json(facts))
}

/// Every key with its effective value. Secrets are shown as `"[secret]"`.
#[derive(Debug, Serialize, ToSchema)]
pub struct ConfigView {
    pub file: String,
    /// `key`, `value` as TOML, `source`, `line`, `variable`, `reloadable`. A renamed key is also listed under its
    /// former name, with `alias_of`.
    #[schema(value_type = Vec<Object>)]
    pub settings: Vec<Value>,
}

#[utoipa::path(get, path = "/api/v1/node/config", tag = "node", operation_id = "getNodeConfig",
    responses((status = 200, description = "The effective configuration, without secrets", body = ConfigView)))]
pub async fn config(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let control = control(&context)?;
    Ok(HttpResponse::Ok().json(ConfigView {
        file: control.start().file.display().to_string(),
        settings: settings::to_json(&control.settings()),
    }))
}

/// The result of a configuration reload.
#[derive(Debug, Serialize, ToSchema)]
pub struct ReloadView {
    /// Changes that are now in effect.
    pub changed: Vec<ChangeView>,
    /// Changes that take effect only after a restart.
    pub needs_restart: Vec<ChangeView>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ChangeView {
    pub key: String,
    pub from: String,
    pub to: String,
}

impl From<ConfigChange> for ChangeView {
    fn from(ConfigChange { key, from, to, .. }: ConfigChange) -> Self {
        Self { key, from, to }
    }
}

#[utoipa::path(post, path = "/api/v1/node/reload", tag = "node", operation_id = "reloadNode",
    responses((status = 200, description = "The configuration file was reloaded, as with SIGHUP", body = ReloadView),
        (status = 422, description = "The file was rejected and nothing changed; `problems` lists the file, line and key of each error")))]
pub async fn reload(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let control = control(&context)?;
    let reloaded = blocking(move || control.reload()).await?;
    let reloaded = reloaded.map_err(|error| {
        let problems: Vec<Value> = match &error {
            ConfigError::Invalid { problems, .. } => problems.iter().map(settings::problem_json).collect(),
            unreadable @ ConfigError::Unreadable { .. } => vec![json!({ "reason": unreadable.to_string() })],
        };
        let detail = format!("{error}; nothing was changed; fix the file and reload again");
        HttpProblem::new(ProblemKind::ConfigRefused, detail).with("problems", problems)
    })?;
    let keys: Vec<&str> = reloaded.changed.iter().map(|change| change.key.as_str()).collect();
    context.audit_change("configuration".into(), &Value::Null, &json!({ "changed": keys }));
    Ok(HttpResponse::Ok().json(ReloadView {
        changed: reloaded.changed.into_iter().map(ChangeView::from).collect(),
        needs_restart: reloaded.restart.into_iter().map(ChangeView::from).collect(),
    }))
}

/// The active log filter.
#[derive(Debug, Serialize, ToSchema)]
pub struct LogFilterView {
    pub filter: String,
    /// The configured filter (`log.filter`).
    pub configured: String,
    /// When the configured filter is restored. Null if it is active or the override does not expire.
    pub until: Option<String>,
}

impl From<LogView> for LogFilterView {
    fn from(view: LogView) -> Self {
        Self {
            filter: view.filter,
            configured: view.configured,
            until: view
                .until
                .and_then(|until: SystemTime| diagnostics::format_rfc3339(until)),
        }
    }
}

#[utoipa::path(get, path = "/api/v1/node/log", tag = "node", operation_id = "getLogFilter",
    responses((status = 200, description = "The active log filter", body = LogFilterView)))]
pub async fn log(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(LogFilterView::from(control(&context)?.log.view())))
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogFilterBody {
    /// A filter such as `info,cluster=debug`; 1 to 1024 bytes.
    filter: String,
    /// Duration of the override, such as `10m`, from 1 s to 1 d; the configured filter is then restored. Default: until
    /// DELETE or a restart.
    #[serde(rename = "for")]
    lasts: Option<String>,
}

#[utoipa::path(put, path = "/api/v1/node/log", tag = "node", operation_id = "putLogFilter",
    request_body(content = LogFilterBody),
    responses((status = 200, description = "The filter is now active", body = LogFilterView)))]
pub async fn put_log(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let control = control(&context)?;
    let body: LogFilterBody = body.object(&[JSON])?;
    let lasts = body.lasts.as_deref().map(lasts).transpose()?;
    let previous = control.log.view().filter;
    let view = control.log.set(&body.filter, lasts).map_err(|error| {
        HttpProblem::new(
            ProblemKind::BadFilter,
            format!("{error}; use a filter such as \"info,cluster=debug\""),
        )
    })?;
    context.audit_change("log filter".into(), &json!(previous), &json!(view.filter));
    Ok(HttpResponse::Ok().json(LogFilterView::from(view)))
}

fn lasts(text: &str) -> Result<Duration, HttpProblem> {
    let parsed =
        duration::parse(text).map_err(|error| HttpProblem::new(ProblemKind::InvalidBody, format!("for: {error}")))?;
    if (Duration::from_secs(1)..=OVERRIDE_DURATION_MAX).contains(&parsed) {
        return Ok(parsed);
    }
    Err(HttpProblem::new(
        ProblemKind::InvalidBody,
        format!("for: {text} is out of range, 1s..=1d is allowed"),
    ))
}

#[utoipa::path(delete, path = "/api/v1/node/log", tag = "node", operation_id = "resetLogFilter",
    responses((status = 200, description = "The configured filter is active", body = LogFilterView)))]
pub async fn reset_log(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let control = control(&context)?;
    let (previous, view) = (control.log.view().filter, control.log.reset());
    context.audit_change("log filter".into(), &json!(previous), &json!(view.filter));
    Ok(HttpResponse::Ok().json(LogFilterView::from(view)))
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct LinesParams {
    /// Maximum number of bytes, 1..=1048576; default 1048576.
    bytes: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

#[utoipa::path(get, path = "/api/v1/node/log/lines", tag = "node", operation_id = "getLogLines", params(LinesParams),
    responses((status = 200, description = "The most recent complete log lines since the node started, oldest first",
        content_type = "text/plain", body = String)))]
pub async fn lines(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let control = control(&context)?;
    let params: LinesParams = params(&context.request)?;
    let bytes = number("bytes", params.bytes.as_deref())?.unwrap_or(RECENT_BYTES_MAX as u64);
    if !(1..=RECENT_BYTES_MAX as u64).contains(&bytes) {
        return Err(bad_param("bytes", &bytes.to_string(), "a number in 1..=1048576"));
    }
    let text = control.log.recent(usize::try_from(bytes).unwrap_or(RECENT_BYTES_MAX));
    Ok(HttpResponse::Ok().content_type("text/plain; charset=utf-8").body(text))
}

/// Runs blocking disk I/O on the blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, HttpProblem> {
    web::block(work)
        .await
        .map_err(|_| HttpProblem::new(ProblemKind::Internal, "a blocking task on this node failed; retry"))
}
