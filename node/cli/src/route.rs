//! `holdfast route …`: manages routes, which forward feed records to destinations.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use node_api::routes::RouteView;
use serde_json::json;

use super::dead_letters::{self, DeadLetterCommand};
use super::device::{client, show_device, ClusterTarget};
use super::failure::{CliError, Exit};
use super::group::format_lag;
use super::job::document;
use super::output::{self, OutputMode};
use super::value_parsers;

#[derive(Args, Clone, Debug)]
pub struct RouteNameArgs {
    /// Route name
    #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum RouteCommand {
    /// Create or replace a route
    #[command(after_help = "Example:\n  holdfast route put hot.toml\n\n\
             The file:\n  name = \"hot\"\n  feed = \"telemetry\"\n  where = \"body.temperature > 80\"\n  to = \
             \"pager\"")]
    Put {
        /// TOML or JSON file with name, feed, where, to, body and from; - reads standard input
        #[arg(value_name = "FILE", value_parser = value_parsers::path())]
        file: PathBuf,
        /// Route name; overrides the name in the file
        #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List routes with their lag and last error
    #[command(after_help = "Example:\n  holdfast route list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Show a route
    #[command(after_help = "Example:\n  holdfast route show hot --output json")]
    Show(RouteNameArgs),
    /// List, replay and purge the records that a destination rejected
    #[command(subcommand, alias = "dead-letter", alias = "dlq")]
    DeadLetters(DeadLetterCommand),
    /// Delete a route with its offsets and dead letters
    #[command(after_help = "Example:\n  holdfast route delete hot")]
    Delete(RouteNameArgs),
}

pub async fn run(command: RouteCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        RouteCommand::Put { file, name, target } => {
            let mut route = document::read(&file, &document::route())?;
            let file_name = route.remove("name").and_then(|name| name.as_str().map(str::to_owned));
            let name = name.or(file_name).ok_or_else(|| {
                CliError::new(Exit::BadInput, format!("{} has no name", file.display()))
                    .advise("add name = \"hot\" to the file, or pass --name hot")
            })?;
            let response = client(&target)?.put_route(&name, &route).await?;
            output.print(&response.raw, || {
                let to = &response.body.to;
                output::advice(&format!(
                    "route {name} sends to {to}; `holdfast route list` shows its progress"
                ));
            });
        }
        RouteCommand::List(target) => {
            let response = client(&target)?.list_routes().await?;
            output.print(&response.raw, || {
                let head = [
                    "NAME",
                    "FEED",
                    "TO",
                    "LAG",
                    "SENT",
                    "MISSED",
                    "REFUSED",
                    "DEAD LETTERS",
                    "LAST SUCCESS",
                    "LAST ERROR",
                ];
                output::table(&head, response.body.items.iter().map(row).collect());
            });
            for warning in response.body.items.iter().filter_map(unevaluated_warning) {
                output::warning(&warning);
            }
        }
        RouteCommand::Show(one) => {
            let response = client(&one.target)?.get_route(&one.name).await?;
            show_device(output, &response.raw);
        }
        RouteCommand::DeadLetters(command) => dead_letters::run(command, output).await?,
        RouteCommand::Delete(one) => {
            client(&one.target)?.delete_route(&one.name).await?;
            output.print_line(
                &json!({ "deleted": one.name }),
                &format!("route {} is deleted", one.name),
            );
        }
    }
    Ok(())
}

fn unevaluated_warning(route: &RouteView) -> Option<String> {
    let count = route.unevaluated.filter(|count| *count > 0)?;
    Some(format!(
        "route {} has skipped {count} records so far because its `where` could not be evaluated; if a number arrives \
         as text, use CAST",
        route.name
    ))
}

fn row(route: &RouteView) -> Vec<String> {
    vec![
        route.name.clone(),
        route.feed.clone(),
        route.to.clone(),
        format_lag(route.behind),
        route.sent.to_string(),
        route.missed.to_string(),
        route.refused.to_string(),
        route.dead_letters.map(|count| count.to_string()).unwrap_or_default(),
        route.last_success_at.clone().unwrap_or_default(),
        route.last_error.clone().unwrap_or_default(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_route_progress() {
        let route = json!({
            "name": "hot", "feed": "telemetry", "to": "pager", "behind": null, "sent": 3, "missed": 0, "refused": 0,
            "dead_letters": 2, "last_success_at": null, "last_error": "the server returned 500",
            "from": "end", "updated_at": "2026-03-01T08:00:00.000Z", "by": "config",
        });
        let mut route: RouteView = serde_json::from_value(route).unwrap();
        for (unevaluated, has_warning) in [(None, false), (Some(0), false), (Some(4), true)] {
            route.unevaluated = unevaluated;
            assert_eq!(unevaluated_warning(&route).is_some(), has_warning);
        }
        assert_eq!(
            row(&route),
            [
                "hot",
                "telemetry",
                "pager",
                "?",
                "3",
                "0",
                "0",
                "2",
                "",
                "the server returned 500"
            ]
        );
    }
}
