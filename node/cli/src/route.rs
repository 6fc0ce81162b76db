//! `holdfast route …`: manages routes, which forward feed records to destinations.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Value};

use super::dead_letters::{self, DeadLetterCommand};
use super::device::{call, display_value, escape, show_device, ClusterTarget, JSON};
use super::failure::{CliError, Exit};
use super::job::document;
use super::output::{self, OutputMode};
use super::value_parsers;

const PATH: &str = "/api/v1/routes";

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

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: RouteCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        RouteCommand::Put { file, name, target } => {
            let mut route = document::read(&file, &document::route())?;
            let file_name = route.remove("name").and_then(|name| name.as_str().map(str::to_owned));
            let name = name.or(file_name).ok_or_else(|| {
                CliError::new(Exit::BadInput, format!("{} has no name", file.display()))
                    .advise("add name = \"hot\" to the file, or pass --name hot")
            })?;
            let body = Some((JSON, Value::Object(route)));
            let response = call(&target, Method::PUT, &path(&name), vec![], body).await?;
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => {
                    let to = display_value(&response.body["to"]);
                    output::line(&format!(
                        "route {name} sends to {to}; `holdfast route list` shows its progress"
                    ));
                }
            }
        }
        RouteCommand::List(target) => {
            let response = call(&target, Method::GET, PATH, vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => {
                    let head = [
                        "NAME",
                        "FEED",
                        "TO",
                        "BEHIND",
                        "SENT",
                        "MISSED",
                        "REFUSED",
                        "DEAD LETTERS",
                        "LAST SUCCESS",
                        "LAST ERROR",
                    ];
                    let items = response.body["items"].as_array().map_or(&[][..], Vec::as_slice);
                    output::table(&head, items.iter().map(row).collect());
                }
            }
        }
        RouteCommand::Show(one) => {
            let response = call(&one.target, Method::GET, &path(&one.name), vec![], None).await?;
            show_device(output, &response.body);
        }
        RouteCommand::DeadLetters(command) => dead_letters::run(command, output).await?,
        RouteCommand::Delete(one) => {
            call(&one.target, Method::DELETE, &path(&one.name), vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&json!({ "deleted": one.name })),
                OutputMode::Table => output::line(&format!("route {} is deleted", one.name)),
            }
        }
    }
    Ok(())
}

fn path(name: &str) -> String {
    format!("{PATH}/{}", escape(name))
}

fn row(route: &Value) -> Vec<String> {
    let lag = route["behind"].as_u64().map_or("?".to_owned(), |lag| lag.to_string());
    let mut row: Vec<String> = ["name", "feed", "to"].map(|field| display_value(&route[field])).into();
    row.push(lag);
    row.extend(
        [
            "sent",
            "missed",
            "refused",
            "dead_letters",
            "last_success_at",
            "last_error",
        ]
        .map(|field| display_value(&route[field])),
    );
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_shows_route_progress() {
        let route = json!({
            "name": "hot", "feed": "telemetry", "to": "pager", "behind": null, "sent": 3, "missed": 0, "refused": 0,
            "dead_letters": 2, "last_success_at": null, "last_error": "the server returned 500",
        });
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
