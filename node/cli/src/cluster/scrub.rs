//! Arguments and output of `cluster scrub`.

use clap::Args;
use node_local::backup::mib;
use node_local::scrub::scrub_nodes;
use serde_json::json;

use super::DirArg;
use crate::failure::CliError;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct ScrubArgs {
    /// Node id, starting at 1 [default: all nodes]
    #[arg(value_name = "ID")]
    pub id: Option<u64>,
    #[command(flatten)]
    pub dir: DirArg,
}

pub async fn scrub(args: ScrubArgs, output: OutputMode) -> Result<(), CliError> {
    let done = scrub_nodes(&args.dir.dir, args.id).await?;
    match output {
        OutputMode::Table => done.iter().for_each(|(id, bytes)| {
            output::line(&format!("node {id}: {} read, no corruption found", mib(*bytes)));
        }),
        OutputMode::Json => output::json(&json!({
            "nodes": done.iter().map(|(id, bytes)| json!({"id": id, "bytes": bytes, "whole": true})).collect::<Vec<_>>(),
        })),
    }
    Ok(())
}
