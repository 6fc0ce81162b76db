//! `holdfast config check`: would a node accept this file, and with which values would it run?

use std::path::PathBuf;

use clap::Subcommand;
use node_base::config::settings::{is_reloadable, problem_json};
use node_base::config::{self, ConfigError, ConfigSetting, NodeConfig};
use serde_json::{json, Value};

use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

#[derive(Subcommand, Debug)]
pub enum ConfigCommand {
    /// Validate a configuration file without starting a node
    ///
    /// Reads the file and the HOLDFAST_SECTION_KEY variables exactly as `holdfast node` does, and
    /// lists the problems at once, the first 50 of them: unknown keys, wrong types, values out of range,
    /// contradictions. Each one is named with file, line and key. What is accepted and hardly meant, such
    /// as a variable HOLDFAST_… that is no key, is a warning. Nothing is started, made or locked.
    #[command(
        after_help = "Example:\n  holdfast config check /etc/holdfast/node.toml",
        after_long_help = "Examples:\n  holdfast config check /etc/holdfast/node.toml\n  holdfast config check node.toml --show-effective     every value and where it comes from\n  holdfast config check node.toml --output json | jq '.problems[]'\n\nEnvironment:\n  HOLDFAST_SECTION_KEY   overrides a key, such as HOLDFAST_RAFT_HEARTBEAT_MS=200\n\nExit codes: 0 accepted; 65 refused, or the file cannot be read."
    )]
    Check {
        /// The node's configuration file
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Also print every key with its value in force, where that comes from (file:line, an
        /// environment variable, the default), and whether SIGHUP takes a change of it over.
        /// Secrets are not shown
        #[arg(long)]
        show_effective: bool,
    },
}

/// # Errors
/// 65 when the file is refused.
pub fn run(command: ConfigCommand, output: OutputMode) -> Result<(), CliError> {
    let ConfigCommand::Check { file, show_effective } = command;
    let checked = config::load(&file);
    match (output, checked) {
        (OutputMode::Json, checked) => {
            output::json(&document(&file, &checked, show_effective));
            checked
                .map(|_| ())
                .map_err(|_| CliError::new(Exit::BadInput, "the configuration is refused").because("see `problems`"))
        }
        (OutputMode::Table, Ok(config)) => {
            output::line(&format!(
                "{} is accepted: node {} of cluster {}",
                file.display(),
                config
                    .node
                    .id
                    .map_or_else(|| "that joins".to_owned(), |id| id.to_string()),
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
        document["effective"] = config::settings::to_json(&config.settings).into();
    }
    document
}

/// The longest value that a table shows whole; JSON has all of it.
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
        &["key", "value", "from", "changes with"],
        settings.iter().map(row).collect(),
    );
}

/// As it ends every command that reads one.
pub fn bad_config(error: ConfigError) -> CliError {
    let advice = match &error {
        ConfigError::Unreadable { .. } => "name a file that this user can read",
        ConfigError::Invalid { .. } => "fix what is named; every key is explained in deploy/config/node.toml",
    };
    CliError::new(Exit::BadInput, "the configuration is refused")
        .because(error)
        .advise(advice)
}
