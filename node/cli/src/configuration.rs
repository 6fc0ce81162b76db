//! `holdfast configuration …`: settings for whoever matches an expression.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::Value;

use super::device::{call, device_path, escape, show_device, show_rows, One, Target, JSON};
use super::failure::{Exit, Failure};
use super::job::document;
use super::output::{self, Output};
use super::typed;

const PATH: &str = "/api/v1/configurations";

#[derive(Args, Clone, Debug)]
pub struct OneConfiguration {
    /// Configuration id
    #[arg(value_name = "ID", value_parser = typed::word)]
    id: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand, Clone, Debug)]
pub enum ConfigurationCommand {
    /// Make a standing configuration, or replace it
    #[command(
        after_help = "Example:\n  holdfast configuration put north-fast.toml\n\nThe file:\n  id = \"north-fast\"\n  where = \"tags.site = 'north'\"\n  priority = 10\n  desired = { interval = 30 }"
    )]
    Put {
        /// TOML or JSON file with id, where, desired, priority and waves; - reads standard input
        #[arg(value_name = "FILE", value_parser = typed::path())]
        file: PathBuf,
        /// Its id, instead of the one in the file
        #[arg(long, value_name = "ID", value_parser = typed::word)]
        id: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// List standing configurations
    #[command(after_help = "Example:\n  holdfast configuration list")]
    List(Target),
    /// Show one standing configuration
    #[command(after_help = "Example:\n  holdfast configuration show north-fast --output json")]
    Show(OneConfiguration),
    /// Remove a standing configuration; its devices fall back to the next one
    #[command(after_help = "Example:\n  holdfast configuration remove north-fast")]
    #[command(alias = "remove")]
    Delete(OneConfiguration),
    /// Show which configuration gives a device which setting
    #[command(after_help = "Example:\n  holdfast configuration explain pump-1")]
    Explain(One),
}

/// # Errors
/// What went wrong, with its exit code.
pub async fn run(command: ConfigurationCommand, output: Output) -> Result<(), Failure> {
    match command {
        ConfigurationCommand::Put { file, id, target } => {
            let mut configuration = document::read(&file, &document::configuration())?;
            let said = configuration.remove("id").and_then(|id| id.as_str().map(str::to_owned));
            let id = id.or(said).ok_or_else(|| {
                Failure::new(Exit::BadInput, format!("{} has no id", file.display()))
                    .advise("write id = \"north-fast\" into it, or --id north-fast")
            })?;
            let body = Some((JSON, Value::Object(configuration)));
            let answer = call(&target, Method::PUT, &path(&id), vec![], body).await?;
            show_change(output, &answer.body, &format!("configuration {id} stands"));
        }
        ConfigurationCommand::List(target) => {
            let answer = call(&target, Method::GET, PATH, vec![], None).await?;
            match output {
                Output::Json => output::json(&answer.body),
                Output::Table => show_rows(
                    &answer.body,
                    &["id", "priority", "where"],
                    Some(("/desired", "desired")),
                ),
            }
        }
        ConfigurationCommand::Show(one) => {
            let answer = call(&one.target, Method::GET, &path(&one.id), vec![], None).await?;
            show_device(output, &answer.body);
        }
        ConfigurationCommand::Delete(one) => {
            let answer = call(&one.target, Method::DELETE, &path(&one.id), vec![], None).await?;
            show_change(output, &answer.body, &format!("configuration {} is removed", one.id));
        }
        ConfigurationCommand::Explain(one) => {
            let path = device_path(&one.id, "/configurations");
            let answer = call(&one.target, Method::GET, &path, vec![], None).await?;
            match output {
                Output::Json => output::json(&answer.body),
                Output::Table => explained(&one.id, &answer.body),
            }
        }
    }
    Ok(())
}

fn path(id: &str) -> String {
    format!("{PATH}/{}", escape(id))
}

/// A change reaches devices that match already by a job.
fn show_change(output: Output, answer: &Value, what: &str) {
    match (output, answer["job"]["id"].as_str()) {
        (Output::Json, _) => output::json(answer),
        (Output::Table, _) if answer["changed"] == false => output::line(&format!("{what}; nothing changed")),
        (Output::Table, Some(job)) => output::line(&format!(
            "{what}; job {job} tells the devices that match already: holdfast job watch {job}"
        )),
        (Output::Table, None) => output::line(what),
    }
}

fn explained(device: &str, answer: &Value) {
    let settings = answer["settings"].as_array().map_or(&[][..], Vec::as_slice);
    if settings.is_empty() {
        return output::line(&format!("no configuration holds a setting of {device}"));
    }
    let head = ["setting", "value", "from", "priority", "over"];
    output::table(&head, settings.iter().map(setting).collect());
}

fn setting(setting: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let over = setting["over"].as_array().into_iter().flatten().map(text);
    let over = over.collect::<Vec<_>>().join(", ");
    // A value keeps its quotes: 30 and "30" are two settings.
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
    fn a_setting_says_where_it_comes_from_and_what_it_hides() {
        let row =
            setting(&json!({"path": "interval", "value": "30", "from": "north", "priority": 10, "over": ["base"]}));
        assert_eq!(row, ["interval", "\"30\"", "north", "10", "base"]);
    }
}
