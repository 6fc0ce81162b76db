//! Arguments and output of `cluster drain` and `cluster undrain`.

use std::time::Duration;

use clap::Args;
use node_local::drain::{drain_checked, undrain_node, DrainRequest};
use serde_json::json;

use crate::device::ClusterTarget;
use crate::failure::CliError;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct DrainArgs {
    /// Node id, starting at 1
    #[arg(value_name = "ID")]
    pub id: u64,
    #[command(flatten)]
    pub target: ClusterTarget,
    /// Retry for this long while the cluster is unavailable or not in sync, such as 30s or 5m
    #[arg(long, value_name = "TIME", value_parser = actors::wire::duration::parse)]
    pub wait: Option<Duration>,
}

#[derive(Args, Clone, Debug)]
pub struct CheckedDrainArgs {
    #[command(flatten)]
    node: DrainArgs,
    /// Drain even if a shard has no in-sync majority without this node
    #[arg(long)]
    force: bool,
}

impl DrainArgs {
    fn request(&self) -> DrainRequest<'_> {
        DrainRequest {
            id: self.id,
            target: &self.target,
            wait: self.wait.unwrap_or_default(),
        }
    }
}

pub async fn drain(
    CheckedDrainArgs { node: args, force }: CheckedDrainArgs,
    output: OutputMode,
) -> Result<(), CliError> {
    drain_checked(&args.request(), force).await?;
    print_result(
        output,
        args.id,
        "drained",
        "is drained: it leads no replicated shards and accepts no new connections",
    );
    Ok(())
}

pub async fn undrain(args: DrainArgs, output: OutputMode) -> Result<(), CliError> {
    undrain_node(&args.request()).await?;
    print_result(
        output,
        args.id,
        "up",
        "accepts connections again; leaderships return automatically",
    );
    Ok(())
}

fn print_result(output: OutputMode, id: u64, state: &str, text: &str) {
    match output {
        OutputMode::Table => output::line(&format!("node {id} {text}")),
        OutputMode::Json => output::json(&json!({ "node": id, "state": state })),
    }
}
