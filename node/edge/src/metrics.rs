//! The metrics of an edge. The edge and all upstream nodes export the same series.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use actors::device::DeviceState;
use cluster::edge_links::EdgeFigures;

use crate::protocol::EdgeReport;

/// The totals in the last report of each edge. They start again with a new disk, but a counter cannot decrease.
static EXPORTED_TOTALS: Mutex<BTreeMap<(String, String), [u64; 4]>> = Mutex::new(BTreeMap::new());

pub(crate) fn figures(report: &EdgeReport, oldest_unsent_ms: u64, edge: &DeviceState) -> EdgeFigures {
    let modules = crate::module_health(edge, report.has_agent).into_values();
    EdgeFigures {
        backlog: report.backlog(),
        buffer_bytes: report.buffer_bytes,
        oldest_unsent_ms,
        dropped: report.dropped,
        damaged: report.damaged,
        lost_in_restore: report.lost_in_restore,
        parked: report.parked.records,
        rejected: report.rejected,
        unhealthy_modules: modules.filter(|module| !module.is_healthy()).count() as u64,
        problems: report.problems.len() as u64,
    }
}

pub(crate) fn count_copy_polls((tenant, edge): (&str, &str), count: u64) {
    let labels = [("tenant", tenant.to_owned()), ("edge", edge.to_owned())];
    metrics::counter!("holdfast_edge_copy_polls_total", &labels).increment(count);
}

/// `None` exports NaN, which no alert matches: for an edge that is not enrolled, or for figures that are unknown.
pub(crate) fn export((tenant, edge): (&str, &str), is_connected: Option<bool>, figures: Option<EdgeFigures>) {
    let labels = [("tenant", tenant.to_owned()), ("edge", edge.to_owned())];
    for (name, value) in [
        ("holdfast_edge_connected", is_connected.map(u64::from)),
        ("holdfast_edge_backlog_messages", figures.map(|it| it.backlog.records)),
        ("holdfast_edge_backlog_bytes", figures.map(|it| it.backlog.bytes)),
        ("holdfast_edge_buffer_limit_bytes", figures.map(|it| it.buffer_bytes)),
        (
            "holdfast_edge_oldest_unsent_seconds",
            figures.map(|it| it.oldest_unsent_ms / 1000),
        ),
        (
            "holdfast_edge_modules_unhealthy",
            figures.map(|it| it.unhealthy_modules),
        ),
        ("holdfast_edge_parked_records", figures.map(|it| it.parked)),
        ("holdfast_edge_problems", figures.map(|it| it.problems)),
    ] {
        metrics::gauge!(name, &labels).set(value.map_or(f64::NAN, |value| value as f64));
    }
    let Some(figures) = figures else { return };
    let totals = [
        ("holdfast_edge_dropped_messages_total", figures.dropped),
        ("holdfast_edge_damaged_messages_total", figures.damaged),
        ("holdfast_edge_restore_lost_records_total", figures.lost_in_restore),
        ("holdfast_edge_rejected_messages_total", figures.rejected),
    ];
    let mut exported = EXPORTED_TOTALS.lock().unwrap_or_else(PoisonError::into_inner);
    let previous = exported.entry((tenant.to_owned(), edge.to_owned())).or_default();
    for ((name, total), previous) in totals.into_iter().zip(previous) {
        metrics::counter!(name, &labels).increment(total.saturating_sub(std::mem::replace(previous, total)));
    }
}
