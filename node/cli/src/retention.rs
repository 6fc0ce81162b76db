//! `holdfast retention …`: manages the retention policies of the archive.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use node_api::archive::ArchiveState;
use node_api::client::{ClientError, LONG_OPERATION_TIMEOUT};
use node_api::retention::{ExpiryPreview, RetentionPolicySpec, RetentionPolicyView, RetentionPutParams, RollupSpec};
use serde_json::{json, Value};

use super::device::{client, ClusterTarget};
use super::failure::{CliError, Exit};
use super::job::document;
use super::output::{self, OutputMode};
use super::value_parsers;

#[derive(Subcommand, Clone, Debug)]
pub enum RetentionCommand {
    /// Create or replace a retention policy
    #[command(alias = "create")]
    #[command(after_help = "Example:\n  holdfast retention put vibration.toml\n\n\
             The file:\n  where = \"stream = 'vibration'\"\n  keep = \"90d\"\n  rollups = [{ every = \"1h\", keep = \
             \"10y\" }]\n  device_history = true")]
    Put {
        /// TOML or JSON file; - reads standard input. The policy name may precede it
        #[arg(value_name = "FILE", value_parser = value_parsers::path())]
        file: PathBuf,
        /// The file, if the first argument is the name
        #[arg(hide = true, conflicts_with = "name", value_parser = value_parsers::path())]
        named_file: Option<PathBuf>,
        /// Policy name [default: the name in the file, or the file's name]
        #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: Option<String>,
        /// Confirm a change that shortens retention
        #[arg(long)]
        yes: bool,
        /// Also apply the policy to the rows that are already archived under other policies
        #[arg(long)]
        archived: bool,
        /// Show what would be deleted, and change nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List retention policies in the order in which they are matched
    #[command(after_help = "Example:\n  holdfast retention list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Delete a retention policy; its files are kept and no longer expire
    #[command(after_help = "Example:\n  holdfast retention delete vibration")]
    Delete {
        /// Policy name
        #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

pub async fn run(command: RetentionCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        RetentionCommand::Put {
            named_file,
            file,
            name,
            yes,
            archived,
            dry_run,
            target,
        } => {
            let (name, policy) = match named_file {
                Some(named_file) => read(&named_file, Some(file.display().to_string()))?,
                None => read(&file, name)?,
            };
            // A preview of other data than the policy's own files reads that data.
            let client = client(&target)?.with_deadline(LONG_OPERATION_TIMEOUT);
            let options = RetentionPutParams {
                confirm: yes,
                archived,
                dry_run,
                timeout_ms: None,
            };
            let saved = client.put_retention_policy(&name, &policy, &options).await;
            let response = saved.map_err(|error| unconfirmed(&name, &error).unwrap_or_else(|| error.into()))?;
            if client
                .archive_status()
                .await
                .is_ok_and(|status| status.body.state == ArchiveState::Disabled)
            {
                output::warn("warning: the policy has no effect until archive.url is set");
            }
            output.print(&response.raw, || print_change(&response.body, dry_run));
        }
        RetentionCommand::List(target) => {
            let response = client(&target)?.list_retention_policies().await?;
            output.print(&response.raw, || print_policies(response.body.items));
        }
        RetentionCommand::Delete { name, target } => {
            client(&target)?.delete_retention_policy(&name).await?;
            match output {
                OutputMode::Json => output::json(&json!({ "deleted": name })),
                OutputMode::Table => output::line(&format!(
                    "retention policy {name} is deleted; its files no longer expire"
                )),
            }
        }
    }
    Ok(())
}

fn read(file: &Path, name: Option<String>) -> Result<(String, RetentionPolicySpec), CliError> {
    let mut fields = document::read(file, &document::retention_policy())?;
    let declared = fields.remove("name").and_then(|name| name.as_str().map(str::to_owned));
    let stem = file.file_stem().filter(|_| file.as_os_str() != "-");
    let name = name.or(declared).or_else(|| Some(stem?.to_string_lossy().into_owned()));
    let name = name.ok_or_else(|| {
        CliError::new(Exit::BadInput, "the retention policy has no name")
            .advise("add name = \"vibration\" to the file, or pass --name vibration")
    })?;
    let invalid = || CliError::new(Exit::BadInput, format!("{} is invalid", file.display()));
    // An empty policy would match every message.
    if fields.is_empty() {
        return Err(invalid()
            .because("it has no settings")
            .advise("set keep, for example to \"90d\" or \"forever\""));
    }
    let policy = serde_json::from_value(Value::Object(fields)).map_err(|error| invalid().because(error))?;
    Ok((name, policy))
}

/// The additional member of the problem `confirmation-required`.
#[derive(serde::Deserialize)]
struct UnconfirmedChange {
    expires: ExpiryPreview,
}

/// The error for a change that needs `--yes`, if that is why it failed.
fn unconfirmed(name: &str, error: &ClientError) -> Option<CliError> {
    let ClientError::Status(response) = error else {
        return None;
    };
    let UnconfirmedChange { expires } = serde_json::from_value(response.raw.clone()).ok()?;
    let summary = format!("this shortens the retention of policy {name}; nothing was changed");
    Some(
        CliError::new(Exit::BadInput, summary)
            .because(format!("{expires} would be deleted now, and the rest expires earlier"))
            .advise("repeat the command with --yes; deleted files cannot be restored from backups"),
    )
}

fn print_change(policy: &RetentionPolicyView, is_dry_run: bool) {
    let name = &policy.name;
    output::line(&match (policy.expires, is_dry_run) {
        (Some(expires), true) => format!("retention policy {name} would delete {expires}; nothing was changed"),
        (Some(expires), false) => format!("retention policy {name} is saved; {expires} will be deleted"),
        (None, _) => format!("retention policy {name} is saved"),
    });
    for place in &policy.remains {
        output::line(&format!("note: {place}"));
    }
}

fn print_policies(policies: Vec<RetentionPolicyView>) {
    let matches_all = policies.iter().any(|policy| policy.condition.is_none());
    let rollup = |rollup: &RollupSpec| {
        format!(
            "{} (keep {})",
            rollup.every,
            rollup.keep.as_deref().unwrap_or("forever")
        )
    };
    let row = |policy: RetentionPolicyView| {
        vec![
            policy.name,
            policy.condition.unwrap_or_default(),
            policy.keep,
            policy.rollups.iter().map(rollup).collect::<Vec<_>>().join(", "),
            policy.time_field,
            policy.updated_at,
            policy.by,
            if policy.device_history { "yes" } else { "no" }.to_owned(),
        ]
    };
    let header = [
        "NAME",
        "WHERE",
        "KEEP",
        "ROLLUPS",
        "TIME",
        "CHANGED",
        "BY",
        "DEVICE HISTORY",
    ];
    output::table(&header, policies.into_iter().map(row).collect());
    if !matches_all {
        output::line("messages that match no policy are kept forever");
    }
}
