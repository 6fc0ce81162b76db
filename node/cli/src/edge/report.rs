//! The text output of `holdfast edge`.

use node_api::edges::{EdgeConflictList, EdgeList, EdgeRevocationView, EdgeTokenView, EdgeView};

use crate::output;

pub fn token(created: &EdgeTokenView) {
    output::line(&created.token);
    output::warn(&format!(
        "the token of edge {} is secret, and valid once until {}; on site, run `holdfast edge init --upstream URL --token-file FILE --dir DIR`",
        created.name, created.expires_at
    ));
    if created.has_site_certificate {
        output::warn(&format!(
            "the devices of this edge trust a CA on its current machine, and will reject the certificate of new hardware; copy node-1.pem and node-1.key to it after enrolling, or first make the devices trust the CA that `holdfast edge trust {} --pem` prints",
            created.name
        ));
    }
}

pub fn list(edges: &EdgeList) {
    if edges.items.is_empty() {
        return output::advice("no edges; create one with `holdfast edge create NAME`");
    }
    let rows = edges.items.iter().map(|edge| {
        let (backlog, healthy) = (
            edge.backlog.as_ref(),
            edge.modules.iter().filter(|module| module.healthy).count(),
        );
        vec![
            edge.name.clone(),
            edge.state.clone(),
            or_dash(edge.last_contact.as_ref()),
            edge.devices.to_string(),
            or_dash(backlog.map(|it| format!("{}{}", it.messages, staleness(edge)))),
            or_dash(backlog.and_then(|it| it.oldest_unsent_at.as_ref())),
            edge.dropped.to_string(),
            or_dash((!edge.modules.is_empty()).then(|| format!("{healthy}/{} healthy", edge.modules.len()))),
            edge.problems.len().to_string(),
        ]
    });
    output::table(
        &[
            "edge",
            "state",
            "last contact",
            "devices",
            "backlog",
            "oldest unsent",
            "dropped",
            "modules",
            "problems",
        ],
        rows.collect(),
    );
}

pub fn status(edge: &EdgeView) {
    let field = |name: &str, value: String| output::line(&format!("{name:<15}{value}"));
    field("edge", edge.name.clone());
    field("state", edge.state.clone());
    field("last contact", or_dash(edge.last_contact.as_ref()));
    if let Some(backlog) = &edge.backlog {
        let queues = ["state", "high", "normal", "low"]
            .map(|name| format!("{name} {}", backlog.by_priority.get(name).unwrap_or(&0)));
        let percent = 100.0 * backlog.bytes as f64 / backlog.limit_bytes.max(1) as f64;
        field("version", or_dash(edge.version.as_ref()));
        field("devices", edge.devices.to_string());
        field(
            "backlog",
            format!(
                "{} messages{}: {}",
                backlog.messages,
                staleness(edge),
                queues.join(", ")
            ),
        );
        let limit = if backlog.limit_bytes < backlog.configured_limit_bytes {
            let configured = node_config::bytes::show(backlog.configured_limit_bytes);
            format!(
                "{}MiB; the disk is too small for the configured {configured}",
                backlog.limit_bytes >> 20
            )
        } else {
            node_config::bytes::show(backlog.limit_bytes)
        };
        field("buffer", format!("{percent:.1} % of {limit}"));
        field("oldest unsent", or_dash(backlog.oldest_unsent_at.as_ref()));
        field(
            "messages",
            format!(
                "{} uploaded, {} dropped, {} rejected upstream",
                edge.uploaded, edge.dropped, edge.rejected
            ),
        );
    }
    if let Some(settings) = &edge.settings {
        field("settings", super::remote::describe(settings));
    }
    if edge.parked + edge.discarded + edge.erased > 0 {
        field(
            "not stored",
            format!(
                "{} parked, {} discarded, {} erased",
                edge.parked, edge.discarded, edge.erased
            ),
        );
    }
    for parked in &edge.parked_devices {
        field(
            "parked",
            format!("{} of {}, which {}", parked.records, parked.device, parked.reason),
        );
    }
    if edge.damaged > 0 {
        field(
            "damaged",
            format!(
                "{} records were lost to disk damage, or more if the edge had crashed; replace the disk",
                edge.damaged
            ),
        );
    }
    if let count @ 1.. = edge.lost_in_restore {
        field(
            "lost",
            format!("up to {count} records in a restore or failover upstream; the edge no longer had them"),
        );
    }
    if edge.allow_direct == Some(true) {
        field("allow direct", "its devices may also connect upstream".to_owned());
    }
    if let Some(count @ 1..) = edge.conflicts {
        field(
            "conflicts",
            crate::suggested_commands::complete(&format!("{count}; see `holdfast edge conflicts {}`", edge.name)),
        );
    }
    edge.problems
        .iter()
        .for_each(|problem| field("problem", problem.clone()));
    for rule in &edge.rules {
        for it in &rule.unevaluated {
            let (name, example) = (&rule.name, format!("{}: {}", it.device, it.detail));
            field(
                "not evaluated",
                format!("{} readings by the rule {name}; {example}", it.count),
            );
        }
    }
    let rows = edge.modules.iter().map(|module| {
        let (status, digest) = (
            &module.status,
            module.status.sha256.as_ref().map(|digest| format!("{digest:.12}")),
        );
        vec![
            module.name.clone(),
            status.state.clone(),
            or_dash(digest),
            status.restarts.to_string(),
            or_dash(status.error.as_ref()),
        ]
    });
    if !edge.modules.is_empty() {
        output::wrapped_table(&["module", "state", "artifact", "restarts", "error"], rows.collect());
    }
}

