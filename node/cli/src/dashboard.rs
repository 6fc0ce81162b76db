//! `holdfast dashboard …`: manages the console's saved dashboards.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use node_api::dashboards::DashboardSpec;
use serde_json::json;

use crate::device::{client, ClusterTarget};
use crate::failure::CliError;
use crate::job::document;
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct DashboardNameArgs {
    /// Dashboard name
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum DashboardCommand {
    /// Create or replace a dashboard
    #[command(after_help = "Example:\n  holdfast dashboard put pumps pumps.toml")]
    Put {
        #[command(flatten)]
        one: DashboardNameArgs,
        /// TOML or JSON file; `-` is standard input
        #[arg(value_name = "FILE", value_parser = value_parsers::path())]
        file: PathBuf,
    },
    /// List dashboards
    #[command(after_help = "Example:\n  holdfast dashboard list")]
    List(ClusterTarget),
    /// Print a dashboard as JSON that `put` accepts
    #[command(after_help = "Example:\n  holdfast dashboard show pumps")]
    Show(DashboardNameArgs),
    /// Print a dashboard as JSON for Grafana
    #[command(after_help = "Example:\n  holdfast dashboard export pumps")]
    Export(DashboardNameArgs),
    /// Delete a dashboard
    #[command(after_help = "Example:\n  holdfast dashboard delete pumps")]
    Delete(DashboardNameArgs),
}

pub async fn run(command: DashboardCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        DashboardCommand::Put { one, file } => {
            let spec = document::read_as(&file, &json!({ "type": "object" }), DashboardSpec::parse)?;
            let response = client(&one.target)?.put_dashboard(&one.name, &spec).await?;
            output.print_line(&response.raw, &format!("dashboard {} is saved", one.name));
        }
        DashboardCommand::List(target) => {
            let response = client(&target)?.list_dashboards().await?;
            let rows = response
                .body
                .items
                .into_iter()
                .map(|it| vec![it.name, it.title, it.panels.len().to_string(), it.updated_at]);
            output.print(&response.raw, || {
                output::table(&["name", "title", "panels", "updated"], rows.collect())
            });
        }
        DashboardCommand::Show(one) => output::json(&client(&one.target)?.dashboard(&one.name).await?.raw),
        DashboardCommand::Export(one) => output::json(&client(&one.target)?.grafana_dashboard(&one.name).await?.body),
        DashboardCommand::Delete(one) => {
            client(&one.target)?.delete_dashboard(&one.name).await?;
            output.print(&json!({ "deleted": one.name }), || {
                output::line(&format!("dashboard {} is deleted", one.name))
            });
        }
    }
    Ok(())
}
