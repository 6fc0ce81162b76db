//! The consequences of the commands that cannot be undone. A command that changes nothing, or is refused, has none.

use actors::level::Level;
use node_api::stamps::{CheckFindingView, ConflictView, ReplicationView, StampLinkView};

use super::report::seconds;
use crate::confirmation::Confirmation;
use crate::device::ClusterTarget;
use crate::failure::CliError;
use crate::tenant::cluster_client;

/// An earlier version reports no settings, so it may delete data.
pub fn is_irreversible(finding: &CheckFindingView) -> bool {
    matches!(
        (finding.area.as_str(), finding.severity.as_str()),
        ("shards", _) | (_, "data_loss") | ("feature_level", "unknown")
    )
}

pub fn switchover(findings: &[CheckFindingView], force: bool) -> Vec<String> {
    let is_refused = !force && findings.iter().any(|it| it.severity == "data_loss");
    let accepted = findings.iter().filter(|it| !is_refused && is_irreversible(it));
    accepted.map(|it| it.detail.clone()).collect()
}

pub fn failover(it: &ReplicationView) -> Option<String> {
    let (tenant, peer) = (&it.tenant, it.peer.as_ref()?);
    matches!(it.state.as_str(), "standby" | "copying" | "fenced").then(|| {
        format!(
            "tenant {tenant} is taken over without stamp {peer}, so writes of the last {} may be missing until it returns",
            seconds(it.lag_ms.unwrap_or_default())
        )
    })
}

pub fn stop(it: &ReplicationView, force: bool) -> Option<String> {
    let (tenant, peer) = (&it.tenant, it.peer.as_deref().unwrap_or_default());
    let is_restored = !it.accepts_writes && it.problem.as_ref().is_some_and(|it| it.starts_with("it was restored"));
    let state = if is_restored { "unreplicated" } else { &it.state };
    Some(match (state, force) {
        ("active", false) => format!("stamp {peer} deletes its copy of tenant {tenant}, which then has no standby"),
        ("active", true) => format!(
            "tenant {tenant} loses its standby and any writes that only stamp {peer} has; if that stamp has taken over, \
             both accept writes"
        ),
        ("moved", _) | ("standby" | "copying" | "fenced", true) => {
            format!("this stamp deletes its copy of tenant {tenant}, including any writes that stamp {peer} lacks")
        }
        ("unreplicated", true) => {
            format!("if another stamp serves tenant {tenant}, this stamp deletes its own copy with all its writes")
        }
        _ => return None,
    })
}

pub fn resume(it: &ReplicationView) -> Option<String> {
    let witness = if it.witness.is_some() {
        "; the witness is removed"
    } else {
        ""
    };
    (!it.accepts_writes && matches!(it.state.as_str(), "active" | "unreplicated")).then(|| {
        format!(
            "if another stamp has taken over tenant {}, both accept writes{witness}",
            it.tenant
        )
    })
}

pub fn clear_conflicts(items: &[ConflictView]) -> Vec<String> {
    let mut consequences = vec![format!("{} conflicts are deleted with their values", items.len())];
    if items
        .iter()
        .any(|it| it.device.is_none() && it.object.starts_with("shard "))
    {
        consequences.push("a stamp that is still fenced deletes the writes that could not be recovered".to_owned());
    }
    consequences
}

/// Before `cluster upgrade --finish`. A token that cannot read the links gets no warning.
pub async fn confirm_feature_level(target: &ClusterTarget, confirmation: Confirmation) -> Result<(), CliError> {
    let stamps = cluster_client(target)?.stamps().await;
    let links = stamps.map(|it| it.body.links).unwrap_or_default();
    confirmation.confirm(links.iter().filter_map(outdated_stamp))
}

fn outdated_stamp(link: &StampLinkView) -> Option<String> {
    let level = link.supported_level.filter(|level| *level < Level::MAX_SUPPORTED.0)?;
    Some(format!(
        "stamp {} shares tenants with this one and supports only feature level {level}, so it may be unable to follow \
         them; upgrade it first",
        link.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_acts_has_consequences() {
        // --stop, --stop --force, failover, resume
        for (state, accepts_writes, expected) in [
            ("active", true, [true, true, false, false]),
            ("active", false, [true, true, false, true]),
            ("standby", false, [false, true, true, false]),
            ("fenced", false, [false, true, true, false]),
            ("moved", false, [true, true, false, false]),
            ("unreplicated", true, [false, true, false, false]),
            ("promoting", false, [false; 4]),
            ("removing", false, [false; 4]),
        ] {
            let it = ReplicationView {
                state: state.to_owned(),
                peer: Some("us".to_owned()),
                accepts_writes,
                ..ReplicationView::default()
            };
            let found = [stop(&it, false), stop(&it, true), failover(&it), resume(&it)];
            assert_eq!(found.map(|text| text.is_some()), expected, "{state}");
        }
    }
}
