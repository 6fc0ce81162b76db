//! `cluster repair --url`: repairs a node of an externally managed cluster. Performs the API calls, prints the steps to
//! run on the host, and waits for them.
//!
//! The command keeps no state: after an interruption it inspects the cluster and resumes.

use std::time::{Duration, Instant};

use node_api::client::ApiClient;
use node_api::cluster::{ClusterNodeView, ClusterView};
use node_api::membership::RemoveBody;
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;

use crate::access::client;
use crate::invite::create_token;
use crate::rebalance::{self, fetch_view, RebalanceOutcome};
use crate::repair::{check_not_halted, remove_dead, RepairOutcome, RepairRequest};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time allowed for the operator to start the replacement. Also the lifetime of the join token.
const JOIN_DEADLINE: Duration = Duration::from_secs(3_600);

enum RepairAction {
    Nothing,
    /// Wait while the node rebuilds its state automatically.
    Watch,
    Replace {
        reason: String,
    },
}

pub async fn repair(request: &RepairRequest<'_>) -> Result<RepairOutcome, CliError> {
    let client = client(request.target)?;
    let view = fetch_view(&client).await?;
    let mut progress = ProgressLine::new();
    let successor = view.current_node(request.id).filter(|node| node.id != request.id);
    if let Some(new) = successor.filter(|node| matches!(node.state.as_str(), "joining" | "up" | "draining")) {
        // The host has rejoined by itself.
        let gone = |view: &ClusterView| view.nodes.iter().all(|node| node.id != request.id);
        let settled = gone(&view)
            || !request.no_wait && matches!(rebalance::follow(&client, gone).await?, RebalanceOutcome::Settled(_));
        return Ok(RepairOutcome::Replaced {
            new: Some(new.id),
            settled,
        });
    }
    let id = successor.map_or(request.id, |node| node.id);
    let request = &RepairRequest { id, ..*request };
    match plan(request, &view)? {
        RepairAction::Nothing => Ok(RepairOutcome::Healthy),
        RepairAction::Watch => {
            let is_up = |view: &ClusterView| {
                view.nodes
                    .iter()
                    .any(|node| node.id == request.id && node.state == "up")
            };
            let status = |_| format!("node {} is being rebuilt from the other nodes", request.id);
            if !wait_for(&client, &mut progress, JOIN_DEADLINE, is_up, status).await? {
                return Err(incomplete_error(request));
            }
            Ok(RepairOutcome::Rebuilt)
        }
        RepairAction::Replace { reason } => {
            progress.note(&format!("node {}: {reason}", request.id));
            replace(request, &client, view, &mut progress).await
        }
    }
}

fn plan(request: &RepairRequest<'_>, view: &ClusterView) -> Result<RepairAction, CliError> {
    let id = request.id;
    // A corrupt node has no catalog and cannot report on the other nodes.
    let is_responder = |node: &&ClusterNodeView| view.answered_by == node.id;
    if let Some(damaged) = view
        .nodes
        .iter()
        .find(is_responder)
        .filter(|node| node.state == "damaged")
    {
        let message = format!("node {} at this address is itself damaged", damaged.id);
        return Err(CliError::new(Exit::Usage, message)
            .advise("use the address of another node: a damaged node cannot report the cluster's state"));
    }
    let Some(node) = view.nodes.iter().find(|node| node.id == id) else {
        let known: Vec<String> = view.nodes.iter().map(|node| node.id.to_string()).collect();
        return Err(
            CliError::new(Exit::BadInput, format!("there is no node {id} in this cluster"))
                .because("it was never a member, or it was removed")
                .advise(format!("specify one of {}", known.join(", "))),
        );
    };
    let state_error = |message: &str| {
        CliError::new(Exit::BadInput, format!("node {id} is {}; {message}", node.state))
            .advise(format!("stop its process first, or run `holdfast cluster remove {id}`"))
    };
    match (node.state.as_str(), request.replace) {
        ("damaged", _) => Ok(RepairAction::Replace {
            reason: node.fault.clone().unwrap_or_else(|| "damaged".to_owned()),
        }),
        ("down", true) => Ok(RepairAction::Replace {
            reason: "unreachable; replacement requested with --replace".to_owned(),
        }),
        ("down", false) => Err(CliError::new(
            Exit::Unavailable,
            format!("node {id} is unreachable, so its state is unknown"),
        )
        .advise(format!(
            "start it (`systemctl start holdfast` on its host) and retry; if its host or disk is lost: `holdfast \
             cluster repair {id} --replace …`"
        ))),
        ("rebuilding", false) => Ok(RepairAction::Watch),
        (_, true) => Err(state_error("only a stopped node can be replaced")),
        ("leaving" | "joining", false) => Err(state_error("it cannot be repaired in this state")),
        _ => check_not_halted(node).map(|()| RepairAction::Nothing),
    }
}

