//! Converts the status of an edge to its API form. Text from an edge is not trusted, and may reach a terminal.

use actors::device::{DeviceState, TwinSection};
use actors::edge::{EdgeQueue, TwinConflict};
use actors::id::DeviceId;
use node_api::edges::{EdgeBacklogView, EdgeConflictView, EdgeModuleStatus, EdgeModuleView, EdgeParkedView, EdgeView};
use node_base::rfc3339;
use node_edge::protocol::{EdgeError, EdgeReport, ParkedDevice};
use node_edge::{module_health, EdgeStatus, UplinkStatus};

pub fn of_edge(status: EdgeStatus) -> EdgeView {
    let identity = status.state.edge_identity();
    let state = match identity.filter(|it| it.revoked_at.is_none()) {
        None => "revoked",
        Some(identity) if identity.public_key.is_empty() => "pending",
        Some(_) if status.link.as_ref().is_some_and(|link| link.is_connected) => "connected",
        Some(_) => "disconnected",
    };
    let last_contact = status
        .link
        .map(|link| link.last_contact)
        .max(identity.and_then(|it| it.last_contact));
    let has_agent = state == "connected" && status.report.as_ref().is_some_and(|report| report.has_agent);
    let mut view = EdgeView {
        name: status.name.to_string(),
        state: state.to_owned(),
        connected: state == "connected",
        last_contact: last_contact.map(rfc3339::text),
        allow_direct: Some(status.options.allow_direct),
        settings: super::remote::settings_view(status.settings.as_ref(), status.report.as_ref()),
        modules: modules(&status.state, has_agent),
        ..status.report.map(of_report).unwrap_or_default()
    };
    view.problems.extend(status.copy_problem.map(str::to_owned));
    view
}

pub fn of_uplink(mut status: UplinkStatus) -> EdgeView {
    let state = match &status.error {
        Some(EdgeError::Denied(_) | EdgeError::NotFound(_)) => "denied",
        _ if status.is_connected => "connected",
        _ => "disconnected",
    };
    status
        .report
        .problems
        .extend(status.error.map(|error| format!("the uplink failed: {error}")));
    EdgeView {
        name: status.name.to_string(),
        state: state.to_owned(),
        connected: status.is_connected,
        settings: super::remote::local_settings_view(&status.report),
        last_contact: status.last_contact.map(rfc3339::text),
        modules: modules(&status.state, status.report.has_agent),
        ..of_report(status.report)
    }
}

pub fn of_conflict((device, conflict): (&DeviceId, &TwinConflict)) -> EdgeConflictView {
    let reason = if conflict.section == TwinSection::Reported {
        "the backlog replaced a value that may be newer; have the device report it again"
    } else if conflict.has_rule {
        "changed or managed upstream"
    } else {
        "no edge rule has this action"
    };
    EdgeConflictView {
        device: device.to_string(),
        path: format!("{}.{}", conflict.section.name(), conflict.path.join(".")),
        at: rfc3339::text(conflict.at),
        edge_value: serde_json::from_str(&conflict.edge_value).unwrap_or_default(),
        upstream_value: serde_json::from_str(&conflict.upstream_value).unwrap_or_default(),
        reason: reason.to_owned(),
    }
}

fn of_report(report: EdgeReport) -> EdgeView {
    let queues = EdgeQueue::ALL.into_iter().zip(report.queues);
    // As on the edge, parked records count towards the limit beyond a quarter of it.
    let parked_bytes = report.parked.bytes.saturating_sub(report.buffer_bytes / 4);
    EdgeView {
        backlog: Some(EdgeBacklogView {
            messages: report.backlog().records,
            bytes: report.backlog().bytes.saturating_add(parked_bytes),
            limit_bytes: report.buffer_bytes,
            configured_limit_bytes: report.configured_buffer_bytes.max(report.buffer_bytes),
            oldest_unsent_at: report
                .oldest_unsent_at
                .map(|at| rfc3339::text(at.min(node_base::clock::now()))),
            by_priority: queues
                .map(|(queue, total)| (queue.name().to_owned(), total.records))
                .collect(),
        }),
        version: Some(printable(report.version)),
        devices: report.devices,
        synchronized: report.is_synchronized,
        uploaded: report.uploaded,
        dropped: report.dropped,
        damaged: report.damaged,
        lost_in_restore: report.lost_in_restore,
        rejected: report.rejected,
        parked: report.parked.records,
        parked_devices: report.parked_devices.into_iter().map(of_parked).collect(),
        discarded: report.discarded,
        erased: report.erased,
        problems: report.problems.into_iter().map(printable).collect(),
        rules: report.rules.into_iter().map(super::rule_health::of_rule).collect(),
        ..EdgeView::default()
    }
}

fn of_parked(parked: ParkedDevice) -> EdgeParkedView {
    EdgeParkedView {
        device: parked.device.to_string(),
        records: parked.records,
        reason: parked.reason.text().to_owned(),
    }
}

fn modules(edge: &DeviceState, has_agent: bool) -> Vec<EdgeModuleView> {
    let views = module_health(edge, has_agent)
        .into_iter()
        .map(|(name, health)| EdgeModuleView {
            name,
            healthy: health.is_healthy(),
            status: EdgeModuleStatus {
                state: printable(health.state),
                sha256: health.sha256.map(printable),
                restarts: health.restarts,
                attempt: None,
                error: health.error.map(printable),
            },
        });
    views.collect()
}

pub(super) fn printable(text: String) -> String {
    text.replace(char::is_control, " ")
}
