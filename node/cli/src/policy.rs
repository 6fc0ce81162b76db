//! `holdfast policy …`: manages the shared access policies with which applications using an Azure IoT Hub SDK
//! authenticate.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use actors::wire::text;
use clap::{Args, Subcommand, ValueEnum};
use reqwest::Method;
use serde_json::{json, Map, Value};

use super::device::{call, escape, ClusterTarget, DeviceKeySlot, JSON};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

#[derive(Subcommand, Clone, Debug)]
pub enum PolicyCommand {
    /// Create a shared access policy and print its connection string
    #[command(
        after_help = "Examples:\n  holdfast policy create iothubowner --dir /tmp/hf\n  holdfast policy create \
             dashboard --right ServiceConnect\n  holdfast policy create service --keys keys-of-the-old-hub.txt"
    )]
    Create {
        #[command(flatten)]
        one: PolicyNameArgs,
        /// Right to grant; may be repeated [default: the rights of Azure's policy of the same name]
        #[arg(long = "right", value_enum, value_name = "RIGHT")]
        rights: Vec<RightArg>,
        /// Import the two keys (base64, one per line) from this file instead of generating them; - reads standard input
        #[arg(long, value_name = "FILE")]
        keys: Option<PathBuf>,
    },
    /// List policies, without their keys
    #[command(after_help = "Example:\n  holdfast policy list --dir /tmp/hf")]
    List(ClusterTarget),
    /// Print the connection string of a policy; the access is audited
    #[command(
        after_help = "Examples:\n  holdfast policy show service --dir /tmp/hf\n  holdfast policy show service --event-hub"
    )]
    Show {
        #[command(flatten)]
        one: PolicyNameArgs,
        /// Print the Event Hubs-compatible connection string instead
        #[arg(long)]
        event_hub: bool,
    },
    /// Replace one key of a policy; the other key stays valid
    #[command(after_help = "Example:\n  holdfast policy rotate service secondary --dir /tmp/hf")]
    Rotate {
        #[command(flatten)]
        one: PolicyNameArgs,
        /// Key to replace
        #[arg(value_enum, value_name = "WHICH")]
        which: DeviceKeySlot,
    },
    /// Delete a policy; tokens signed with its keys are rejected from then on
    #[command(after_help = "Example:\n  holdfast policy delete service --dir /tmp/hf")]
    Delete(PolicyNameArgs),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "PascalCase")]
pub enum RightArg {
    /// Read device registrations, without their keys
    RegistryRead,
    /// Read, create, update and delete devices and their keys
    #[value(alias = "RegistryWrite")]
    RegistryReadWrite,
    /// Twins, methods and messages
    ServiceConnect,
    /// Allow devices to connect with a policy key instead of their own
    DeviceConnect,
}

#[derive(Args, Clone, Debug)]
pub struct PolicyNameArgs {
    /// Policy name, such as `iothubowner` or `service`
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    target: ClusterTarget,
}

const PATH: &str = "/api/v1/policies";