async fn replace(
    request: &RepairRequest<'_>,
    client: &ApiClient,
    view: ClusterView,
    progress: &mut ProgressLine,
) -> Result<RepairOutcome, CliError> {
    let id = request.id;
    let mut new = None;
    let nodes_min = nodes_needed(id, client, &view).await;
    if remaining_nodes(id, &view) < nodes_min {
        let instructions = create_join_instructions(request, client, &view).await?;
        if request.no_wait {
            return Ok(RepairOutcome::AwaitsReplacement(instructions));
        }
        progress.note(&instructions.text(id));
        let joined = |view: &ClusterView| remaining_nodes(id, view) >= nodes_min;
        let left = |left: Duration| {
            let minutes = left.as_secs().div_ceil(60);
            format!("waiting for a node to join in place of node {id}; the token expires in {minutes} min")
        };
        let has_joined = wait_for(client, progress, JOIN_DEADLINE, joined, left).await?;
        // The token is no longer needed.
        let _ = client.revoke_join_token(&instructions.token_id).await;
        if !has_joined {
            return Err(incomplete_error(request));
        }
        let known: Vec<u64> = view.nodes.iter().map(|node| node.id).collect();
        let now = fetch_view(client).await?;
        new = now.nodes.iter().map(|node| node.id).find(|id| !known.contains(id));
        if let Some(new) = new {
            progress.note(&format!("node {new} has joined"));
        }
    }
    remove_dead(client, id).await?;
    if request.no_wait {
        return Ok(RepairOutcome::Removing);
    }
    let gone = |view: &ClusterView| view.nodes.iter().all(|node| node.id != id);
    let settled = matches!(rebalance::follow(client, gone).await?, RebalanceOutcome::Settled(_));
    Ok(RepairOutcome::Replaced { new, settled })
}

/// The replication factor, or one more than remain if those would have to delete telemetry. To find that out, it tries
/// to start the removal.
async fn nodes_needed(id: u64, client: &ApiClient, view: &ClusterView) -> usize {
    let remaining = remaining_nodes(id, view);
    let replication = usize::from(view.replication);
    if remaining < replication {
        return replication;
    }
    let body = RemoveBody {
        dead: true,
        force: false,
    };
    match client.remove_node(id, &body).await {
        Err(error) if error.is_problem("removal-deletes-telemetry") => remaining + 1,
        // `remove_dead` repeats the request, and reports any other failure.
        _ => replication,
    }
}

/// The number of members after the removal of the node.
fn remaining_nodes(id: u64, view: &ClusterView) -> usize {
    let stays = |node: &&ClusterNodeView| node.id != id && !matches!(node.state.as_str(), "joining" | "leaving");
    view.nodes.iter().filter(stays).count()
}

/// Token and addresses that a new node needs to join.
pub struct JoinInstructions {
    token_id: String,
    pub token: String,
    pub until: String,
    pub join: Vec<String>,
}

impl JoinInstructions {
    pub fn commands(&self) -> [String; 2] {
        [
            format!(
                "holdfast cluster rejoin --config /etc/holdfast/node.toml --join {} --join-token {}",
                self.join.join(","),
                self.token
            ),
            "systemctl start holdfast".to_owned(),
        ]
    }

    pub fn text(&self, id: u64) -> String {
        let [rejoin, start] = self.commands();
        format!(
            "a replacement node must join. On the host of node {id}, stop its process (`systemctl stop holdfast`), \
             then run these commands with the path of its configuration:\n\n    {rejoin}\n    {start}\n\n\
             Without systemd: `holdfast node --config FILE`. Its data is moved aside, not deleted. A new host needs \
             its own node.toml first: docs/operate/scaling.md. The token is valid until {}. If you rerun the \
             repair after \
             stopping that process, add --replace. From feature level 3, it is enough to start the host with an \
             empty data directory.\n",
            self.until
        )
    }
}

async fn create_join_instructions(
    request: &RepairRequest<'_>,
    client: &ApiClient,
    view: &ClusterView,
) -> Result<JoinInstructions, CliError> {
    let created = create_token(client, JOIN_DEADLINE).await?.body;
    let https: Vec<String> = request
        .target
        .urls()
        .iter()
        .filter_map(|url| https_join_address(url))
        .collect();
    Ok(JoinInstructions {
        token_id: created.id,
        token: created.token.unwrap_or_default(),
        until: created.expires_at,
        join: if https.is_empty() {
            plaintext_join_addresses(request.id, view)
        } else {
            https
        },
    })
}

