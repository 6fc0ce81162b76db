//! `holdfast job run`: starts a job from a file, from options, or from a file with options as overrides.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use node_api::job_spec::{FirmwareActionSpec, JobMessageSpec, JobMethodSpec, JobTwinSpec};
use node_api::json_numbers;
use serde::Serialize;
use serde_json::{Map, Value};

use super::{display, document, ids, watch};
use crate::device::{client, json_object, warn_of_undecided_devices, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::OutputMode;
use crate::value_parsers;

/// The node scans every device before it responds.
const DEADLINE: Duration = Duration::from_secs(60);
/// Maximum length of a generated job name.
const NAME_CHARS_MAX: usize = 128;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum JobDeviceStatusArg {
    Enabled,
    Disabled,
}

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Examples:\n  holdfast job run firmware.toml --dry-run\n  holdfast job run --where \"tags.site = \
         'north'\" --desired '{\"interval\": 30}' --watch\n  holdfast job run --devices pumps.csv --method reboot\n  \
         holdfast job run --where true --firmware sha256:9f2c… --version 2.4.1"
)]
pub struct JobRunArgs {
    /// TOML or JSON file that describes the job; - reads standard input
    #[arg(value_name = "FILE", value_parser = value_parsers::path())]
    file: Option<PathBuf>,
    #[command(flatten)]
    whom: JobSelectorArgs,
    #[command(flatten)]
    work: JobActionArgs,
    /// Job name [default: derived from the file name or the action]
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Deadline: a duration such as 7d, or a time such as 2026-03-01T08:00:00Z
    #[arg(long, value_name = "TIME", value_parser = value_parsers::trimmed)]
    until: Option<String>,
    /// Show how many devices are targeted and how many are offline, with examples, without starting the job
    #[arg(long, conflicts_with = "watch")]
    dry_run: bool,
    /// Accept values that contradict a device's model
    #[arg(long)]
    force: bool,
    /// Follow the job until it has ended
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
struct JobSelectorArgs {
    /// Select devices with an expression; true selects all
    #[arg(long = "where", value_name = "EXPRESSION", conflicts_with = "devices")]
    condition: Option<String>,
    /// Select devices from a list: one id per line, a CSV file with a `device` column, or - for standard input
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    devices: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
struct JobActionArgs {
    /// Merge patch for the desired properties
    #[arg(long, value_name = "JSON", value_parser = json_object)]
    desired: Option<Value>,
    /// Merge patch for the tags
    #[arg(long, value_name = "JSON", value_parser = json_object)]
    tags: Option<Value>,
    /// Method to call
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// Payload of the method
    #[arg(long, value_name = "JSON", requires = "method", value_parser = any_json)]
    payload: Option<Value>,
    /// Message to queue, as text or JSON
    #[arg(long, value_name = "TEXT", value_parser = message_text)]
    message: Option<String>,
    /// Digest of the firmware to install, from `holdfast artifact list`: sha256:…
    #[arg(long, value_name = "DIGEST", requires = "version", value_parser = value_parsers::trimmed)]
    firmware: Option<String>,
    /// Version that a device reports when it runs this firmware
    #[arg(long, value_name = "VERSION", requires = "firmware")]
    version: Option<String>,
    /// Whether the devices may connect
    #[arg(long, value_enum)]
    status: Option<JobDeviceStatusArg>,
    /// Delete the devices with their twins and telemetry
    #[arg(long)]
    delete: bool,
}

fn any_json(text: &str) -> Result<Value, String> {
    let value = serde_json::from_str(text)
        .map_err(|error| format!("is not valid JSON: {error}; quote strings, such as '\"now\"'"))?;
    json_numbers::check(text)?;
    Ok(value)
}

/// The message as JSON, if it is an object or an array.
fn json_message(text: &str) -> Option<Value> {
    let is_json = text.trim_start().starts_with(['{', '[']);
    serde_json::from_str(text).ok().filter(|_| is_json)
}

fn message_text(text: &str) -> Result<String, String> {
    if json_message(text).is_some() {
        json_numbers::check(text)?;
    }
    Ok(text.to_owned())
}

fn to_json(action: impl Serialize) -> Value {
    serde_json::to_value(action).expect("an action consists of JSON values")
}

impl JobActionArgs {
    /// The specified actions, in the format of the `do` key.
    fn actions(&self) -> Map<String, Value> {
        let mut actions = Map::new();
        let mut add = |name: &str, value: Option<Value>| actions.extend(value.map(|value| (name.to_owned(), value)));
        match (&self.desired, &self.tags) {
            (Some(desired), Some(tags)) => add(
                "twin",
                Some(to_json(JobTwinSpec {
                    tags: Some(tags.clone()),
                    desired: Some(desired.clone()),
                })),
            ),
            (desired, tags) => {
                add("desired", desired.clone());
                add("tags", tags.clone());
            }
        }
        let method = self.method.as_ref().map(|name| JobMethodSpec {
            name: name.clone(),
            payload: self.payload.clone(),
            timeout: None,
        });
        add("method", method.map(to_json));
        let message = self.message.as_ref().map(|text| JobMessageSpec {
            body: json_message(text).unwrap_or_else(|| text.as_str().into()),
            ..JobMessageSpec::default()
        });
        add("message", message.map(to_json));
        let firmware = self.firmware.clone().zip(self.version.clone());
        let firmware = firmware.map(|(artifact, version)| FirmwareActionSpec {
            artifact,
            version,
            ..FirmwareActionSpec::default()
        });
        add("firmware", firmware.map(to_json));
        add(
            "status",
            self.status.map(|status| match status {
                JobDeviceStatusArg::Enabled => "enabled".into(),
                JobDeviceStatusArg::Disabled => "disabled".into(),
            }),
        );
        add("delete", self.delete.then_some(Value::Bool(true)));
        actions
    }
}

impl JobRunArgs {
    pub async fn run(self, output: OutputMode) -> Result<u8, CliError> {
        let job = self.job()?;
        let client = client(&self.target)?.with_deadline(DEADLINE).forced(self.force);
        warn_of_undecided_devices(&client, job.get("where").and_then(Value::as_str), None).await;
        if self.dry_run {
            // The node reads every device that the job targets.
            let client = client.with_deadline(std::time::Duration::from_secs(65));
            let preview = client.dry_run_job(&job).await?;
            display::dry_run(output, &preview);
            return Ok(Exit::Success as u8);
        }
        let created = client.create_job(&job).await?;
        if self.watch {
            return watch::watch(&client, &created.body.id, output).await;
        }
        display::created(output, &created);
        Ok(Exit::Success as u8)
    }

