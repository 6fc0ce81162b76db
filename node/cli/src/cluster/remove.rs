//! Arguments and output of `cluster remove`.

use clap::Args;
use node_api::membership::RemoveBody;
use node_local::remove::remove_node;
use serde_json::json;

use super::rebalance::CONTINUES_HINT;
use crate::device::ClusterTarget;
use crate::failure::CliError;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct RemoveArgs {
    /// Node id
    #[arg(value_name = "ID")]
    id: u64,
    /// The node is permanently lost: rebuild its replicas from the other nodes
    #[arg(long)]
    dead: bool,
    /// Remove the node even if the other nodes must then delete telemetry to meet retention.telemetry_bytes
    #[arg(long)]
    force: bool,
    /// Return immediately; the removal continues in the background
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn remove(args: RemoveArgs, output: OutputMode) -> Result<(), CliError> {
    node_local::stop_check::warn_of_other_outages(&args.target, args.id).await;
    let (dead, force) = (args.dead, args.force);
    let removed = remove_node(&args.target, args.id, RemoveBody { dead, force }, !args.no_wait).await?;
    match output {
        OutputMode::Json => output::json(&json!({ "node": args.id, "removed": removed })),
        OutputMode::Table if removed => {
            output::line(&format!("node {} was permanently removed from the cluster", args.id))
        }
        OutputMode::Table => output::line(&format!("node {} is leaving: {CONTINUES_HINT}", args.id)),
    }
    Ok(())
}
