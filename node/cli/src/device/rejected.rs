//! `holdfast device rejected`: the messages of a device that were permanently rejected.

use clap::Args;
use node_api::client::{ApiClient, ClientError};
use node_api::query::{DeviceListItems, DeviceListParams};
use node_api::rejections::RejectedMessageItem;

use super::{client, DeviceArgs};
use crate::failure::CliError;
use crate::output::{self, OutputMode};
use crate::shell::quote;

const COLUMNS: [&str; 6] = ["at", "topic", "reason", "detail", "payload_bytes", "payload_start"];
/// The search for the sender of a rejected message needs one request per device, so it omits larger tenants.
const SEARCHED_DEVICES_MAX: u32 = 50;

#[derive(Args, Clone, Debug)]
#[command(after_help = "Example:\n  holdfast device rejected lamp-1\n  holdfast device rejected lamp-1 --clear")]
pub struct RejectedArgs {
    #[command(flatten)]
    one: DeviceArgs,
    /// Delete the list instead of showing it
    #[arg(long)]
    clear: bool,
}

impl RejectedArgs {
    pub async fn run(self, output: OutputMode) -> Result<(), CliError> {
        let (client, id) = (client(&self.one.target)?, &self.one.id);
        if self.clear {
            let response = client.clear_rejected_messages(id).await?;
            output.print_line(&response.raw, &format!("records deleted: {}", response.body.cleared));
            return Ok(());
        }
        let response = client.rejected_messages(id).await?;
        let (total, items) = (response.body.total, response.body.items);
        if output == OutputMode::Json {
            output::json(&response.raw);
        } else if total == 0 {
            output::line(&format!("device {id} has no rejected messages"));
        } else {
            let shown = items.len();
            output::table(&COLUMNS, items.into_iter().map(row).collect());
            output::line(&format!("showing the last {shown} of {total} rejected messages"));
        }
        Ok(())
    }
}

/// Points to the device's rejected messages, on standard error.
pub async fn explain_no_telemetry(client: &ApiClient, id: &str, is_filtered: bool) {
    let command = format!("`holdfast device rejected {}`", quote(id));
    // The node may be older, or the token may lack the permission.
    let Ok(response) = client.rejected_messages(id).await else {
        return output::warn(&format!("no telemetry found; {command} lists rejected messages"));
    };
    let total = response.body.total;
    output::warn(&match response.body.items.last() {
        Some(last) => format!(
            "no telemetry found, but this device has rejected messages ({total}); the last one was on {:?}: {}\n\
             list them with {command}",
            last.topic,
            last.detail.replace(char::is_control, " ")
        ),
        None if is_filtered => return,
        None => match explain_other_sender(client, id).await {
            Some(explanation) => format!("no telemetry found; {explanation}"),
            None => format!(
                "no telemetry found, and no rejected messages; {}\nif the node rejects or closes its connection, the \
                 output of `holdfast dev` shows why, and so does `holdfast device trace {}`",
                expected_topics(client, id).await,
                quote(id)
            ),
        },
    });
}

async fn expected_topics(client: &ApiClient, id: &str) -> String {
    match client.device(id).await.ok().and_then(|device| device.body.profile) {
        Some(profile) => format!(
            "its profile may send its messages to the twin or to its children; see `holdfast profile show {}`",
            quote(&profile)
        ),
        None => format!("the device must publish to devices/{id}/telemetry with its id as the client id"),
    }
}

/// A client that publishes to a device's topic with another client id does not register that device.
pub async fn explain_unknown_device(client: &ApiClient, error: ClientError, id: &str) -> CliError {
    let is_unknown = matches!(&error, ClientError::Status(response) if response.is("device-not-found"));
    let mut failure = CliError::from(error);
    if is_unknown {
        failure.advice = match explain_other_sender(client, id).await {
            Some(explanation) => explanation,
            None => format!(
                "{}\nan MQTT client must connect with the device id as its client id (mosquitto: -i {}); otherwise \
                 its connection or its messages are rejected, as the output of `holdfast dev` shows",
                failure.advice,
                quote(id)
            ),
        };
    }
    failure
}

/// Names the client whose message for the device `id` was rejected most recently. Such a message is recorded for its
/// sender, whose id a client library may have chosen at random.
async fn explain_other_sender(client: &ApiClient, id: &str) -> Option<String> {
    let page = client.list_devices(DeviceListParams::default(), SEARCHED_DEVICES_MAX);
    let page = page.await.ok()?.body;
    let (DeviceListItems::Devices(devices), None) = (page.items, page.next) else {
        return None;
    };
    let prefix = format!("devices/{id}/");
    let mut found = Vec::new();
    for device in devices {
        let items = client.rejected_messages(&device.id).await.ok()?.body.items;
        let last = items.into_iter().rfind(|item| item.topic.starts_with(&prefix));
        found.extend(last.map(|item| (item.at, device.id, item.topic, item.reason, item.detail)));
    }
    let (_, sender, topic, reason, detail) = found.into_iter().max()?;
    let cause = if reason == "foreign_topic" {
        format!(
            "because it came from the client id {sender:?}; connect with the device id as the client id (mosquitto: \
             -i {})",
            quote(id)
        )
    } else {
        // A gateway may publish for its child.
        format!(
            "from the client id {sender:?}: {}",
            detail.replace(char::is_control, " ")
        )
    };
    Some(format!(
        "a message on {topic:?} was rejected, {cause}\nlist the rejected messages with `holdfast device rejected {}`",
        quote(&sender)
    ))
}

fn row(item: RejectedMessageItem) -> Vec<String> {
    vec![
        item.at,
        item.topic,
        item.reason,
        item.detail,
        item.payload_bytes.to_string(),
        item.payload_start,
    ]
}
