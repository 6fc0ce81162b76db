//! `holdfast configuration …`: manages desired settings for all devices that match an expression.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use node_api::client::ApiResponse;
use node_api::configurations::{ConfigurationPut, ConfigurationView, SettingView};

use super::device::{client, show_device, ClusterTarget, DeviceArgs};
use super::failure::{CliError, Exit};
use super::job::document;
use super::output::{self, OutputMode};
use super::value_parsers;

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
        /// Accept values that contradict a device's model
        #[arg(long)]
        force: bool,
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

pub async fn run(command: ConfigurationCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        ConfigurationCommand::Put {
            file,
            id,
            force,
            target,
        } => {
            let mut configuration = document::read(&file, &document::configuration())?;
            let file_id = configuration.remove("id").and_then(|id| id.as_str().map(str::to_owned));
            let id = id.or(file_id).ok_or_else(|| {
                CliError::new(Exit::BadInput, format!("{} has no id", file.display()))
                    .advise("add id = \"north-fast\" to the file, or pass --id north-fast")
            })?;
            let response = client(&target)?
                .forced(force)
                .put_configuration(&id, &configuration)
                .await?;
            show_change(output, &response, &format!("configuration {id} is saved"));
        }
        ConfigurationCommand::List(target) => {
            let response = client(&target)?.list_configurations().await?;
            output.print(&response.raw, || {
                let rows = response.body.items.into_iter().map(row);
                output::table(&["id", "priority", "where", "desired"], rows.collect());
            });
        }
        ConfigurationCommand::Show(one) => {
            let response = client(&one.target)?.configuration(&one.id).await?;
            show_device(output, &response.raw);
        }
        ConfigurationCommand::Delete(one) => {
            let response = client(&one.target)?.delete_configuration(&one.id).await?;
            show_change(output, &response, &format!("configuration {} is deleted", one.id));
        }
        ConfigurationCommand::Explain(one) => {
            let response = client(&one.target)?.explain_configurations(&one.id).await?;
            output.print(&response.raw, || print_explanation(&one.id, &response.body.settings));
        }
    }
    Ok(())
}

fn row(configuration: ConfigurationView) -> Vec<String> {
    vec![
        configuration.id,
        configuration.priority.to_string(),
        configuration.condition,
        configuration.desired.to_string(),
    ]
}

/// Prints the result and the job that applies the change to devices that already match.
fn show_change(output: OutputMode, response: &ApiResponse<ConfigurationPut>, summary: &str) {
    let job = &response.body.job.id;
    match output {
        OutputMode::Json => output::json(&response.raw),
        OutputMode::Table if !response.body.changed => output::line(&format!("{summary}; nothing changed")),
        OutputMode::Table => output::advice(&format!(
            "{summary}; job {job} updates the devices that already match: holdfast job watch {job}"
        )),
    }
}

fn print_explanation(device: &str, settings: &[SettingView]) {
    if settings.is_empty() {
        return output::line(&format!("no configuration provides a setting for {device}"));
    }
    let head = ["setting", "value", "from", "priority", "over"];
    output::table(&head, settings.iter().map(setting).collect());
}

fn setting(setting: &SettingView) -> Vec<String> {
    // Keep the quotes: 30 and "30" are different values.
    let value = if setting.overridden {
        format!("{} (set by an operator)", setting.value)
    } else {
        setting.value.to_string()
    };
    vec![
        setting.path.clone(),
        value,
        setting.from.clone(),
        setting.priority.to_string(),
        setting.over.join(", "),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn setting_row_shows_source_and_overridden_configurations() {
        let row = setting(&SettingView {
            path: "interval".to_owned(),
            value: json!("30"),
            from: "north".to_owned(),
            priority: 10,
            over: vec!["base".to_owned()],
            overridden: false,
        });
        assert_eq!(row, ["interval", "\"30\"", "north", "10", "base"]);
    }
}
