//! `cluster token`: what lets new nodes join, for a while.

use std::time::Duration;

use actors::wire::duration;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{json, Value};

use crate::api::{ApiClient, ApiRequest};
use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::token::{RevocationSpec, RevokeArgs};

#[derive(Subcommand, Clone, Debug)]
pub enum JoinTokenCommand {
    /// Create a token; it is shown once
    #[command(
        after_help = "Example:\n  (umask 077; holdfast cluster token create --ttl 2h --dir /tmp/hf > join-token)\n\nStandard output is the token alone."
    )]
    Create(CreateJoinTokenArgs),
    /// List valid tokens, without their secrets
    #[command(after_help = "Example:\n  holdfast cluster token list --dir /tmp/hf")]
    List(ListJoinTokensArgs),
    /// Revoke a token
    #[command(after_help = "Example:\n  holdfast cluster token revoke 0a1b2c3d4e5f --dir /tmp/hf")]
    Revoke(RevokeArgs),
}

#[derive(Args, Clone, Debug)]
pub struct CreateJoinTokenArgs {
    /// How long the token is valid, from 60s to 7d
    #[arg(long, value_name = "TIME", default_value = "1h")]
    ttl: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct ListJoinTokensArgs {
    #[command(flatten)]
    target: ClusterTarget,
}

const PATH: &str = "/api/v1/cluster/tokens";
const TTL_SECS: std::ops::RangeInclusive<u64> = 60..=7 * 24 * 3_600;

pub async fn run(command: JoinTokenCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        JoinTokenCommand::Create(args) => create(&args, output).await,
        JoinTokenCommand::List(args) => list(&args, output).await,
        JoinTokenCommand::Revoke(args) => {
            let revocation = RevocationSpec {
                path: PATH,
                list: "holdfast cluster token list",
                done: "admits nobody any more",
            };
            args.revoke(&revocation, output).await
        }
    }
}

/// A new join token as the cluster tells of it: `id`, `token`, `expires_at`.
///
/// # Errors
/// Nobody answers, or it is refused.
pub(super) async fn create_token(client: &ApiClient, lifetime: Duration) -> Result<Value, CliError> {
    let request = ApiRequest {
        path: PATH,
        body: Some(("application/json", json!({ "ttl_secs": lifetime.as_secs() }))),
        ..ApiRequest::default()
    };
    Ok(client.send(Method::POST, request).await?.body)
}

/// # Errors
/// Nobody answers, or there is no token of this id.
pub(super) async fn revoke(client: &ApiClient, id: &str) -> Result<(), CliError> {
    let path = format!("{PATH}/{id}");
    let request = ApiRequest {
        path: &path,
        ..ApiRequest::default()
    };
    client.send(Method::DELETE, request).await.map(|_| ())
}

async fn create(args: &CreateJoinTokenArgs, output: OutputMode) -> Result<(), CliError> {
    let lifetime = duration::parse(&args.ttl).map_err(|reason| {
        CliError::new(Exit::Usage, format!("{:?} is no duration", args.ttl))
            .because(reason)
            .advise("write --ttl 2h")
    })?;
    if !TTL_SECS.contains(&lifetime.as_secs()) {
        return Err(
            CliError::new(Exit::Usage, format!("a join token cannot live for {}", args.ttl))
                .because("it admits whoever has it")
                .advise("write --ttl from 60s to 7d"),
        );
    }
    let created = create_token(&client(&args.target)?, lifetime).await?;
    match output {
        OutputMode::Json => output::json(&created),
        OutputMode::Table => {
            output::line(created["token"].as_str().unwrap_or_default());
            let until = created["expires_at"].as_str().unwrap_or("?");
            // Not beside the token, which may go into a file as it is.
            output::warn(&format!(
                "valid until {until}; put it into cluster.join_token_file of the new node"
            ));
        }
    }
    Ok(())
}

async fn list(args: &ListJoinTokensArgs, output: OutputMode) -> Result<(), CliError> {
    let body = client(&args.target)?.get(PATH).await?.body;
    if output == OutputMode::Json {
        output::json(&body);
        return Ok(());
    }
    let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
    let items = body["items"].as_array().cloned().unwrap_or_default();
    let rows = items
        .iter()
        .map(|item| vec![text(&item["id"]), text(&item["created_at"]), text(&item["expires_at"])]);
    output::table(&["token", "created", "expires"], rows.collect());
    Ok(())
}
