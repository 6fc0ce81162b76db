//! `holdfast config check`: validates a node configuration file and shows its effective values.

use std::path::PathBuf;

use clap::Subcommand;
use node_config::settings::{is_reloadable, problem_json};
use node_config::{ConfigError, ConfigSetting, NodeConfig};
use node_local::environment::bad_config;
use serde_json::{json, Value};

use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

#[derive(Subcommand, Debug)]
pub enum ConfigCommand {
    /// Validate a configuration file without starting a node
    ///
    /// Reads the file and the HOLDFAST_SECTION_KEY variables exactly as `holdfast node` does, and lists up to 50
    /// problems with file, line and key: unknown keys, wrong types, values out of range and contradictions. Likely
    /// mistakes, such as a HOLDFAST_… variable that matches no key, are warnings. Nothing is started, created or
    /// locked.
    #[command(
        after_help = "Example:\n  holdfast config check /etc/holdfast/node.toml",
        after_long_help = "Examples:\n  holdfast config check /etc/holdfast/node.toml\n  holdfast config check \
             node.toml --show-effective     every value and its source\n  holdfast config check node.toml --output \
             json | jq '.problems[]'\n\nEnvironment:\n  HOLDFAST_SECTION_KEY   overrides a key, such as \
             HOLDFAST_RAFT_HEARTBEAT_MS=200\n\nExit codes: 0 valid; 65 invalid, or the file cannot be read."
    )]
    Check {
        /// The node's configuration file
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Also print every key with its effective value, its source (file:line, an environment variable or the
        /// default), and whether SIGHUP reloads it. Secrets are not shown
        #[arg(long)]
        show_effective: bool,
    },
}

/// Runs a config subcommand.
pub fn run(command: ConfigCommand, output: OutputMode) -> Result<(), CliError> {
    let ConfigCommand::Check { file, show_effective } = command;
    let checked = node_config::load(&file);
    match (output, checked) {
        (OutputMode::Json, checked) => {
            output::json(&document(&file, &checked, show_effective));
            checked
                .map(|_| ())
                .map_err(|_| CliError::new(Exit::BadInput, "the configuration is invalid").because("see `problems`"))
        }
        (OutputMode::Table, Ok(config)) => {
            output::line(&format!(
                "{} is valid: node {} of cluster {}",
                file.display(),
                config
                    .node
                    .id
                    .map_or_else(|| "(joining)".to_owned(), |id| id.to_string()),
                config.cluster.id
            ));
            for warning in &config.warnings {
                output::warn(&format!("warning: {warning}"));
            }
            if show_effective {
                table(&config.settings);
            }
            Ok(())
        }
        (OutputMode::Table, Err(error)) => Err(bad_config(error)),
    }
}

fn document(file: &std::path::Path, checked: &Result<NodeConfig, ConfigError>, show_effective: bool) -> Value {
    let (problems, more): (Vec<Value>, usize) = match checked {
        Err(ConfigError::Invalid { problems, more }) => (problems.iter().map(problem_json).collect(), *more),
        Err(unreadable) => (vec![json!({ "file": file, "reason": unreadable.to_string() })], 0),
        Ok(_) => (vec![], 0),
    };
    let warnings = checked.as_ref().map(|config| &config.warnings).into_iter().flatten();
    let warnings: Vec<Value> = warnings.map(problem_json).collect();
    let mut document = json!({
        "file": file, "accepted": checked.is_ok(), "problems": problems, "more_problems": more, "warnings": warnings,
    });
    if let (true, Ok(config)) = (show_effective, checked) {
        document["effective"] = node_config::settings::to_json(&config.settings).into();
    }
    document
}

/// Longer values are truncated in the table; the JSON output is complete.
const SHOWN_CHARS_MAX: usize = 60;

fn truncate(value: &str) -> String {
    if value.chars().count() <= SHOWN_CHARS_MAX {
        return value.to_owned();
    }
    let start: String = value.chars().take(SHOWN_CHARS_MAX).collect();
    format!("{start} …")
}

fn table(settings: &[ConfigSetting]) {
    let row = |setting: &ConfigSetting| {
        let changes = if is_reloadable(&setting.key) {
            "SIGHUP"
        } else {
            "restart"
        };
        vec![
            setting.key.clone(),
            truncate(setting.value.as_deref().unwrap_or_default()),
            setting.source(),
            changes.to_owned(),
        ]
    };
    output::table(
        &["key", "value", "from", "applied on"],
        settings.iter().map(row).collect(),
    );
}
