//! Arguments and output of `cluster upgrade`.

use std::path::PathBuf;

use clap::Args;
use node_local::access::ClusterAccess;
use node_local::upgrade::{finish_upgrade, upgrade_nodes};
use node_local::view;
use serde_json::json;

use crate::confirmation::Confirmation;
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct UpgradeArgs {
    #[command(flatten)]
    target: ClusterTarget,
    /// Upgrade only this node [default: all running nodes]
    #[arg(long, value_name = "ID", conflicts_with = "finish")]
    node: Option<u64>,
    /// Binary for the nodes to run; may be an older version [default: this binary]
    #[arg(long = "binary", alias = "program", value_name = "FILE", value_parser = value_parsers::path(), conflicts_with = "finish")]
    program: Option<PathBuf>,
    /// Enable the new features of the version that all nodes run; rollback is impossible afterwards
    #[arg(long)]
    finish: bool,
    /// Restart nodes even if the cluster is unhealthy, a shard would have no in-sync majority, or retention would fall
    #[arg(long, conflicts_with = "finish")]
    force: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub async fn upgrade(args: UpgradeArgs, output: OutputMode) -> Result<(), CliError> {
    if args.finish {
        crate::stamp::confirm_feature_level(&args.target, args.confirmation).await?;
        return finish(&args.target, output).await;
    }
    if args.target.url.is_some() {
        return Err(CliError::new(Exit::Usage, "nodes must be upgraded on their own hosts")
            .because("with --url, only --finish is supported")
            .advise("see docs/operate/upgrade.md for the procedure with systemd and on Kubernetes"));
    }
    let program = match &args.program {
        Some(program) => program.clone(),
        None => node_base::program::current_binary(),
    };
    let (upgraded, survey) = upgrade_nodes(&args.target, args.node, &program, args.force).await?;
    match output {
        OutputMode::Json => output::json(&json!({ "upgraded": upgraded, "feature_level": survey.level() })),
        OutputMode::Table => {
            output::line(&match upgraded.len() {
                0 => "all running nodes already use this binary".to_owned(),
                1 => "1 node upgraded".to_owned(),
                many => format!("{many} nodes upgraded"),
            });
            if let Some(rollback_note) = survey
                .level()
                .and_then(|level| view::rollback_note(level, &survey.target_args))
            {
                output::line(&rollback_note);
            }
        }
    }
    Ok(())
}

async fn finish(target: &ClusterAccess, output: OutputMode) -> Result<(), CliError> {
    let response = finish_upgrade(target).await?;
    match output {
        OutputMode::Json => output::json(&response.raw),
        OutputMode::Table => output::line(&format!(
            "feature level {} is now active; rollback to the previous version is no longer possible",
            response.body.level
        )),
    }
    Ok(())
}
