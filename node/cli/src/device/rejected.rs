//! `holdfast device rejected`: the messages of a device that were permanently rejected.

use clap::Args;
use reqwest::Method;

use super::{call, device_path, show_rows, DeviceArgs};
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
        let method = if self.clear { Method::DELETE } else { Method::GET };
        let path = device_path(&self.one.id, "/rejected");
        let body = call(&self.one.target, method, &path, vec![], None).await?.body;
        if output == OutputMode::Json {
            output::json(&body);
        } else if self.clear {
            output::line(&format!("records deleted: {}", body["cleared"]));
        } else if body["total"] == 0 {
            output::line(&format!("device {} has no rejected messages", self.one.id));
        } else {
            show_rows(&body, &COLUMNS, None);
            let shown = body["items"].as_array().map_or(0, Vec::len);
            output::line(&format!(
                "rejected in total: {}; shown: the last {shown}",
                body["total"]
            ));
        }
        Ok(())
    }
}
