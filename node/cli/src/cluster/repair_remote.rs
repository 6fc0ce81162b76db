//! `cluster repair --url`: repairs a node of an externally managed cluster. Performs the API calls, prints the steps to
//! run on the host, and waits for them.
//!
//! The command keeps no state: after an interruption it inspects the cluster and resumes.

use std::time::{Duration, Instant};

use node_api::client::ApiClient;
use node_api::cluster::{ClusterNodeView, ClusterView};
use serde_json::json;

use super::rebalance::{self, fetch_view, RebalanceOutcome, CONTINUES_HINT};
use super::repair::{check_not_halted, remove_dead, RepairArgs};
use super::token;
use crate::device::client;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};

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

pub async fn repair(args: &RepairArgs, output: OutputMode) -> Result<(), CliError> {
    let client = client(&args.target)?;
    let view = fetch_view(&client).await?;
    let mut progress = ProgressLine::new();
    match plan(args, &view)? {
        RepairAction::Nothing => print_result(args.id, output, None, "is healthy; there is nothing to repair"),
        RepairAction::Watch => {
            let is_up = |view: &ClusterView| view.nodes.iter().any(|node| node.id == args.id && node.state == "up");
            match wait_for(&client, &mut progress, JOIN_DEADLINE, is_up, |_| {
                format!("node {} is being rebuilt from the other nodes", args.id)
            })
            .await?
            {
                true => print_result(args.id, output, None, "was rebuilt from the other nodes and is healthy"),
                false => return Err(incomplete_error(args)),
            }
        }
        RepairAction::Replace { reason } => {
            progress.note(&format!("node {}: {reason}", args.id));
            replace(args, &client, view, &mut progress, output).await?;
        }
    }
    Ok(())
}

fn print_result(id: u64, output: OutputMode, new: Option<u64>, text: &str) {
    match output {
        OutputMode::Table => output::line(&format!("node {id} {text}")),
        OutputMode::Json => output::json(&json!({ "node": id, "replaced_by": new, "healthy": true })),
    }
}

fn plan(args: &RepairArgs, view: &ClusterView) -> Result<RepairAction, CliError> {
    let id = args.id;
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
    match (node.state.as_str(), args.replace) {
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
    args: &RepairArgs,
    client: &ApiClient,
    view: ClusterView,
    progress: &mut ProgressLine,
    output: OutputMode,
) -> Result<(), CliError> {
    let id = args.id;
    let mut new = None;
    if needs_replacement(id, &view) {
        let instructions = create_join_instructions(args, client, &view).await?;
        if args.no_wait {
            print_join_instructions(id, &instructions, output);
            return Ok(());
        }
        progress.note(&instructions.text(id));
        let joined = |view: &ClusterView| !needs_replacement(id, view);
        let left = |left: Duration| {
            let minutes = left.as_secs().div_ceil(60);
            format!("waiting for a node to join in place of node {id}; the token expires in {minutes} min")
        };
        let has_joined = wait_for(client, progress, JOIN_DEADLINE, joined, left).await?;
        // The token is no longer needed.
        let _ = client.revoke_join_token(&instructions.token_id).await;
        if !has_joined {
            return Err(incomplete_error(args));
        }
        let known: Vec<u64> = view.nodes.iter().map(|node| node.id).collect();
        let now = fetch_view(client).await?;
        new = now.nodes.iter().map(|node| node.id).find(|id| !known.contains(id));
        if let Some(new) = new {
            progress.note(&format!("node {new} has joined"));
        }
    }
    remove_dead(client, id).await?;
    if args.no_wait {
        print_result(id, output, new, &format!("is being removed: {CONTINUES_HINT}"));
        return Ok(());
    }
    let gone = |view: &ClusterView| view.nodes.iter().all(|node| node.id != id);
    let settled = matches!(rebalance::follow(client, gone).await?, RebalanceOutcome::Settled(_));
    print_result(id, output, new, &outcome_text(new, settled));
    Ok(())
}

fn outcome_text(new: Option<u64>, settled: bool) -> String {
    match (new, settled) {
        (_, false) => format!("is being replaced: {CONTINUES_HINT}"),
        (Some(new), true) => format!("was replaced by node {new}; every replica is a full voter again"),
        (None, true) => {
            "was permanently removed; the other nodes hold its replicas. To restore the node count, run `holdfast \
             cluster token create`, then `holdfast cluster rejoin` on the new node's host"
                .to_owned()
        }
    }
}

/// Whether removing the node would leave fewer nodes than the replication factor.
fn needs_replacement(id: u64, view: &ClusterView) -> bool {
    let stays = |node: &&ClusterNodeView| node.id != id && !matches!(node.state.as_str(), "joining" | "leaving");
    view.nodes.iter().filter(stays).count() < usize::from(view.replication)
}

/// Token and addresses that a new node needs to join.
struct JoinInstructions {
    token_id: String,
    token: String,
    until: String,
    join: Vec<String>,
}

impl JoinInstructions {
    fn commands(&self) -> [String; 2] {
        [
            format!(
                "holdfast cluster rejoin --config /etc/holdfast/node.toml --join {} --join-token {}",
                self.join.join(","),
                self.token
            ),
            "systemctl start holdfast".to_owned(),
        ]
    }

    fn text(&self, id: u64) -> String {
        let [rejoin, start] = self.commands();
        format!(
            "a replacement node must join. On the host of node {id}, stop its process (`systemctl stop holdfast`), \
             then run these commands with the path of its configuration:\n\n    {rejoin}\n    {start}\n\n\
             Without systemd: `holdfast node --config FILE`. Its data is moved aside, not deleted. A new host needs \
             its own node.toml first: docs/grow.md. The token is valid until {}. If you rerun the repair after \
             stopping that process, add --replace.\n",
            self.until
        )
    }
}

async fn create_join_instructions(
    args: &RepairArgs,
    client: &ApiClient,
    view: &ClusterView,
) -> Result<JoinInstructions, CliError> {
    let created = token::create_token(client, JOIN_DEADLINE).await?.body;
    Ok(JoinInstructions {
        token_id: created.id,
        token: created.token.unwrap_or_default(),
        until: created.expires_at,
        join: match args.target.url.as_deref().and_then(https_join_address) {
            Some(address) => vec![address],
            None => plaintext_join_addresses(args.id, view),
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

fn print_join_instructions(id: u64, instructions: &JoinInstructions, output: OutputMode) {
    match output {
        OutputMode::Table => output::line(&instructions.text(id)),
        OutputMode::Json => output::json(&json!({
            "node": id, "replaced_by": null, "healthy": false, "token": instructions.token,
            "expires_at": instructions.until, "join": instructions.join, "commands": instructions.commands(),
        })),
    }
}

fn incomplete_error(args: &RepairArgs) -> CliError {
    CliError::new(Exit::Unavailable, format!("node {} is not repaired yet", args.id))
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
    use super::*;
    use crate::cluster::view::fixture;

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
            assert_eq!(needs_replacement(2, &view(&states, 3)), needed, "{states:?}");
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
            let target = crate::device::ClusterTarget {
                dir: "/nowhere".into(),
                url: Some("http://127.0.0.1:1".to_owned()),
                token: Some("t".to_owned()),
                ca: None,
                tenant: None,
                is_ambiguous: false,
            };
            let args = RepairArgs {
                id: 2,
                replace,
                no_wait: false,
                target,
            };
            match plan(&args, &view(&[(1, "up"), (2, state), (3, "up")], 3)) {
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
