//! `holdfast device rejected`: the messages of a device that were permanently rejected.

use clap::Args;
use node_api::client::{ApiClient, ClientError};
use node_api::rejections::RejectedMessageItem;

use super::{client, DeviceArgs};
use crate::failure::CliError;
use crate::output::{self, OutputMode};

const COLUMNS: [&str; 6] = ["at", "topic", "reason", "detail", "payload_bytes", "payload_start"];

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
    let command = format!("`holdfast device rejected {}`", crate::shell::quote(id));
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
        None => format!(
            "no telemetry found, and no rejected messages; the device must publish to devices/{id}/telemetry with \
             its id as the client id, and with QoS 0 or 1\nif the node closes its connection, `holdfast dev` prints \
             why, and so does `holdfast device trace {}`",
            crate::shell::quote(id)
        ),
    });
}

/// A client that publishes to a device's topic with another client id does not register that device.
pub fn explain_unknown_device(error: ClientError, id: &str) -> CliError {
    let is_unknown = matches!(&error, ClientError::Status(response) if response.is("device-not-found"));
    let mut failure = CliError::from(error);
    if is_unknown {
        failure.advice += &format!(
            "\nan MQTT client must connect with the device id as its client id (mosquitto: -i {}); otherwise its \
             messages are rejected: `holdfast dev` prints them, and `holdfast device rejected CLIENT_ID` lists them",
            crate::shell::quote(id)
        );
    }
    failure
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
