//! `holdfast console`: a link that signs its reader in at the console.

use clap::Args;
use reqwest::Method;
use serde_json::Value;

use super::api::{ApiClient, ApiRequest};
use super::cluster::{view, ClusterDirectory};
use super::device::{client, ClusterTarget};
use super::failure::CliError;
use super::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  holdfast console --dir /tmp/hf\n\nStandard output is the link alone. Whoever opens it may do what the token may that asked for it."
)]
pub struct ConsoleArgs {
    #[command(flatten)]
    target: ClusterTarget,
}

/// # Errors
/// Nobody answers, or the token is not valid.
pub async fn run(args: ConsoleArgs, output: OutputMode) -> Result<(), CliError> {
    let link = link(&client(&args.target)?).await?;
    match output {
        OutputMode::Json => output::json(&link),
        OutputMode::Table => {
            output::line(link["url"].as_str().unwrap_or_default());
            let until = link["until"].as_str().unwrap_or("?");
            output::warn(&format!("it signs in once, until {until}"));
        }
    }
    Ok(())
}

async fn link(client: &ApiClient) -> Result<Value, CliError> {
    let request = ApiRequest {
        path: "/api/v1/session/link",
        ..ApiRequest::default()
    };
    Ok(client.send(Method::POST, request).await?.body)
}

/// To the first node of a local cluster that answers; `None`: there is none, or it is of a version without a console.
pub async fn local_link(directory: &ClusterDirectory) -> Option<String> {
    for node in &directory.file.nodes {
        if let Ok(link) = link(&view::client(directory, node).ok()?).await {
            return Some(link["url"].as_str()?.to_owned());
        }
    }
    None
}

/// As [`local_link`], for who cannot wait otherwise.
pub fn local_link_blocking(directory: &ClusterDirectory) -> Option<String> {
    super::block_on(async { Ok(local_link(directory).await) }).ok()?
}
