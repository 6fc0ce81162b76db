//! `holdfast console`: prints a single-use sign-in link for the web console.

use clap::Args;
use node_local::directory::ClusterDirectory;
use node_local::view;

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

pub async fn run(args: ConsoleArgs, output: OutputMode) -> Result<(), CliError> {
    let link = client(&args.target)?.create_sign_in_link().await?;
    output.print(&link.raw, || {
        output::line(&link.body.url);
        let until = &link.body.until;
        output::warn(&format!("the link can be used once and is valid until {until}"));
    });
    Ok(())
}

/// Link to the first responding node of a local cluster. Returns `None` if there is none or its version has no console.
pub async fn local_link(directory: &ClusterDirectory) -> Option<String> {
    for node in &directory.file.nodes {
        if let Ok(link) = view::client(directory, node).ok()?.create_sign_in_link().await {
            return Some(link.body.url);
        }
    }
    None
}

/// Blocking version of [`local_link`].
pub fn local_link_blocking(directory: &ClusterDirectory) -> Option<String> {
    super::block_on(async { Ok(local_link(directory).await) }).ok()?
}
