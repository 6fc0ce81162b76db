//! Arguments and output of `holdfast backup create`.

use clap::Args;
use node_local::backup::create::create_backup;
use serde_json::json;

use super::store::BackupStoreArgs;
use crate::device::ClusterTarget;
use crate::failure::CliError;
use crate::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
pub struct BackupCreateArgs {
    /// Write a one-off backup to this directory or s3://BUCKET/PREFIX [default: the cluster's backup.url]
    #[arg(long, value_name = "LOCATION", aliases = ["depot", "from"])]
    to: Option<String>,
    /// Root key file, for a one-off backup of a cluster with encrypted backups [default: from the configuration]
    #[arg(long, value_name = "FILE", requires = "to", value_parser = crate::value_parsers::path())]
    root_key_file: Option<std::path::PathBuf>,
    #[command(flatten)]
    access: BackupStoreArgs,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(args: BackupCreateArgs, output: OutputMode) -> Result<(), CliError> {
    let backup = create_backup(
        &args.target,
        args.to.as_deref(),
        &args.access.options(),
        args.root_key_file.as_deref(),
    )
    .await?;
    print_result(&backup.location, &backup.name, &backup.restorable, output);
    Ok(())
}

fn print_result(location: &str, name: &str, restorable: &str, output: OutputMode) {
    match output {
        OutputMode::Json => output::json(&json!({ "depot": location, "name": name, "restorable": restorable })),
        OutputMode::Table => output::line(&format!(
            "{location} contains a backup of all data up to {restorable}\n\
             restore it with `holdfast backup restore --from {}`",
            crate::shell::quote(location)
        )),
    }
}