    /// Builds the job from the file, with options overriding its keys.
    fn job(&self) -> Result<Map<String, Value>, CliError> {
        let mut job = match &self.file {
            Some(file) => document::read(file, &document::job())?,
            None => Map::new(),
        };
        let work = self.work.actions();
        if work.len() > 1 {
            let names: Vec<&str> = work.keys().map(String::as_str).collect();
            return Err(CliError::new(
                Exit::Usage,
                format!(
                    "a job can have only one action, but {} were specified",
                    names.join(" and ")
                ),
            )
            .advise("start a separate job for each action"));
        }
        if !work.is_empty() {
            job.insert("do".into(), work.into());
        }
        self.whom.apply_to(&mut job)?;
        if !job.contains_key("do") {
            return Err(CliError::new(Exit::Usage, "no action was specified")
                .advise("pass a file, or --desired, --method, --message or --firmware; --help lists all actions"));
        }
        if !job.contains_key("where") && !job.contains_key("devices") {
            return Err(CliError::new(Exit::Usage, "no devices were selected")
                .advise("pass --where \"tags.site = 'north'\" or --devices FILE; --where true selects all devices"));
        }
        if let Some(until) = &self.until {
            job.insert("until".into(), until.as_str().into());
        }
        if let Some(name) = &self.name {
            job.insert("name".into(), name.as_str().into());
        }
        if !job.contains_key("name") {
            let name = self.file.as_deref().and_then(stem).unwrap_or_else(|| title(&job["do"]));
            job.insert("name".into(), name.into());
        }
        Ok(job)
    }
}

impl JobSelectorArgs {
    fn apply_to(&self, job: &mut Map<String, Value>) -> Result<(), CliError> {
        let selector = match (&self.condition, &self.devices) {
            (Some(condition), _) => ("where", Value::from(condition.as_str())),
            (None, Some(file)) => ("devices", ids::read(file, ids::PartialPage::Warn)?.into()),
            (None, None) => return Ok(()),
        };
        job.remove("where");
        job.remove("devices");
        job.insert(selector.0.into(), selector.1);
        Ok(())
    }
}

fn stem(file: &Path) -> Option<String> {
    let stem = file.file_stem()?.to_str()?;
    (stem != "-").then(|| stem.chars().take(NAME_CHARS_MAX).collect())
}

/// Generates a job name from its action.
fn title(work: &Value) -> String {
    let kind = work
        .as_object()
        .and_then(|work| work.keys().next())
        .map_or("", String::as_str);
    let part = |pointer: &str| work.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let title = match kind {
        "method" => format!("call {}", part("/method/name")),
        "firmware" => format!("firmware {}", part("/firmware/version")),
        "status" => format!("status {}", part("/status")),
        "delete" => "delete".to_owned(),
        "message" => "message".to_owned(),
        _ => format!("{kind} {}", work[kind]),
    };
    title.chars().take(NAME_CHARS_MAX).collect()
}
