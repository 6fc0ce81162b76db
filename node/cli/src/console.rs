//! `holdfast console`: prints a single-use sign-in link for the web console.

use clap::Args;
use node_api::client::{ApiClient, ApiRequest};
use reqwest::Method;
use serde_json::Value;

use super::cluster::{view, ClusterDirectory};
use super::device::{client, ClusterTarget};
use super::failure::CliError;
use super::output::{self, OutputMode};

#[derive(Args, Clone, Debug)]
#[command(after_help = "Example:\n  holdfast console --dir /tmp/hf\n\n\
         Only the link is written to standard output. It grants the permissions of the token that requested it.")]
pub struct ConsoleArgs {
    #[command(flatten)]
    target: ClusterTarget,
}

/// # Errors
/// Fails if no node responds or the token is invalid.
pub async fn run(args: ConsoleArgs, output: OutputMode) -> Result<(), CliError> {
    let link = link(&client(&args.target)?).await?;
    match output {
        OutputMode::Json => output::json(&link),
        OutputMode::Table => {
            output::line(link["url"].as_str().unwrap_or_default());
            let until = link["until"].as_str().unwrap_or("?");
            output::warn(&format!("the link can be used once and is valid until {until}"));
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

/// Link to the first responding node of a local cluster. Returns `None` if there is none or its version has no console.
pub async fn local_link(directory: &ClusterDirectory) -> Option<String> {
    for node in &directory.file.nodes {
        if let Ok(link) = link(&view::client(directory, node).ok()?).await {
            return Some(link["url"].as_str()?.to_owned());
        }
    }
    None
}

/// Blocking version of [`local_link`].
pub fn local_link_blocking(directory: &ClusterDirectory) -> Option<String> {
    super::block_on(async { Ok(local_link(directory).await) }).ok()?
}
