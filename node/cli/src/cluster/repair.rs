//! Arguments and output of `cluster repair`.

use clap::Args;
use node_local::repair::{repair_node, RepairOutcome, RepairRequest};
use node_local::repair_remote::JoinInstructions;
use serde_json::json;

use super::rebalance::CONTINUES_HINT;
use crate::device::ClusterTarget;
use crate::failure::CliError;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct RepairArgs {
    /// Node id, starting at 1
    #[arg(value_name = "ID")]
    id: u64,
    /// Replace the node regardless of its state, even if it is not running
    #[arg(long)]
    replace: bool,
    /// With --url: do not wait; print the remaining steps
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn repair(args: RepairArgs, output: OutputMode) -> Result<(), CliError> {
    let id = args.id;
    let request = RepairRequest {
        id,
        replace: args.replace,
        no_wait: args.no_wait,
        target: &args.target,
    };
    let (new, text) = match repair_node(&request).await? {
        RepairOutcome::AwaitsReplacement(instructions) => {
            print_join_instructions(id, &instructions, output);
            return Ok(());
        }
        RepairOutcome::Healthy => (None, "is healthy; there is nothing to repair".to_owned()),
        RepairOutcome::Rebuilt => (None, "was rebuilt from the other nodes and is healthy".to_owned()),
        RepairOutcome::Removing => (None, format!("is being removed: {CONTINUES_HINT}")),
        RepairOutcome::Replaced { new, settled } => (new, outcome_text(new, settled)),
        RepairOutcome::ReplacedLocally { new, settled, aside } => {
            let text = if settled {
                format!(
                    "was replaced by node {new}; its previous data is in {}",
                    aside.display()
                )
            } else {
                format!("is being replaced by node {new}: {CONTINUES_HINT}")
            };
            (Some(new), text)
        }
    };
    let document = json!({ "node": id, "replaced_by": new, "healthy": true });
    output.print(&document, || output::advice(&format!("node {id} {text}")));
    Ok(())
}

fn outcome_text(new: Option<u64>, settled: bool) -> String {
    match (new, settled) {
        (_, false) => format!("is being replaced: {CONTINUES_HINT}"),
        (Some(new), true) => format!("was replaced by node {new}; every replica is a full voter again"),
        (None, true) => {
            "was permanently removed; the other nodes hold its replicas. To restore the node count, run `holdfast \
             cluster token create`, then `holdfast cluster rejoin --config FILE` on the new node's host"
                .to_owned()
        }
    }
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
