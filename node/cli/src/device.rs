//! `holdfast device …`: common device operations over the HTTP API.

mod bulk;
mod invoke;
mod keys;
mod list;
mod login;
mod password;
mod rejected;
pub mod series;
mod target;
mod trace;
mod undecided;
mod watch;

pub(super) use keys::DeviceKeySlot;
pub use target::ClusterTarget;
pub use undecided::warn_of_undecided_devices;
pub use watch::format_event;

use std::path::PathBuf;

use actors::device::RegistrationStatus;
use actors::id::DeviceId;
use clap::{Args, Subcommand, ValueEnum};
use node_api::client::{ApiClient, ApiResponse, ERASURE_WAIT};
use node_api::devices::DeviceUpdateBody;
use node_api::json_numbers;
use node_api::telemetry::{TelemetryItem, TelemetryList, TelemetryParams};
use node_api::twins::TwinUpdateBody;
use serde_json::value::RawValue;
use serde_json::{json, Value};

use super::failure::{CliError, Exit};
use super::messages;
use super::output::{self, Format, OutputMode};

/// A client that prints the warnings of the responses.
pub fn client(target: &node_local::access::ClusterAccess) -> Result<ApiClient, CliError> {
    Ok(node_local::access::client(target)?.on_warning(output::warning_unless_repeated))
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum StatusArg {
    Enabled,
    Disabled,
}

impl From<StatusArg> for RegistrationStatus {
    fn from(status: StatusArg) -> Self {
        match status {
            StatusArg::Enabled => Self::Enabled,
            StatusArg::Disabled => Self::Disabled,
        }
    }
}

#[derive(Args, Clone, Debug)]
pub struct DeviceArgs {
    /// Device id
    #[arg(value_name = "ID")]
    pub(super) id: String,
    #[command(flatten)]
    pub(super) target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct ConditionalDeviceArgs {
    #[command(flatten)]
    one: DeviceArgs,
    /// Apply only if the registration still has this etag
    #[arg(long)]
    etag: Option<String>,
}

#[derive(Subcommand, Clone, Debug)]
pub enum DeviceCommand {
    /// Register a new device
    #[command(
        after_help = "Example:\n  holdfast device create lamp-1 --dir /tmp/hf\n  holdfast device create plug-1 --profile tasmota \
             --password-file password.txt"
    )]
    Create {
        #[command(flatten)]
        one: DeviceArgs,
        /// Whether the device may connect
        #[arg(long, value_enum, default_value = "enabled")]
        status: StatusArg,
        /// Gateway device that may act for this device
        #[arg(long, value_name = "ID")]
        gateway: Option<String>,
        /// Profile that maps the device's own topics, such as tasmota; see `holdfast profile list`
        #[arg(long, value_name = "NAME", value_parser = crate::value_parsers::trimmed)]
        profile: Option<String>,
        /// File with the password with which the device logs in; `-` is standard input
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        #[command(flatten)]
        login: login::DeviceLoginArgs,
    },
    /// Show a device
    #[command(after_help = "Example:\n  holdfast device show lamp-1 --output json")]
    #[command(alias = "get")]
    Show(DeviceArgs),
    /// List devices, sorted by id
    #[command(
        after_help = "Example:\n  holdfast device list --where \"connected and tags.site = 'north'\" --limit 20\n  \
             holdfast device list --where \"not connected\" --select id,tags.site,reported.fw\n  holdfast device list \
             --count --by tags.site"
    )]
    List(list::DeviceListArgs),
    /// Register the devices of a CSV file, JSON Lines, or an export of Azure IoT Hub
    #[command(
        after_help = "Example:\n  holdfast device import devices.csv --generate-keys\n  holdfast device import \
             devices.csv --if-exists update --output csv\n  holdfast device import devices.csv --dry-run \
             --column-type desired.firmware=text\n\nThe file:\n  id,tags.site,desired.interval\n  \
             pump-1,north,60"
    )]
    Import(bulk::DeviceImportArgs),
    /// Write devices to a file that can be imported
    #[command(
        after_help = "Example:\n  holdfast device export devices.jsonl --credentials\n  holdfast device export --where \
             \"tags.site = 'north'\" --output csv"
    )]
    Export(bulk::DeviceExportArgs),
    /// Change a device's registration
    #[command(
        after_help = "Example:\n  holdfast device update lamp-1 --status disabled --etag 3\n  holdfast device update \
             meter-7 --gateway hub-1"
    )]
    Update {
        #[command(flatten)]
        device: ConditionalDeviceArgs,
        /// Whether the device may connect
        #[arg(long, value_enum, required_unless_present_any = [
            "gateway", "no_gateway", "profile", "no_profile", "password_file", "login", "login_token_file", "no_login",
        ])]
        status: Option<StatusArg>,
        /// Gateway device that may act for this device
        #[arg(long, value_name = "ID", conflicts_with = "no_gateway")]
        gateway: Option<String>,
        /// Remove the gateway device
        #[arg(long)]
        no_gateway: bool,
        /// Profile that maps the device's own topics; a change ends its connection
        #[arg(long, value_name = "NAME", conflicts_with = "no_profile", value_parser = crate::value_parsers::trimmed)]
        profile: Option<String>,
        /// Remove the profile
        #[arg(long)]
        no_profile: bool,
        /// File with a password that replaces the device's credentials and ends its connection; `-` is standard input
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        #[command(flatten)]
        login: login::DeviceLoginArgs,
        /// Remove the login name or token
        #[arg(long, conflicts_with_all = ["login", "login_token_file"])]
        no_login: bool,
    },
    /// Delete a device with its twin and telemetry
    #[command(after_help = "Example:\n  holdfast device delete lamp-1\n  holdfast device delete lamp-1 --erase")]
    Delete {
        #[command(flatten)]
        device: ConditionalDeviceArgs,
        /// Also erase its data from feeds, the archive, the audit log and all restores; without the permission
        /// data:erase, only from restores
        #[arg(long)]
        erase: bool,
    },
    /// Allow a device to connect
    #[command(after_help = "Example:\n  holdfast device enable lamp-1")]
    Enable(ConditionalDeviceArgs),
    /// Disconnect a device and reject its future connections
    #[command(after_help = "Example:\n  holdfast device disable lamp-1")]
    Disable(ConditionalDeviceArgs),
    /// Show a device's twin, or change its tags and desired properties
    #[command(
        after_help = "Example:\n  holdfast device twin lamp-1\n  holdfast device twin lamp-1 --desired \
             '{\"lit\": true, \"colour\": null}'\n  holdfast device twin lamp-1 --desired '{\"interval\": 5}' \
             --override\n\nPatches are JSON merge patches: null deletes."
    )]
    Twin {
        #[command(flatten)]
        one: DeviceArgs,
        /// Merge patch for the desired properties
        #[arg(long, value_name = "JSON", value_parser = json_object)]
        desired: Option<Value>,
        /// Merge patch for the tags
        #[arg(long, value_name = "JSON", value_parser = json_object)]
        tags: Option<Value>,
        /// Apply only if the twin still has this etag
        #[arg(long)]
        etag: Option<String>,
        /// Also override settings managed by a configuration, on this device only
        #[arg(long = "override", requires = "desired")]
        overrides: bool,
        /// Accept values that contradict the device's model
        #[arg(long)]
        force: bool,
    },
    /// Show or replace the credentials of a device
    Keys(keys::DeviceKeysArgs),
    /// Sign a temporary token with which a device can connect
    Token(keys::DeviceTokenArgs),
    /// Call a method on a connected device and print its response
    Invoke(invoke::InvokeArgs),
    /// Print live events of devices
    Watch(watch::DeviceWatchArgs),
    /// Read stored telemetry in order
    #[command(after_help = "Example:\n  holdfast device telemetry lamp-1 --after-seq 100 --limit 10 --output json")]
    Telemetry {
        #[command(flatten)]
        one: DeviceArgs,
        /// Only messages after this seq
        #[arg(long, value_name = "SEQ")]
        after_seq: Option<u64>,
        /// Only messages from this time on, such as 2026-03-01T08:00:00Z
        #[arg(long, value_name = "TIME")]
        from: Option<String>,
        /// Only messages before this time
        #[arg(long, value_name = "TIME")]
        to: Option<String>,
        /// The time that --from and --to compare; messages without a device time use the stored one [default: stored]
        #[arg(long, value_name = "SOURCE", value_parser = ["stored", "device"])]
        time: Option<String>,
        /// Maximum number of messages, 1 to 1000
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
    },
    /// List the messages of a device that were permanently rejected
    Rejected(rejected::RejectedArgs),
    /// Show a device's connection attempts, packets, refusals and commit times
    Trace(trace::DeviceTraceArgs),
    /// Show numeric telemetry as a time series with averages, minima and maxima
    Series(series::SeriesArgs),
    /// Queue a message for a device, whether it is connected or not
    #[command(
        after_help = "Example:\n  holdfast device send lamp-1 --payload '{\"blink\": 3}' --ttl 10m --property \
             urgent=yes\n  holdfast device send lamp-1 --file firmware-note.txt --message-id note-7\n  \
             holdfast device send plug-1 --name POWER --payload ON"
    )]
    Send(messages::SendMessageArgs),
    /// Show and change the message queue, dead letters and feedback of a device
    #[command(
        after_help = "Example:\n  holdfast device messages lamp-1\n  holdfast device messages lamp-1 dead-letters\n  \
             holdfast device messages lamp-1 replay note-7 --ttl 1h\n  holdfast device messages lamp-1 purge --all\n  \
             holdfast device messages lamp-1 feedback --limit 10"
    )]
    Messages(messages::MessageQueueArgs),
}

