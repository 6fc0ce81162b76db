//! `cluster token`: manages the time-limited tokens that allow new nodes to join.

use actors::wire::duration;
use clap::{Args, Subcommand};
use node_local::invite::create_token;

use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};
use crate::token::{RevokeArgs, RevokedTokenKind};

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

const TTL_SECS: std::ops::RangeInclusive<u64> = 60..=7 * 24 * 3_600;

pub async fn run(command: JoinTokenCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        JoinTokenCommand::Create(args) => create(&args, output).await,
        JoinTokenCommand::List(args) => list(&args, output).await,
        JoinTokenCommand::Revoke(args) => args.revoke(RevokedTokenKind::Join, output).await,
    }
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
    output.print(&created.raw, || {
        output::line(created.body.token.as_deref().unwrap_or_default());
        let until = &created.body.expires_at;
        // Goes to stderr so that stdout can be redirected to a token file.
        output::warn(&format!(
            "valid until {until}; put it into cluster.join_token_file of the new node"
        ));
    });
    Ok(())
}

async fn list(args: &ListJoinTokensArgs, output: OutputMode) -> Result<(), CliError> {
    let tokens = client(&args.target)?.join_tokens().await?;
    if output == OutputMode::Json {
        output::json(&tokens.raw);
        return Ok(());
    }
    let rows = tokens.body.items.into_iter().map(|token| {
        let created_at = token.created_at.unwrap_or_else(|| "-".to_owned());
        vec![token.id, created_at, token.expires_at]
    });
    output::table(&["token", "created", "expires"], rows.collect());
    Ok(())
}
