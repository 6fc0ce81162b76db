//! `holdfast device invoke`: calls a method of a connected device.

use std::time::Duration;

use clap::Args;
use node_api::methods::MethodRequest;
use serde_json::Value;

use super::{client, display_payload, raw_json, DeviceArgs};
use crate::failure::CliError;
use crate::output::{self, OutputMode};

/// Time added to the call's timeout for the response to arrive.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  holdfast device invoke lamp-1 blink --payload '{\"times\": 3}' --timeout 5s\n\n\
         Prints the device's response. Calls are not stored: a call that was sent but got no response may or may not\n\
         have been executed (exit code 69)."
)]
pub struct InvokeArgs {
    #[command(flatten)]
    one: DeviceArgs,
    /// Method name
    #[arg(value_name = "NAME")]
    name: String,
    /// Payload of the call
    #[arg(long, value_name = "JSON", value_parser = any_json)]
    payload: Option<Value>,
    /// Accept values that contradict the device's model
    #[arg(long)]
    force: bool,
    /// How long to wait for the response, 1ms to 300s
    #[arg(long, default_value = "30s", value_parser = timeout)]
    timeout: Duration,
}

impl InvokeArgs {
    pub async fn run(self, output: OutputMode) -> Result<(), CliError> {
        let timeout_ms = u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX);
        let body = MethodRequest {
            payload: self.payload.as_ref().map(raw_json),
            timeout_ms: Some(timeout_ms),
        };
        let client = client(&self.one.target)?
            .with_deadline(self.timeout + GRACE)
            .forced(self.force);
        let response = client.invoke_method(&self.one.id, &self.name, &body).await?;
        output.print(&response.raw, || {
            let payload = display_payload(Some(&*response.body.payload), None);
            output::table(
                &["status", "payload"],
                vec![vec![response.body.status.to_string(), payload]],
            );
        });
        Ok(())
    }
}

fn any_json(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("is not valid JSON: {error}; quote strings, such as '\"now\"'"))
}

/// Parses a duration with a unit, or plain seconds.
fn timeout(text: &str) -> Result<Duration, String> {
    let time = text.parse().map(Duration::from_secs);
    let time = time.or_else(|_| actors::wire::duration::parse(text))?;
    if (Duration::from_millis(1)..=Duration::from_secs(300)).contains(&time) {
        Ok(time)
    } else {
        Err("must be 1ms to 300s".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_parse_with_units() {
        for (text, millis) in [
            ("30s", 30_000),
            ("500ms", 500),
            ("5m", 300_000),
            ("7", 7_000),
            ("1ms", 1),
        ] {
            assert_eq!(timeout(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for bad in ["", "s", "0s", "301s", "6m", "1h", "-1s", "1.5s"] {
            assert!(timeout(bad).is_err(), "{bad}");
        }
    }
}
