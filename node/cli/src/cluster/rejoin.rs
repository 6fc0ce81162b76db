//! Arguments and output of `cluster rejoin`.

use std::path::{Path, PathBuf};

use clap::Args;
use node_config::SeedNode;
use node_local::rejoin::prepare_rejoin;
use serde_json::json;

use crate::failure::CliError;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct RejoinArgs {
    /// Node configuration file; it is modified, and a copy of the original is kept
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// HTTP or https:// addresses of some cluster nodes [default: the other nodes in cluster.members]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    join: Vec<SeedNode>,
    /// Join token from `holdfast cluster repair` or `cluster token create` [default: the operator token in the
    /// configuration]
    #[arg(long, value_name = "TOKEN")]
    join_token: Option<String>,
}

pub fn rejoin(args: &RejoinArgs, output: OutputMode) -> Result<(), CliError> {
    let prepared = prepare_rejoin(&args.config, &args.join, args.join_token.as_deref())?;
    print_result(
        args,
        prepared.previous_data.as_deref(),
        &prepared.previous_config,
        output,
    );
    if prepared.needs_certificate {
        output::warn(
            "the node's certificate contains its old id: the first start prints the new id and exits with code 65. \
             Then run `holdfast cert issue --node ID …`, install the certificate and start the node again \
             (docs/operate/repair.md)",
        );
    }
    Ok(())
}

fn print_result(args: &RejoinArgs, aside: Option<&Path>, copy: &Path, output: OutputMode) {
    let config = crate::shell::quote(args.config.display());
    if output == OutputMode::Json {
        return output::json(&json!({ "config": args.config, "former_config": copy, "data_set_aside": aside }));
    }
    if let Some(aside) = aside {
        output::line(&format!("the node's previous data was moved to {}", aside.display()));
    }
    output::line(&format!(
        "{config} now joins under a new id; the previous file is {}\n\
         start the node: `systemctl start holdfast`, or `holdfast node --config {config}`",
        copy.display()
    ));
}
