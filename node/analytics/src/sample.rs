//! Scans the stored telemetry of selected devices, for model reports, model drafts and decoder tests.

use actors::expr::Expr;
use actors::id::DeviceKey;
use cluster::api::{DeviceQuery, TelemetryQuery, TelemetryRow};
use node_api::models::SampleCoverage;
use node_backend::{TenantCallError, TenantClient};
use node_base::rfc3339;

use crate::{TimeRange, RESPONSE_MARGIN};

const MESSAGES_MAX: u64 = 1_000_000;
const PAGE_ROWS: u32 = 500;

/// The messages that the devices matching `filter` stored in `range`.
pub struct TelemetrySample {
    pub filter: Option<Expr>,
    pub range: TimeRange,
}

/// Passes each message of the sample to `visit`, device by device.
pub(crate) async fn scan(
    client: TenantClient<'_>,
    TelemetrySample { filter, range }: TelemetrySample,
    mut visit: impl FnMut(&str, &TelemetryRow),
) -> Result<SampleCoverage, TenantCallError> {
    let mut coverage = SampleCoverage {
        from: rfc3339::text(range.from),
        to: rfc3339::text(range.to),
        devices: 0,
        messages: 0,
        is_complete: true,
    };
    let mut after = None;
    while may_continue(client, &mut coverage) {
        let query = DeviceQuery {
            tenant: client.tenant,
            after,
            limit: PAGE_ROWS,
            filter: filter.clone(),
        };
        let page = client.find_devices(query, false).await?;
        for found in page.devices {
            coverage.devices += u64::from(coverage.is_complete);
            if found.view.last_telemetry_at >= Some(range.from) {
                let key = DeviceKey::new(client.tenant, found.view.id);
                scan_device(client, &key, range, &mut coverage, &mut visit).await?;
            }
        }
        let Some(next) = page.next else { break };
        after = Some(next);
    }
    Ok(coverage)
}

async fn scan_device(
    client: TenantClient<'_>,
    key: &DeviceKey,
    range: TimeRange,
    coverage: &mut SampleCoverage,
    visit: &mut impl FnMut(&str, &TelemetryRow),
) -> Result<(), TenantCallError> {
    let mut next = Some(0);
    while let Some(after_seq) = next.filter(|_| may_continue(client, coverage)) {
        let query = TelemetryQuery {
            after_seq,
            limit: PAGE_ROWS,
            from: Some(range.from),
            to: Some(range.read_to),
        };
        let page = client.telemetry(key, query).await?;
        for row in &page.rows {
            visit(key.device.as_str(), row);
            tokio::task::consume_budget().await;
        }
        coverage.messages += page.rows.len() as u64;
        next = page.next;
    }
    Ok(())
}

fn may_continue(client: TenantClient<'_>, coverage: &mut SampleCoverage) -> bool {
    coverage.is_complete &= coverage.messages < MESSAGES_MAX && client.remaining() > RESPONSE_MARGIN;
    coverage.is_complete
}