pub async fn run(command: DeviceCommand, format: Format) -> Result<(), CliError> {
    let output = match &command {
        // These commands handle the output format themselves because they support CSV.
        DeviceCommand::List(_) | DeviceCommand::Series(_) | DeviceCommand::Import(_) | DeviceCommand::Export(_) => {
            OutputMode::default()
        }
        _ => format.plain()?,
    };
    match command {
        DeviceCommand::Create {
            one,
            status,
            gateway,
            profile,
            password_file,
            login,
        } => {
            let client = client(&one.target)?;
            let body = DeviceUpdateBody {
                status: Some(status.into()),
                gateway: Some(parse_gateway(gateway)?),
                profile: profile.map(Some),
                password: password_file.as_deref().map(password::read).transpose()?,
                login_token: login.token()?,
                login: login.login.map(Some),
                login_token_hash: None,
            };
            show_device(output, &client.create_device(&one.id, &body).await?.raw);
        }
        DeviceCommand::Show(one) => show_device(output, &client(&one.target)?.device(&one.id).await?.raw),
        DeviceCommand::List(list) => list.run(format).await?,
        DeviceCommand::Import(import) => import.run(format).await?,
        DeviceCommand::Export(export) => export.run(format).await?,
        DeviceCommand::Update {
            device,
            status,
            gateway,
            no_gateway,
            profile,
            no_profile,
            password_file,
            login,
            no_login,
        } => {
            let gateway = parse_gateway(gateway)?;
            let patch = DeviceUpdateBody {
                status: status.map(Into::into),
                gateway: (gateway.is_some() || no_gateway).then_some(gateway),
                profile: (profile.is_some() || no_profile).then_some(profile),
                password: password_file.as_deref().map(password::read).transpose()?,
                login_token: login.token()?,
                login: (login.login.is_some() || no_login).then_some(login.login),
                login_token_hash: None,
            };
            update(device, patch, output).await?;
        }
        DeviceCommand::Enable(device) => update(device, status_patch(RegistrationStatus::Enabled), output).await?,
        DeviceCommand::Disable(device) => update(device, status_patch(RegistrationStatus::Disabled), output).await?,
        DeviceCommand::Delete { device, erase } => delete(device, erase, output).await?,
        DeviceCommand::Twin {
            one,
            desired,
            tags,
            etag,
            force,
            overrides,
        } => {
            let client = client(&one.target)?.forced(force);
            if desired.is_none() && tags.is_none() {
                show_twin(&one.id, &client.twin(&one.id).await?, output);
            } else {
                let patch = TwinUpdateBody {
                    tags: tags.as_ref().map(raw_json),
                    desired: desired.as_ref().map(raw_json),
                    reported: None,
                };
                show_twin(
                    &one.id,
                    &client.patch_twin(&one.id, &patch, overrides, etag).await?,
                    output,
                );
            }
        }
        DeviceCommand::Keys(keys) => keys.run(output).await?,
        DeviceCommand::Token(token) => token.run(output).await?,
        DeviceCommand::Invoke(call) => call.run(output).await?,
        DeviceCommand::Watch(watch) => watch.run(output).await?,
        DeviceCommand::Telemetry {
            one,
            after_seq,
            from,
            to,
            time,
            limit,
        } => {
            let by_device_time = time.as_deref() == Some("device");
            let is_filtered = after_seq.is_some() || from.is_some() || to.is_some();
            let params = TelemetryParams {
                after_seq: after_seq.map(|seq| seq.to_string()),
                from,
                to,
                time,
                ..TelemetryParams::default()
            };
            let client = client(&one.target)?;
            let page = match client.telemetry(&one.id, params, limit).await {
                Ok(page) => page,
                Err(error) => return Err(rejected::explain_unknown_device(&client, error, &one.id).await),
            };
            show_telemetry(output, by_device_time, &page);
            if page.body.items.is_empty() {
                rejected::explain_no_telemetry(&client, &one.id, is_filtered).await;
            }
        }
        DeviceCommand::Rejected(rejected) => rejected.run(output).await?,
        DeviceCommand::Trace(trace) => trace.run(output).await?,
        DeviceCommand::Series(series) => series.run(format).await?,
        DeviceCommand::Send(send) => messages::send(send, output).await?,
        DeviceCommand::Messages(queue) => messages::queue(queue, output).await?,
    }
    Ok(())
}

