//! `holdfast settings …`: shows and changes the settings that the catalog stores for the cluster and its tenants.

mod display;
mod file;
mod plan;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use node_api::client::ApiClient;
use node_api::settings::SettingSource;
use serde_json::json;

use self::plan::SettingsPlan;
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::value_parsers;

#[derive(Subcommand, Clone, Debug)]
pub enum SettingsCommand {
    /// List the settings with their values and sources
    ///
    /// Every `settings` command addresses the cluster, or with --tenant the values of that tenant.
    #[command(after_help = "Examples:\n  holdfast settings list retention\n  holdfast settings list --tenant acme")]
    List {
        /// Only keys that start with this text
        #[arg(value_name = "PREFIX")]
        prefix: Option<String>,
        /// Omit keys that have their default value
        #[arg(long)]
        changed: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Print the value of one setting
    #[command(after_help = "Example:\n  holdfast settings get retention.telemetry_age")]
    #[command(alias = "show")]
    Get {
        /// Key, such as retention.telemetry_age
        #[arg(value_name = "KEY", value_parser = value_parsers::trimmed)]
        key: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Set one or more keys on all nodes
    ///
    /// From then on, these keys no longer follow node.toml. Several keys change atomically.
    #[command(
        after_help = "Examples:\n  holdfast settings set retention.telemetry_age 30d --tenant acme\n  \
        holdfast settings set messages.ttl=2h messages.queue_max=100"
    )]
    Set {
        /// KEY VALUE or KEY=VALUE. Values are written as in node.toml; the quotes of a string are optional
        #[arg(value_name = "KEY VALUE", required = true, allow_negative_numbers = true)]
        assignments: Vec<String>,
        #[command(flatten)]
        confirmation: SettingsConfirmation,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Let keys follow the nodes' files again, or for a tenant the cluster
    #[command(after_help = "Example:\n  holdfast settings reset retention.telemetry_age")]
    Reset {
        /// Keys to reset
        #[arg(value_name = "KEY", required = true, value_parser = value_parsers::trimmed)]
        keys: Vec<String>,
        #[command(flatten)]
        confirmation: SettingsConfirmation,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Show who changed the settings and when, newest first
    #[command(after_help = "Example:\n  holdfast settings history retention.telemetry_age")]
    History {
        /// Only the changes of this key
        #[arg(value_name = "KEY", value_parser = value_parsers::trimmed)]
        key: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Print the keys that are set, as a file for `diff` and `apply`
    #[command(after_help = "Example:\n  holdfast settings export > settings.toml")]
    Export {
        /// Also include the values that still come from the nodes' files
        #[arg(long)]
        from_files: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Show what `apply` would change; exits with 1 if there are differences
    #[command(after_help = "Example:\n  holdfast settings diff settings.toml --prune")]
    Diff(SettingsFileArgs),
    /// Set the keys of a file
    ///
    /// Nothing changes unless the whole file is valid and every deletion is confirmed. The keys of the cluster change
    /// in one commit, and each tenant's separately. After an interruption, apply the file again.
    #[command(
        after_help = "Example:\n  holdfast settings apply settings.toml\n\nThe file:\n  [retention]\n  \
        telemetry_age = \"30d\"\n  [tenants.acme.retention]\n  telemetry_age = \"90d\""
    )]
    Apply {
        #[command(flatten)]
        file: SettingsFileArgs,
        #[command(flatten)]
        confirmation: SettingsConfirmation,
    },
}

#[derive(Args, Clone, Debug)]
pub struct SettingsFileArgs {
    /// TOML file with the sections of node.toml, and those of tenants; - reads standard input
    #[arg(value_name = "FILE", value_parser = value_parsers::path())]
    file: PathBuf,
    /// Also reset the keys that the file omits, of the cluster and of every tenant
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Copy, Debug)]
pub struct SettingsConfirmation {
    /// Confirm a change that deletes data
    #[arg(long)]
    yes: bool,
    /// Show the change without making it
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(command: SettingsCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        SettingsCommand::List {
            prefix,
            changed,
            target,
        } => {
            let mut list = client(&target)?.list_settings(target.tenant.as_deref()).await?.body;
            let prefix = prefix.unwrap_or_default().trim().to_ascii_lowercase();
            list.items
                .retain(|it| it.key.starts_with(&prefix) && !(changed && it.source == SettingSource::Default));
            output.print(&json!(list), || display::list(&list.items));
        }
        SettingsCommand::Get { key, target } => {
            let response = client(&target)?.get_setting(target.tenant.as_deref(), &key).await?;
            output.print(&response.raw, || display::value(&response.body));
        }
        SettingsCommand::History { key, target } => {
            let response = client(&target)?
                .settings_history(target.tenant.as_deref(), key.as_deref())
                .await?;
            output.print(&response.raw, || display::history(&response.body));
        }
        SettingsCommand::Export { from_files, target } => {
            let file = file::export(&client(&target)?, target.tenant.as_deref(), from_files).await?;
            output.print(&json!({ "cluster": file.cluster, "tenants": file.tenants }), || {
                output::text(&file.to_toml())
            });
        }
        SettingsCommand::Set {
            assignments,
            confirmation,
            target,
        } => {
            let values = parse_assignments(&assignments)?;
            SettingsPlan::of_values(&target, values)
                .await?
                .apply(confirmation, output)
                .await?;
        }
        SettingsCommand::Reset {
            keys,
            confirmation,
            target,
        } => {
            let values = keys.into_iter().map(|key| (key, None)).collect();
            SettingsPlan::of_values(&target, values)
                .await?
                .apply(confirmation, output)
                .await?;
        }
        SettingsCommand::Diff(args) => SettingsPlan::of_file(&args, file::read(&args)?).await?.diff(output)?,
        SettingsCommand::Apply {
            file: args,
            confirmation,
        } => {
            let wanted = file::read(&args)?;
            let is_empty = wanted.cluster.is_empty() && wanted.tenants.values().all(BTreeMap::is_empty);
            let plan = SettingsPlan::of_file(&args, wanted).await?;
            if is_empty && plan.has_changes() && !confirmation.yes && !confirmation.dry_run {
                return Err(CliError::new(
                    Exit::BadInput,
                    "the file has no settings, so --prune would reset every key",
                )
                .advise("check the file, or confirm with --yes"));
            }
            plan.apply(confirmation, output).await?;
        }
    }
    Ok(())
}

/// The paths select the tenant.
fn client(target: &ClusterTarget) -> Result<ApiClient, CliError> {
    Ok(crate::device::client(target)?.for_tenant(None))
}

fn parse_assignments(words: &[String]) -> Result<BTreeMap<String, Option<String>>, CliError> {
    let (mut words, mut values) = (
        words.iter().map(String::as_str).filter(|word| *word != "="),
        BTreeMap::new(),
    );
    while let Some(word) = words.next() {
        let invalid = |reason: String| {
            CliError::new(Exit::Usage, reason).advise("write KEY VALUE or KEY=VALUE, and quote a value with spaces")
        };
        let pair = word.split_once('=').or_else(|| Some((word, words.next()?)));
        let (key, value) = pair.ok_or_else(|| invalid(format!("{word} has no value")))?;
        if values
            .insert(key.trim().to_owned(), Some(value.trim().to_owned()))
            .is_some()
        {
            return Err(invalid(format!("{key} is given twice")));
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_have_several_spellings() {
        let parse = |text: &str| parse_assignments(&Vec::from_iter(text.split(' ').map(str::to_owned))).ok();
        for text in ["a.b [{c=1}]", "a.b=[{c=1}]", "a.b = [{c=1}]"] {
            assert_eq!(json!(parse(text)), json!({ "a.b": "[{c=1}]" }), "{text}");
        }
        assert_eq!([parse("a.b 30 d"), parse("a.b=1 a.b=2")], [None, None]);
    }
}
