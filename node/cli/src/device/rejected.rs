//! `holdfast device rejected`: the messages of a device that were permanently rejected.

use clap::Args;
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
