//! `cluster token`: manages the time-limited tokens that allow new nodes to join.

use std::time::Duration;

use actors::wire::duration;
use clap::{Args, Subcommand};
use node_api::client::{ApiClient, ApiRequest};
use reqwest::Method;
use serde_json::{json, Value};

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::token::{RevocationSpec, RevokeArgs};

#[derive(Subcommand, Clone, Debug)]
pub enum JoinTokenCommand {
    /// Create a join token; it is shown only once
    #[command(
        after_help = "Example:\n  (umask 077; holdfast cluster token create --ttl 2h --dir /tmp/hf > join-token)\n\n\
             Only the token is written to standard output."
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
                done: "is revoked",
            };
            args.revoke(&revocation, output).await
        }
    }
}

/// Creates a join token and returns the response: `id`, `token`, `expires_at`.
///
/// # Errors
/// Fails if no node responds or the request is rejected.
pub(super) async fn create_token(client: &ApiClient, lifetime: Duration) -> Result<Value, CliError> {
    let request = ApiRequest {
        path: PATH,
        body: Some(("application/json", json!({ "ttl_secs": lifetime.as_secs() }))),
        ..ApiRequest::default()
    };
    Ok(client.send(Method::POST, request).await?.body)
}

/// # Errors
/// Fails if no node responds or the token does not exist.
pub(super) async fn revoke(client: &ApiClient, id: &str) -> Result<(), CliError> {
    let path = format!("{PATH}/{id}");
    let request = ApiRequest {
        path: &path,
        ..ApiRequest::default()
    };
    client.send(Method::DELETE, request).await?;
    Ok(())
}

async fn create(args: &CreateJoinTokenArgs, output: OutputMode) -> Result<(), CliError> {
    let lifetime = duration::parse(&args.ttl).map_err(|reason| {
        CliError::new(Exit::Usage, format!("{:?} is not a valid duration", args.ttl))
            .because(reason)
            .advise("use, for example, --ttl 2h")
    })?;
    if !TTL_SECS.contains(&lifetime.as_secs()) {
        return Err(
            CliError::new(Exit::Usage, format!("join token lifetime {} is out of range", args.ttl))
                .because("anyone who has the token can add a node")
                .advise("use a --ttl from 60s to 7d"),
        );
    }
    let created = create_token(&client(&args.target)?, lifetime).await?;
    match output {
        OutputMode::Json => output::json(&created),
        OutputMode::Table => {
            output::line(created["token"].as_str().unwrap_or_default());
            let until = created["expires_at"].as_str().unwrap_or("?");
            // Goes to stderr so that stdout can be redirected to a token file.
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
