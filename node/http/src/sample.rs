//! Parses the parameters that select stored telemetry for model reports, model drafts and decoder tests.

use actors::expr::{Expr, ExprDialect};
use node_analytics::sample::TelemetrySample;
use node_api::models::SampleParams;
use node_base::clock::now;

use crate::context::{params, HttpRequestContext};
use crate::problem::HttpProblem;
use crate::query::bad_filter;
use crate::time_range::parse_range;

/// Selects the messages that match the request's [`SampleParams`] and `filter`, and reserves memory to read them.
pub async fn admit(context: &HttpRequestContext, filter: Option<Expr>) -> Result<TelemetrySample, HttpProblem> {
    let sample: SampleParams = params(&context.request)?;
    let range = parse_range(sample.from.as_deref(), sample.to.as_deref(), now())?;
    let condition = sample
        .condition
        .map(|text| Expr::parse(&text, ExprDialect::Device))
        .transpose()
        .map_err(bad_filter)?;
    let filter = filter.into_iter().chain(condition).reduce(Expr::and);
    crate::devices::check_level(context, filter.as_ref().map(Expr::level))?;
    context.reserve_page().await?;
    Ok(TelemetrySample { filter, range })
}