pub fn conflicts(list: &EdgeConflictList) {
    if list.items.is_empty() {
        return output::line("no conflicts");
    }
    let rows = list.items.iter().cloned().map(|it| {
        vec![
            it.at,
            it.device,
            it.path,
            it.edge_value.to_string(),
            it.upstream_value.to_string(),
            it.reason,
        ]
    });
    output::wrapped_table(
        &["time", "device", "path", "edge wrote", "upstream had", "reason"],
        rows.collect(),
    );
    if list.total > list.items.len() as u64 {
        output::warn(&format!(
            "these are the newest {} of {} conflicts",
            list.items.len(),
            list.total
        ));
    }
}

pub fn replay(replay: &node_api::edges::EdgeReplayView) {
    output::line(&format!(
        "offered {} parked records; {} are still parked",
        replay.offered, replay.parked
    ));
    if !replay.finished {
        output::advice(&format!(
            "the edge continues; see `holdfast edge status {}`",
            replay.name
        ));
    } else if replay.parked > 0 {
        output::advice(&format!("`holdfast edge status {}` shows the reasons", replay.name));
    }
}

pub fn revocation(revoked: &EdgeRevocationView) {
    output::advice(&match revoked.keys_to_rotate.len() {
        0 => format!("edge {} is revoked; it has no device keys to rotate", revoked.name),
        count => format!(
            "edge {} is revoked; rotate the keys of these {count} devices with `holdfast device keys ID --generate`:",
            revoked.name
        ),
    });
    revoked.keys_to_rotate.iter().for_each(|device| output::line(device));
}

/// For a command that ends the uploads of the edge's current machine.
pub fn warn_of_backlog(edge: Option<&EdgeView>) {
    if let Some(text) = edge.and_then(backlog_warning) {
        output::warning(&text);
    }
}

/// A revoked edge is always disconnected, so only its known records count.
fn backlog_warning(edge: &EdgeView) -> Option<String> {
    let (unsent, parked) = (edge.backlog.as_ref()?.messages, edge.parked);
    let (name, contact) = (&edge.name, or_dash(edge.last_contact.as_ref()));
    let mut findings = Vec::new();
    if unsent > 0 || parked > 0 {
        findings.push(format!(
            "had {unsent} unsent and {parked} parked records at its last contact"
        ));
    }
    if edge.state == "disconnected" {
        findings.push(format!("is disconnected, so its backlog since {contact} is unknown"));
    }
    if findings.is_empty() {
        return None;
    }
    let findings = findings.join(", and ");
    Some(format!(
        "edge {name} {findings}. Such records exist only in its data directory, so keep that until they are uploaded. \
         To upload them, enroll that directory again with a new token"
    ))
}

/// Upstream does not know the backlog of a disconnected edge.
fn staleness(edge: &EdgeView) -> &'static str {
    if edge.connected || edge.allow_direct.is_none() {
        ""
    } else {
        " at last contact"
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use node_api::edges::EdgeBacklogView;

    use super::*;

    #[test]
    fn only_an_edge_that_may_have_records_causes_a_warning() {
        for (state, unsent, parked, expected) in [
            ("connected", Some(0), 0, None),
            ("revoked", Some(0), 0, None),
            ("disconnected", None, 0, None),
            ("connected", Some(7), 0, Some("7 unsent")),
            ("revoked", Some(0), 3, Some("3 parked")),
            ("disconnected", Some(0), 0, Some("is unknown")),
        ] {
            let backlog = unsent.map(|messages| EdgeBacklogView {
                messages,
                bytes: 0,
                limit_bytes: 0,
                configured_limit_bytes: 0,
                oldest_unsent_at: None,
                by_priority: BTreeMap::new(),
            });
            let warning = backlog_warning(&EdgeView {
                state: state.to_owned(),
                backlog,
                parked,
                ..EdgeView::default()
            });
            assert_eq!(warning.is_some(), expected.is_some(), "{state} {unsent:?} {parked}");
            assert!(warning.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