/// Converts an https:// URL to a `cluster.join` address. If the operator uses HTTPS, nodes should too: the cluster only
/// reports plaintext addresses, which may be unreachable from other hosts.
fn https_join_address(url: &str) -> Option<String> {
    let url = reqwest::Url::parse(url).ok().filter(|url| url.scheme() == "https")?;
    Some(format!("https://{}:{}", url.host_str()?, url.port_or_known_default()?))
}

/// HTTP addresses of all nodes that can accept a join, except the node being replaced.
fn plaintext_join_addresses(id: u64, view: &ClusterView) -> Vec<String> {
    let answers = |node: &&ClusterNodeView| node.id != id && matches!(node.state.as_str(), "up" | "draining");
    let answering = view.nodes.iter().filter(answers);
    answering.map(|node| node.http.clone()).collect()
}

fn incomplete_error(request: &RepairRequest<'_>) -> CliError {
    CliError::new(Exit::Unavailable, format!("node {} is not repaired yet", request.id))
        .because("the wait was interrupted or timed out")
        .advise(
            "run the command again to resume; add --replace if the old process is stopped, because its state is then \
             unknown",
        )
}

/// Waits until `done` returns true. Returns `false` on interruption or timeout.
async fn wait_for(
    client: &ApiClient,
    progress: &mut ProgressLine,
    timeout: Duration,
    done: impl Fn(&ClusterView) -> bool,
    status_text: impl Fn(Duration) -> String,
) -> Result<bool, CliError> {
    let mut interrupted = std::pin::pin!(node_base::signals::stop_requested());
    let end = Instant::now() + timeout;
    loop {
        match fetch_view(client).await {
            Ok(view) if done(&view) => return Ok(true),
            Ok(_) => progress.set_status(&status_text(end.saturating_duration_since(Instant::now()))),
            Err(_) => progress.set_status("the node at this address is not responding; retrying"),
        }
        if Instant::now() >= end {
            return Ok(false);
        }
        tokio::select! {
            () = &mut interrupted => return Ok(false),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::fixture;

    fn view(states: &[(u64, &str)], replication: u8) -> ClusterView {
        let nodes: Vec<_> = states
            .iter()
            .map(|(id, state)| json!({"id": id, "state": state, "http": format!("127.0.0.1:{id}")}))
            .collect();
        fixture(&json!({"nodes": nodes, "replication": replication, "answered_by": 1}).to_string())
    }

    #[test]
    fn replacement_is_needed_below_replication_factor() {
        for (states, needed) in [
            (vec![(1, "up"), (2, "damaged"), (3, "up")], true),
            (vec![(1, "up"), (2, "damaged"), (3, "up"), (4, "joining")], true),
            (vec![(1, "up"), (2, "damaged"), (3, "up"), (4, "up")], false),
            (vec![(1, "up"), (2, "damaged"), (3, "down"), (4, "up")], false),
        ] {
            assert_eq!(remaining_nodes(2, &view(&states, 3)) < 3, needed, "{states:?}");
        }
    }

    /// The printed commands must work on the other host.
    #[test]
    fn join_address_follows_operator_url() {
        for (url, address) in [
            ("https://node-1.example/", Some("https://node-1.example:443")),
            ("https://[::1]:18835", Some("https://[::1]:18835")),
            ("http://127.0.0.1:8080", None),
        ] {
            let found = https_join_address(url);
            assert_eq!(found.as_deref(), address);
            assert!(found.is_none_or(|found| found.parse::<node_config::SeedNode>().is_ok_and(|seed| seed.tls)));
        }
        let view = view(&[(1, "up"), (2, "up"), (3, "damaged"), (4, "draining")], 3);
        assert_eq!(plaintext_join_addresses(2, &view), ["127.0.0.1:1", "127.0.0.1:4"]);
    }

    #[test]
    fn only_damaged_or_down_nodes_are_replaced() {
        let decide = |state: &str, replace: bool| {
            let target = &crate::access::ClusterAccess::default();
            let request = RepairRequest {
                id: 2,
                replace,
                no_wait: false,
                target,
            };
            match plan(&request, &view(&[(1, "up"), (2, state), (3, "up")], 3)) {
                Ok(RepairAction::Nothing) => "nothing",
                Ok(RepairAction::Watch) => "watch",
                Ok(RepairAction::Replace { .. }) => "replace",
                Err(_) => "refused",
            }
        };
        for (state, replace, decided) in [
            ("up", false, "nothing"),
            ("up", true, "refused"),
            ("down", false, "refused"),
            ("down", true, "replace"),
            ("damaged", false, "replace"),
            ("damaged", true, "replace"),
            ("rebuilding", false, "watch"),
            ("rebuilding", true, "refused"),
            ("leaving", false, "refused"),
        ] {
            assert_eq!(decide(state, replace), decided, "{state} {replace}");
        }
    }
}
