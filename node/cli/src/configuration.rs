//! `holdfast configuration …`: manages desired settings for all devices that match an expression.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::Value;

use super::device::{call, device_path, escape, show_device, show_rows, ClusterTarget, DeviceArgs, JSON};
use super::failure::{CliError, Exit};
use super::job::document;
use super::output::{self, OutputMode};
use super::value_parsers;

const PATH: &str = "/api/v1/configurations";

#[derive(Args, Clone, Debug)]
pub struct ConfigurationArgs {
    /// Configuration id
    #[arg(value_name = "ID", value_parser = value_parsers::trimmed)]
    id: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Subcommand, Clone, Debug)]
pub enum ConfigurationCommand {
    /// Create or replace a configuration
    #[command(after_help = "Example:\n  holdfast configuration put north-fast.toml\n\n\
             The file:\n  id = \"north-fast\"\n  where = \"tags.site = 'north'\"\n  priority = 10\n  desired = \
             { interval = 30 }")]
    Put {
        /// TOML or JSON file with id, where, desired, priority and waves; - reads standard input
        #[arg(value_name = "FILE", value_parser = value_parsers::path())]
        file: PathBuf,
        /// Configuration id; overrides the id in the file
        #[arg(long, value_name = "ID", value_parser = value_parsers::trimmed)]
        id: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List configurations
    #[command(after_help = "Example:\n  holdfast configuration list")]
    List(ClusterTarget),
    /// Show a configuration
    #[command(after_help = "Example:\n  holdfast configuration show north-fast --output json")]
    Show(ConfigurationArgs),
    /// Delete a configuration; its devices fall back to the next matching one
    #[command(after_help = "Example:\n  holdfast configuration delete north-fast")]
    #[command(alias = "remove")]
    Delete(ConfigurationArgs),
    /// Show which configuration provides each setting of a device
    #[command(after_help = "Example:\n  holdfast configuration explain pump-1")]
    Explain(DeviceArgs),
}

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: ConfigurationCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        ConfigurationCommand::Put { file, id, target } => {
            let mut configuration = document::read(&file, &document::configuration())?;
            let file_id = configuration.remove("id").and_then(|id| id.as_str().map(str::to_owned));
            let id = id.or(file_id).ok_or_else(|| {
                CliError::new(Exit::BadInput, format!("{} has no id", file.display()))
                    .advise("add id = \"north-fast\" to the file, or pass --id north-fast")
            })?;
            let body = Some((JSON, Value::Object(configuration)));
            let response = call(&target, Method::PUT, &path(&id), vec![], body).await?;
            show_change(output, &response.body, &format!("configuration {id} is saved"));
        }
        ConfigurationCommand::List(target) => {
            let response = call(&target, Method::GET, PATH, vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => show_rows(
                    &response.body,
                    &["id", "priority", "where"],
                    Some(("/desired", "desired")),
                ),
            }
        }
        ConfigurationCommand::Show(one) => {
            let response = call(&one.target, Method::GET, &path(&one.id), vec![], None).await?;
            show_device(output, &response.body);
        }
        ConfigurationCommand::Delete(one) => {
            let response = call(&one.target, Method::DELETE, &path(&one.id), vec![], None).await?;
            show_change(output, &response.body, &format!("configuration {} is deleted", one.id));
        }
        ConfigurationCommand::Explain(one) => {
            let path = device_path(&one.id, "/configurations");
            let response = call(&one.target, Method::GET, &path, vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&response.body),
                OutputMode::Table => print_explanation(&one.id, &response.body),
            }
        }
    }
    Ok(())
}

fn path(id: &str) -> String {
    format!("{PATH}/{}", escape(id))
}

/// Prints the result and the job that applies the change to devices that already match.
fn show_change(output: OutputMode, response: &Value, summary: &str) {
    match (output, response["job"]["id"].as_str()) {
        (OutputMode::Json, _) => output::json(response),
        (OutputMode::Table, _) if response["changed"] == false => output::line(&format!("{summary}; nothing changed")),
        (OutputMode::Table, Some(job)) => output::line(&format!(
            "{summary}; job {job} updates the devices that already match: holdfast job watch {job}"
        )),
        (OutputMode::Table, None) => output::line(summary),
    }
}

fn print_explanation(device: &str, response: &Value) {
    let settings = response["settings"].as_array().map_or(&[][..], Vec::as_slice);
    if settings.is_empty() {
        return output::line(&format!("no configuration provides a setting for {device}"));
    }
    let head = ["setting", "value", "from", "priority", "over"];
    output::table(&head, settings.iter().map(setting).collect());
}

fn setting(setting: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let over = setting["over"].as_array().into_iter().flatten().map(text);
    let over = over.collect::<Vec<_>>().join(", ");
    // Keep the quotes: 30 and "30" are different values.
    let value = match setting["overridden"] == true {
        true => format!("{} (set by an operator)", setting["value"]),
        false => setting["value"].to_string(),
    };
    vec![
        text(&setting["path"]),
        value,
        text(&setting["from"]),
        text(&setting["priority"]),
        over,
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn setting_row_shows_source_and_overridden_configurations() {
        let row =
            setting(&json!({"path": "interval", "value": "30", "from": "north", "priority": 10, "over": ["base"]}));
        assert_eq!(row, ["interval", "\"30\"", "north", "10", "base"]);
    }
}
