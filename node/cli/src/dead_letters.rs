//! `holdfast route dead-letters …`: records that a route skipped because its destination rejected them.

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Value};

use super::device::{call, display_value, escape, show_device, ClusterTarget};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};
use super::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct DeadLetterSelection {
    /// Route name
    #[arg(value_name = "ROUTE", value_parser = value_parsers::trimmed)]
    route: String,
    /// Dead letter id from the list [default: all dead letters of the route]
    #[arg(value_name = "ID", value_parser = value_parsers::trimmed)]
    id: Option<String>,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum DeadLetterCommand {
    /// List the records that the destination rejected, with the reasons
    #[command(after_help = "Example:\n  holdfast route dead-letters list hot")]
    List {
        /// Route name
        #[arg(value_name = "ROUTE", value_parser = value_parsers::trimmed)]
        route: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Show one dead letter with its record
    #[command(after_help = "Example:\n  holdfast route dead-letters show hot telemetry-3-70")]
    Show {
        /// Route name
        #[arg(value_name = "ROUTE", value_parser = value_parsers::trimmed)]
        route: String,
        /// Dead letter id from the list
        #[arg(value_name = "ID", value_parser = value_parsers::trimmed)]
        id: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Send dead letters to the destination again
    #[command(after_help = "Example:\n  holdfast route dead-letters replay hot")]
    Replay(DeadLetterSelection),
    /// Delete dead letters without sending them
    #[command(after_help = "Example:\n  holdfast route dead-letters purge hot telemetry-3-70")]
    Purge(DeadLetterSelection),
}

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: DeadLetterCommand, output: OutputMode) -> Result<(), CliError> {
    let (selection, method, suffix, outcome) = match command {
        DeadLetterCommand::List { route, target } => return list(&route, &target, output).await,
        DeadLetterCommand::Show { route, id, target } => {
            let response = call(&target, Method::GET, &path(&route, Some(&id))?, vec![], None).await?;
            show_device(output, &response.body);
            return Ok(());
        }
        DeadLetterCommand::Replay(selection) => (selection, Method::POST, "/replay", "queued for replay"),
        DeadLetterCommand::Purge(selection) => (selection, Method::DELETE, "", "purged"),
    };
    let path = path(&selection.route, selection.id.as_deref())? + suffix;
    let response = call(&selection.target, method, &path, vec![], None).await?;
    match output {
        OutputMode::Json => output::json(&response.body),
        OutputMode::Table => output::line(&format!("dead letters {outcome}: {}", response.body["count"])),
    }
    Ok(())
}

async fn list(route: &str, target: &ClusterTarget, output: OutputMode) -> Result<(), CliError> {
    let (mut items, mut after) = (Vec::new(), String::new());
    let dropped = loop {
        let path = format!("{}?limit=1000{after}", path(route, None)?);
        let page = call(target, Method::GET, &path, vec![], None).await?.body;
        items.extend(page["items"].as_array().into_iter().flatten().cloned());
        match page["next"].as_str() {
            Some(next) => after = format!("&after={}", escape(next)),
            None => break page["dropped"].clone(),
        }
    };
    match output {
        OutputMode::Json => output::json(&json!({ "total": items.len(), "dropped": dropped, "items": items })),
        OutputMode::Table => {
            let head = ["ID", "DEVICE", "STORED", "REJECTED", "REPLAYING", "REASON"];
            let fields = ["id", "device", "stored_at", "rejected_at", "replaying", "reason"];
            let row = |item: &Value| fields.map(|field| display_value(&item[field])).to_vec();
            output::table(&head, items.iter().map(row).collect());
            if dropped != 0 {
                output::warn(&format!(
                    "{dropped} older dead letters were dropped because the list was full"
                ));
            }
        }
    }
    Ok(())
}

/// An id that is empty or only dots would address the whole list, or the route itself.
fn path(route: &str, id: Option<&str>) -> Result<String, CliError> {
    let list = format!("/api/v1/routes/{}/dead-letters", escape(route));
    match id {
        None => Ok(list),
        Some(id) if id.chars().all(|c| c == '.') => {
            let failure = CliError::new(Exit::BadInput, format!("{id:?} is not the id of a dead letter"));
            Err(failure.advise("`holdfast route dead-letters list` shows the ids"))
        }
        Some(id) => Ok(format!("{list}/{}", escape(id))),
    }
}
