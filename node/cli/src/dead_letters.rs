//! `holdfast route dead-letters …`: records that a route skipped because its destination rejected them.

use clap::{Args, Subcommand};
use node_api::dead_letters::{DeadLetterParams, RouteDeadLetter};
use serde_json::json;

use super::device::{client, show_device, ClusterTarget};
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

pub async fn run(command: DeadLetterCommand, output: OutputMode) -> Result<(), CliError> {
    let (changed, outcome) = match command {
        DeadLetterCommand::List { route, target } => return list(&route, &target, output).await,
        DeadLetterCommand::Show { route, id, target } => {
            let id = checked_id(&id)?;
            let response = client(&target)?.get_route_dead_letter(&route, id).await?;
            show_device(output, &response.raw);
            return Ok(());
        }
        DeadLetterCommand::Replay(DeadLetterSelection { route, id, target }) => {
            let id = id.as_deref().map(checked_id).transpose()?;
            let changed = client(&target)?.replay_route_dead_letters(&route, id).await?;
            (changed, "queued for replay")
        }
        DeadLetterCommand::Purge(DeadLetterSelection { route, id, target }) => {
            let id = id.as_deref().map(checked_id).transpose()?;
            let changed = client(&target)?.purge_route_dead_letters(&route, id).await?;
            (changed, "purged")
        }
    };
    output.print_line(&changed.raw, &format!("dead letters {outcome}: {}", changed.body.count));
    Ok(())
}

async fn list(route: &str, target: &ClusterTarget, output: OutputMode) -> Result<(), CliError> {
    let client = client(target)?;
    let mut params = DeadLetterParams {
        limit: Some("1000".to_owned()),
        ..DeadLetterParams::default()
    };
    let (mut items, mut raw_items) = (Vec::new(), Vec::new());
    let dropped = loop {
        let page = client.list_route_dead_letters(route, &params).await?;
        raw_items.extend_from_slice(page.raw_items());
        items.extend(page.body.items);
        params.after = page.body.next;
        if params.after.is_none() {
            break page.body.dropped;
        }
    };
    match output {
        OutputMode::Json => output::json(&json!({ "total": items.len(), "dropped": dropped, "items": raw_items })),
        OutputMode::Table => {
            let head = ["ID", "DEVICE", "STORED", "REJECTED", "REPLAYING", "REASON"];
            output::table(&head, items.into_iter().map(row).collect());
            if dropped != 0 {
                output::warn(&format!(
                    "{dropped} older dead letters were dropped because the list was full"
                ));
            }
        }
    }
    Ok(())
}

fn row(letter: RouteDeadLetter) -> Vec<String> {
    vec![
        letter.id,
        letter.device,
        letter.stored_at,
        letter.rejected_at,
        letter.replaying.to_string(),
        letter.reason,
    ]
}

fn checked_id(id: &str) -> Result<&str, CliError> {
    if RouteDeadLetter::is_addressable(id) {
        return Ok(id);
    }
    let failure = CliError::new(Exit::BadInput, format!("{id:?} is not the id of a dead letter"));
    Err(failure.advise("`holdfast route dead-letters list ROUTE` shows the ids"))
}