fn parse_gateway(gateway: Option<String>) -> Result<Option<DeviceId>, CliError> {
    let parse = |text: String| {
        DeviceId::parse_with_module(&text).map_err(|error| {
            CliError::new(Exit::BadInput, format!("{text:?} is not a valid device id"))
                .because(error)
                .advise("pass the id of the gateway device with --gateway")
        })
    };
    gateway.map(parse).transpose()
}

fn status_patch(status: RegistrationStatus) -> DeviceUpdateBody {
    DeviceUpdateBody {
        status: Some(status),
        ..DeviceUpdateBody::default()
    }
}

async fn update(device: ConditionalDeviceArgs, patch: DeviceUpdateBody, output: OutputMode) -> Result<(), CliError> {
    let ConditionalDeviceArgs { one, etag } = device;
    let client = client(&one.target)?;
    let response = client.update_device(&one.id, &patch, etag).await?;
    // A gateway may be created after its children, but the name is more likely misspelled.
    if let Some(Some(gateway)) = &patch.gateway {
        if client
            .device(gateway.as_str())
            .await
            .is_err_and(|error| error.status() == Some(404))
        {
            output::warn(&format!(
                "warning: there is no edge or device {gateway} yet; check the name"
            ));
        }
    }
    show_device(output, &response.raw);
    Ok(())
}

