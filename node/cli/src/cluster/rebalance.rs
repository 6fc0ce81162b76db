//! Arguments and output of `cluster rebalance`.

use clap::Args;
use node_api::membership::{RebalanceBody, RebalancingView};
use node_local::rebalance::{follow, start, RebalanceOutcome};
use serde_json::json;

use crate::device::{client, ClusterTarget};
use crate::failure::CliError;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct RebalanceArgs {
    /// New replication factor; limited by the number of nodes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    replication: Option<u8>,
    /// Add replicas even if retention by size must then delete telemetry
    #[arg(long)]
    force: bool,
    /// Return immediately; the rebalance continues in the background
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn rebalance(args: RebalanceArgs, output: OutputMode) -> Result<(), CliError> {
    let client = client(&args.target)?;
    let body = RebalanceBody {
        replication: args.replication,
        force: args.force,
    };
    let started = start(&client, &body).await?;
    if args.no_wait {
        return match output {
            OutputMode::Table => {
                output::line(&format!("{} replicas will be moved", started.body.replicas));
                Ok(())
            }
            OutputMode::Json => {
                output::json(&started.raw);
                Ok(())
            }
        };
    }
    let outcome = follow(&client, |_| true).await?;
    print_outcome(output, &outcome, &started.body);
    if let (Some(requested), OutputMode::Table) = (args.replication, output) {
        if started.body.replication < requested {
            output::line(&format!(
                "requested replication factor {requested}: the cluster will reach it as nodes are added"
            ));
        }
    }
    Ok(())
}

fn print_outcome(output: OutputMode, outcome: &RebalanceOutcome, started: &RebalancingView) {
    let moved = started.replicas;
    match (output, outcome) {
        (OutputMode::Json, outcome) => output::json(&json!({
            "replicas": moved, "replication": started.replication, "settled": matches!(outcome, RebalanceOutcome::Settled(_)),
        })),
        (OutputMode::Table, RebalanceOutcome::Settled(view)) => output::line(&format!(
            "{moved} replicas moved; every shard has {} replicas on its target nodes",
            view.replication
        )),
        (OutputMode::Table, RebalanceOutcome::Interrupted) => output::advice(CONTINUES_HINT),
    }
}

pub const CONTINUES_HINT: &str =
    "the rebalance continues in the background; `holdfast cluster rebalance` shows its progress";
