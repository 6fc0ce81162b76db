//! Scans the stored telemetry of selected devices, for model reports, model drafts and decoder tests.

use std::time::Duration;

use actors::expr::{Expr, ExprDialect};
use actors::id::DeviceKey;
use cluster::api::{DeviceQuery, TelemetryQuery, TelemetryRow};
use node_api::models::{SampleCoverage, SampleParams};
use node_base::clock::now;
use node_base::rfc3339;

use crate::context::{params, HttpRequestContext};
use crate::problem::{AccessKind, HttpProblem};
use crate::query::bad_filter;
use crate::time_range::TimeRange;

const MESSAGES_MAX: u64 = 1_000_000;
const PAGE_ROWS: u32 = 500;
/// Time reserved before the request deadline for building the response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

/// Passes each message that the request's [`SampleParams`] and `filter` select to `visit`, device by device.
pub async fn scan(
    context: &HttpRequestContext,
    filter: Option<Expr>,
    mut visit: impl FnMut(&str, &TelemetryRow),
) -> Result<SampleCoverage, HttpProblem> {
    let sample: SampleParams = params(&context.request)?;
    let range = TimeRange::parse(sample.from.as_deref(), sample.to.as_deref(), now())?;
    let condition = sample
        .condition
        .map(|text| Expr::parse(&text, ExprDialect::Device))
        .transpose()
        .map_err(bad_filter)?;
    let filter = filter.into_iter().chain(condition).reduce(Expr::and);
    crate::devices::check_level(context, filter.as_ref().map(Expr::level))?;
    context.reserve_page().await?;
    let mut coverage = SampleCoverage {
        from: rfc3339::text(range.from),
        to: rfc3339::text(range.to),
        devices: 0,
        messages: 0,
        is_complete: true,
    };
    let mut after = None;
    while may_continue(context, &mut coverage) {
        let query = DeviceQuery {
            tenant: context.tenant,
            after,
            limit: PAGE_ROWS,
            filter: filter.clone(),
        };
        let page = context
            .finish(
                context.app.backend.find_devices(query, false, context.remaining()),
                AccessKind::Read,
            )
            .await?;
        for found in page.devices {
            coverage.devices += u64::from(coverage.is_complete);
            if found.view.last_telemetry_at >= Some(range.from) {
                scan_device(
                    context,
                    &DeviceKey::new(context.tenant, found.view.id),
                    range,
                    &mut coverage,
                    &mut visit,
                )
                .await?;
            }
        }
        let Some(next) = page.next else { break };
        after = Some(next);
    }
    Ok(coverage)
}

async fn scan_device(
    context: &HttpRequestContext,
    key: &DeviceKey,
    range: TimeRange,
    coverage: &mut SampleCoverage,
    visit: &mut impl FnMut(&str, &TelemetryRow),
) -> Result<(), HttpProblem> {
    let mut next = Some(0);
    while let Some(after_seq) = next.filter(|_| may_continue(context, coverage)) {
        let query = TelemetryQuery {
            after_seq,
            limit: PAGE_ROWS,
            from: Some(range.from),
            to: Some(range.read_to),
        };
        let page = context
            .finish(
                context.app.backend.telemetry(key, query, context.remaining()),
                AccessKind::Read,
            )
            .await?;
        for row in &page.rows {
            visit(key.device.as_str(), row);
            tokio::task::consume_budget().await;
        }
        coverage.messages += page.rows.len() as u64;
        next = page.next;
    }
    Ok(())
}

fn may_continue(context: &HttpRequestContext, coverage: &mut SampleCoverage) -> bool {
    coverage.is_complete &= coverage.messages < MESSAGES_MAX && context.remaining() > RESPONSE_MARGIN;
    coverage.is_complete
}