async fn delete(device: ConditionalDeviceArgs, erase: bool, output: OutputMode) -> Result<(), CliError> {
    let ConditionalDeviceArgs { one, etag } = device;
    let mut client = client(&one.target)?;
    if erase {
        client = client.with_deadline(ERASURE_WAIT * 3);
    }
    let response = client.delete_device(&one.id, erase, etag).await?;
    if erase && response.body.is_none() {
        output::warn(
            "warning: feeds, the archive and the audit log still hold the device's data; erasing it there needs the \
             permission data:erase and a finished upgrade",
        );
    }
    match output {
        OutputMode::Table => {
            let from = if erase && response.body.is_none() {
                ", also from every backup"
            } else {
                ""
            };
            output::line(&format!("device {} is deleted{from}", one.id));
            response.body.iter().for_each(super::erase::print_erasure);
        }
        OutputMode::Json => {
            let mut result = json!({"id": one.id, "deleted": true, "erased": erase, "receipt": response.receipt});
            if response.body.is_some() {
                result["erasure"] = response.raw;
            }
            output::json(&result);
        }
    }
    Ok(())
}

fn show_twin<T>(id: &str, response: &ApiResponse<T>, output: OutputMode) {
    if output == OutputMode::Table {
        if let Some(etag) = &response.etag {
            output::line(&format!("twin of {id}, etag {etag}"));
        }
    }
    // The twin is printed as JSON in both output formats.
    output::json(&response.raw);
}

