//! The endpoint that backtests a stored or a submitted rule.

use actix_web::{web, HttpResponse};
use actors::rules::{Rule, RuleTrigger};
use cluster::catalog::DefinitionKind;
use node_api::backtests::{BacktestParams, BacktestView};
use node_base::clock::now;

use super::body::HttpRequestBody;
use super::context::{params, HttpRequestContext};
use super::problem::{HttpProblem, ProblemKind};
use super::time_range::parse_range;

#[utoipa::path(post, path = "/api/v1/rules/{name}/test", tag = "alarms", operation_id = "testRule",
    params(("name" = String, Path, description = "Any name if the body contains the rule; otherwise the name of a stored rule"), BacktestParams),
    request_body = Option<Value>,
    responses((status = 200, description = "The backtest result. No notifications are sent and no actions run", body = BacktestView)))]
pub async fn post(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let name = name.into_inner();
    let rule = load_rule(&context, &name, &body).await?;
    if rule.on != RuleTrigger::Telemetry {
        let detail = "only rules on telemetry can be backtested: other records are not retained long enough";
        return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
    }
    let params: BacktestParams = params(&context.request)?;
    let range = parse_range(params.from.as_deref(), params.to.as_deref(), now())?;
    context.reserve_page().await?;
    super::devices::check_level(&context, rule.device_filter.as_ref().map(actors::expr::Expr::level))?;
    Ok(HttpResponse::Ok().json(node_analytics::backtest::run(context.client(), rule, range).await?))
}

async fn load_rule(context: &HttpRequestContext, name: &str, body: &HttpRequestBody) -> Result<Rule, HttpProblem> {
    let text = if !body.bytes.is_empty() {
        super::rules::submitted_rule(context, name, body).await?.0
    } else {
        let at = (context.tenant, DefinitionKind::Rule, name.to_owned());
        let definitions = context.app.backend.definitions();
        let known = definitions.get(&at).map(|definition| definition.text.clone());
        known.ok_or_else(|| {
            let detail = format!("there is no rule {name:?}; send the rule to test in the request body");
            HttpProblem::new(ProblemKind::RuleNotFound, detail)
        })?
    };
    let rule = super::rules::read(name, &text)?;
    rule.ok_or_else(|| HttpProblem::new(ProblemKind::InvalidBody, "the rule is disabled: mode = \"off\""))
}
