//! Arguments and output of `cluster age` and `cluster up --aged`.

use clap::Args;
use node_local::age::age;
use serde_json::json;

use super::DirArg;
use crate::failure::CliError;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct AgeArgs {
    /// History per node, such as 500MB or 5GB
    #[arg(value_name = "SIZE", value_parser = node_bench::parse_aged_size)]
    bytes: u64,
    #[command(flatten)]
    dir: DirArg,
}

pub async fn run(args: AgeArgs, output: OutputMode) -> Result<(), CliError> {
    let history = age(&args.dir.dir, args.bytes).await?;
    match output {
        OutputMode::Table => output::line("the aged cluster is running"),
        OutputMode::Json => output::json(&json!({ "devices": history.devices, "messages": history.messages() })),
    }
    Ok(())
}