pub(super) fn json_object(text: &str) -> Result<Value, String> {
    match serde_json::from_str(text) {
        Ok(Value::Object(_)) if json_numbers::quote_inexact(text) != text => {
            Err("contains a number with too many digits to send exactly; pass it as a quoted string".to_owned())
        }
        Ok(value @ Value::Object(_)) => Ok(value),
        Ok(_) => Err("must be a JSON object, such as '{\"lit\": true}'".to_owned()),
        Err(error) => Err(format!("is not valid JSON: {error}")),
    }
}

pub(super) fn show_device(output: OutputMode, device: &Value) {
    if output == OutputMode::Json {
        return output::json(device);
    }
    let Value::Object(fields) = device else {
        return output::line(&display_value(device));
    };
    let rows = fields
        .iter()
        .map(|(name, value)| vec![name.clone(), display_value(value)]);
    output::table(&["field", "value"], rows.collect());
}

fn show_telemetry(output: OutputMode, by_device_time: bool, page: &ApiResponse<TelemetryList>) {
    if output == OutputMode::Json {
        return output::json(&page.raw);
    }
    let row = |item: &TelemetryItem| {
        let device_time = item.device_time.as_ref().filter(|_| by_device_time);
        vec![
            item.seq.to_string(),
            device_time.unwrap_or(&item.enqueued_at).clone(),
            item.stream.clone(),
            item.content_type.clone().unwrap_or_default(),
            display_payload(
                item.decoded.as_deref().or(item.body.as_deref()),
                item.body_base64.as_deref(),
            ),
        ]
    };
    let time = if by_device_time { "time" } else { "enqueued_at" };
    let header = ["seq", time, "stream", "content_type", "body"];
    output::table(&header, page.body.items.iter().map(row).collect());
    if let Some(warning) = decode_warning(&page.body.items) {
        output::warning(&warning);
    }
    if let Some(next) = page.body.next {
        output::line(&format!("more results: continue with --after-seq {next}"));
    }
}

/// The table has no column for `decode_error`.
fn decode_warning(items: &[TelemetryItem]) -> Option<String> {
    let mut errors = items
        .iter()
        .filter_map(|item| Some((item.seq, item.decode_error.as_ref()?)));
    let (seq, error) = errors.next()?;
    let (failed, total) = (1 + errors.count(), items.len());
    let mut text = format!("failed to decode {failed} of {total} messages; the first is seq {seq}: {error}");
    // The error can quote the payload.
    output::escape_controls(&mut text);
    Some(text)
}

/// Formats a payload that is either JSON or base64.
pub(super) fn display_payload(json: Option<&RawValue>, base64: Option<&str>) -> String {
    match json {
        Some(json) => display_value(&serde_json::from_str(json.get()).unwrap_or_default()),
        None => base64.unwrap_or_default().to_owned(),
    }
}

pub(super) fn raw_json(value: &Value) -> Box<RawValue> {
    serde_json::value::to_raw_value(value).expect("a JSON value always serializes")
}

/// Formats strings without quotes and other values as JSON.
pub(super) fn display_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}
