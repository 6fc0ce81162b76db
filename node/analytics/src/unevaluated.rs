//! Counts the readings that a rule could not evaluate, summed over all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::level::Level;
use actors::rules::{SkipCount, SkipReason};
use cluster::requests::unevaluated::CountUnevaluated;
use node_api::unevaluated::UnevaluatedView;
use node_backend::TenantClient;

/// Nodes that do not respond within this time are skipped.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds up counts of the same reason.
pub(crate) fn views(counts: impl IntoIterator<Item = SkipCount>) -> Vec<UnevaluatedView> {
    let mut by_reason: BTreeMap<SkipReason, UnevaluatedView> = BTreeMap::new();
    for counted in counts {
        let view = by_reason.entry(counted.reason).or_insert(UnevaluatedView {
            reason: counted.reason.name().to_owned(),
            count: 0,
            device: counted.device,
            detail: counted.detail,
        });
        view.count += counted.count;
    }
    by_reason.into_values().collect()
}

/// Queries every node, because a node that leads no shard now may have led some earlier. `stored_late` is the number of
/// late readings in the devices' state, which survives restarts.
pub async fn for_rule(client: TenantClient<'_>, rule: &str, stored_late: u64) -> Vec<UnevaluatedView> {
    let backend = client.backend;
    let nodes: Vec<_> = if backend.level() >= Level::UNEVALUATED {
        backend.catalog().nodes.keys().copied().collect()
    } else {
        vec![backend.node()]
    };
    let timeout = NODE_TIMEOUT.min(client.remaining());
    let requests = nodes.into_iter().map(|node| {
        let request = CountUnevaluated {
            tenant: client.tenant,
            rule: rule.to_owned(),
        };
        backend.ask(node, request.into(), timeout)
    });
    let responses = futures::future::join_all(requests).await.into_iter().flatten();
    let responses = responses.filter_map(|response| Vec::<SkipCount>::try_from(response).ok());
    views(with_stored_late(responses.flatten().collect(), stored_late))
}

fn with_stored_late(mut counts: Vec<SkipCount>, stored_late: u64) -> Vec<SkipCount> {
    let late = counts.iter().filter(|counted| counted.reason == SkipReason::Late);
    let count = stored_late.saturating_sub(late.map(|counted| counted.count).sum());
    if count > 0 {
        counts.push(SkipCount {
            reason: SkipReason::Late,
            count,
            device: String::new(),
            detail: SkipReason::Late.description().to_owned(),
        });
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_nodes_are_added_and_late_readings_count_once() {
        let counted = |reason, count| SkipCount {
            reason,
            count,
            device: "pump".to_owned(),
            detail: String::new(),
        };
        let (late, wrong) = (SkipReason::Late, SkipReason::WrongType);
        let counts = vec![counted(wrong, 2), counted(late, 4), counted(wrong, 3)];
        for (stored_late, expected) in [(0, 4), (4, 4), (9, 9)] {
            let views = views(with_stored_late(counts.clone(), stored_late));
            let found: Vec<_> = views.iter().map(|view| (view.reason.as_str(), view.count)).collect();
            assert_eq!(found, [("late", expected), ("wrong_type", 5)]);
        }
    }
}
