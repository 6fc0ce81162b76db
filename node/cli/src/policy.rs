//! `holdfast policy …`: manages the shared access policies with which applications using an Azure IoT Hub SDK
//! authenticate.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use actors::wire::text;
use clap::{Args, Subcommand, ValueEnum};
use node_api::client::ApiResponse;
use node_api::credentials::RotateBody;
use node_api::policies::{NewPolicy, PolicyView};
use serde_json::json;

use super::device::{client, ClusterTarget, DeviceKeySlot};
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

/// The connection string to print.
#[derive(Clone, Copy)]
enum ConnectionStringKind {
    Primary,
    Secondary,
    EventHub,
}

pub async fn run(command: PolicyCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        PolicyCommand::Create { one, rights, keys } => {
            let mut policy = NewPolicy {
                rights: rights.iter().map(name_of).collect(),
                ..NewPolicy::default()
            };
            if let Some(file) = keys {
                let [primary, secondary] = read_keys(&file)?;
                policy.primary_key = Some(primary);
                policy.secondary_key = Some(secondary);
            }
            let created = client(&one.target)?.create_policy(&one.name, &policy).await?;
            print_connection_string(&created, ConnectionStringKind::Primary, output)?;
        }
        PolicyCommand::List(target) => {
            let policies = client(&target)?.list_policies().await?;
            output.print(&policies.raw, || {
                let rows = policies.body.items.into_iter().map(row);
                output::table(&["policy", "rights", "created by", "keys updated"], rows.collect());
            });
        }
        PolicyCommand::Show { one, event_hub } => {
            let policy = client(&one.target)?.get_policy_keys(&one.name).await?;
            let kind = if event_hub {
                ConnectionStringKind::EventHub
            } else {
                ConnectionStringKind::Primary
            };
            print_connection_string(&policy, kind, output)?;
        }
        PolicyCommand::Rotate { one, which } => {
            let kind = match which {
                DeviceKeySlot::Primary => ConnectionStringKind::Primary,
                DeviceKeySlot::Secondary => ConnectionStringKind::Secondary,
            };
            let key = RotateBody::from(which);
            let rotated = client(&one.target)?.rotate_policy_key(&one.name, &key).await?;
            print_connection_string(&rotated, kind, output)?;
        }
        PolicyCommand::Delete(one) => {
            client(&one.target)?.delete_policy(&one.name).await?;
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

/// Prints only the connection string to stdout, so that it can be piped. The rights go to stderr.
fn print_connection_string(
    response: &ApiResponse<PolicyView>,
    kind: ConnectionStringKind,
    output: OutputMode,
) -> Result<(), CliError> {
    if output == OutputMode::Json {
        output::json(&response.raw);
        return Ok(());
    }
    let policy = &response.body;
    let Some(secrets) = &policy.secrets else {
        let summary = format!("the node returned policy {} without its keys", policy.name);
        return Err(CliError::new(Exit::Internal, summary));
    };
    let (connection_string, key) = match kind {
        ConnectionStringKind::Primary => (&secrets.connection_string, &secrets.primary_key),
        ConnectionStringKind::Secondary => (&secrets.secondary_connection_string, &secrets.secondary_key),
        ConnectionStringKind::EventHub => (&secrets.event_hub_connection_string, &secrets.primary_key),
    };
    match connection_string {
        Some(connection_string) => output::line(connection_string),
        None => {
            output::line(key);
            output::warn("this hub has no host name yet: set azure.hub_hosts, or the tenant's host");
        }
    }
    output::warn(&format!("policy {}: {}", policy.name, policy.rights.join(", ")));
    Ok(())
}

fn row(policy: PolicyView) -> Vec<String> {
    vec![
        policy.name,
        policy.rights.join(" "),
        policy.created_by,
        policy.updated_at,
    ]
}

/// Maximum number of bytes read from a key file.
const KEYS_BYTES_MAX: u64 = 64 * 1024;

/// Reads two keys, one per line.
fn read_keys(file: &Path) -> Result<[String; 2], CliError> {
    let mut bytes = Vec::new();
    let read = if file == Path::new("-") {
        std::io::stdin().take(KEYS_BYTES_MAX).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(file).and_then(|file| file.take(KEYS_BYTES_MAX).read_to_end(&mut bytes))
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