/// # Errors
/// Returns the failure with its exit code.
pub async fn run(command: PolicyCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        PolicyCommand::Create { one, rights, keys } => {
            let mut body = Map::new();
            if !rights.is_empty() {
                let names = rights.iter().map(name_of).collect::<Vec<_>>();
                body.insert("rights".into(), json!(names));
            }
            if let Some(file) = keys {
                let [primary, secondary] = read_keys(&file)?;
                body.insert("primary_key".into(), json!(primary));
                body.insert("secondary_key".into(), json!(secondary));
            }
            let body = Some((JSON, Value::Object(body)));
            let created = call(&one.target, Method::PUT, &path(&one.name, ""), vec![], body).await?;
            let which = DeviceKeySlot::Primary;
            print_connection_string(&created.body, (which, connection_string(which)), output);
        }
        PolicyCommand::List(target) => {
            let body = call(&target, Method::GET, PATH, vec![], None).await?.body;
            match output {
                OutputMode::Json => output::json(&body),
                OutputMode::Table => list(&body),
            }
        }
        PolicyCommand::Show { one, event_hub } => {
            let shown = call(&one.target, Method::GET, &path(&one.name, "/keys"), vec![], None).await?;
            let string = if event_hub {
                "event_hub_connection_string"
            } else {
                connection_string(DeviceKeySlot::Primary)
            };
            print_connection_string(&shown.body, (DeviceKeySlot::Primary, string), output);
        }
        PolicyCommand::Rotate { one, which } => {
            let body = Some((JSON, json!({ "key": which.name() })));
            let changed = call(&one.target, Method::POST, &path(&one.name, "/rotate"), vec![], body).await?;
            print_connection_string(&changed.body, (which, connection_string(which)), output);
        }
        PolicyCommand::Delete(one) => {
            call(&one.target, Method::DELETE, &path(&one.name, ""), vec![], None).await?;
            match output {
                OutputMode::Json => output::json(&json!({ "name": one.name, "deleted": true })),
                OutputMode::Table => output::line(&format!(
                    "policy {} is deleted; tokens signed with it are now rejected",
                    one.name
                )),
            }
        }
    }
    Ok(())
}

fn name_of(right: &RightArg) -> String {
    let value = right.to_possible_value().expect("no right is hidden");
    value.get_name().to_owned()
}

fn path(name: &str, suffix: &str) -> String {
    format!("{PATH}/{}{suffix}", escape(name))
}

fn connection_string(which: DeviceKeySlot) -> &'static str {
    match which {
        DeviceKeySlot::Primary => "connection_string",
        DeviceKeySlot::Secondary => "secondary_connection_string",
    }
}

/// Prints only the connection string to stdout, so that it can be piped. The rights go to stderr.
fn print_connection_string(policy: &Value, (which, string): (DeviceKeySlot, &str), output: OutputMode) {
    if output == OutputMode::Json {
        return output::json(policy);
    }
    match policy[string].as_str() {
        Some(string) => output::line(string),
        None => {
            let key = format!("{}_key", which.name());
            output::line(policy[key.as_str()].as_str().unwrap_or_default());
            output::warn("this hub has no host name yet: set azure.hub_hosts, or the tenant's host");
        }
    }
    let rights = policy["rights"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let rights = rights.collect::<Vec<_>>().join(", ");
    output::warn(&format!(
        "policy {}: {rights}",
        policy["name"].as_str().unwrap_or_default()
    ));
}

fn list(body: &Value) {
    let items = body["items"].as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let row = |item: &Value| {
        let rights = item["rights"].as_array().into_iter().flatten().map(text);
        let rights = rights.collect::<Vec<_>>().join(" ");
        let rest = ["created_by", "updated_at"].map(|name| text(&item[name]));
        [&[text(&item["name"]), rights], &rest[..]].concat()
    };
    output::table(
        &["policy", "rights", "created by", "keys updated"],
        items.iter().map(row).collect(),
    );
}

/// Maximum number of bytes read from a key file.
const KEYS_BYTES_MAX: u64 = 64 * 1024;

/// Reads two keys, one per line.
fn read_keys(file: &Path) -> Result<[String; 2], CliError> {
    let mut bytes = Vec::new();
    let read = match file == Path::new("-") {
        true => std::io::stdin().take(KEYS_BYTES_MAX).read_to_end(&mut bytes),
        false => std::fs::File::open(file).and_then(|file| file.take(KEYS_BYTES_MAX).read_to_end(&mut bytes)),
    };
    let name = file.display();
    let unreadable = || CliError::new(Exit::BadInput, format!("{name} cannot be read"));
    read.map_err(|error| unreadable().because(error))?;
    let text = text::decode(&bytes).map_err(|error| unreadable().because(error))?;
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    <[String; 2]>::try_from(lines.map(str::to_owned).collect::<Vec<_>>()).map_err(|lines| {
        CliError::new(Exit::BadInput, format!("{name} has {} lines", lines.len()))
            .advise("put the primary key on the first line and the secondary key on the second, both in base64")
    })
}
