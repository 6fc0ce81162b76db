//! `holdfast token …`: manages the API tokens with which users and applications authenticate.

use actors::wire::duration;
use clap::{Args, Subcommand, ValueEnum};
use node_api::tokens::{ApiTokenView, NewApiToken};
use node_auth::access::permission::AccessRole;
use serde_json::json;

use super::device::{client, ClusterTarget};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};

#[derive(Subcommand, Clone, Debug)]
pub enum ApiTokenCommand {
    /// Create a token; it is shown only once
    #[command(
        after_help = "Example:\n  holdfast token create --name dashboard --role viewer --dir /tmp/hf\n  holdfast \
             token create --name ci --role developer --scope devices:read --scope telemetry:write --ttl 7d\n  \
             holdfast token create --name acme --role owner --tenant acme --dir /tmp/hf"
    )]
    Create(CreateApiTokenArgs),
    /// List tokens, without their secrets
    #[command(after_help = "Example:\n  holdfast token list --dir /tmp/hf")]
    List(ListApiTokensArgs),
    /// Revoke a token
    #[command(after_help = "Example:\n  holdfast token revoke 0a1b2c3d4e5f --dir /tmp/hf")]
    Revoke {
        /// Token id, as shown by `list`
        #[arg(value_name = "ID", required_unless_present = "subject", conflicts_with = "subject")]
        id: Option<String>,
        /// Revoke all sign-ins of the person with this subject or name at the identity provider
        #[arg(long, value_name = "TEXT")]
        subject: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum RoleArg {
    /// All permissions, including token management
    Owner,
    /// All permissions except issuing tokens
    Operator,
    /// Manage and use devices
    Developer,
    /// Read-only access to everything
    #[value(alias = "auditor")]
    Viewer,
}

#[derive(Args, Clone, Debug)]
pub struct CreateApiTokenArgs {
    /// Name of the token, 1 to 64 characters
    #[arg(long, value_name = "TEXT")]
    name: String,
    /// Role that determines the token's permissions
    #[arg(long, value_enum)]
    role: RoleArg,
    /// Limit the token to this permission of its role; may be repeated [default: all permissions of the role]
    #[arg(long = "scope", value_name = "PERMISSION")]
    scopes: Vec<String>,
    /// Token lifetime, from 60s to 366d
    #[arg(long, value_name = "TIME", default_value = "90d")]
    ttl: String,
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct ListApiTokensArgs {
    #[command(flatten)]
    target: ClusterTarget,
}

#[derive(Args, Clone, Debug)]
pub struct RevokeArgs {
    /// Token id, as shown by `list`
    #[arg(value_name = "ID")]
    id: String,
    #[command(flatten)]
    target: ClusterTarget,
}

pub async fn run(command: ApiTokenCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        ApiTokenCommand::Create(args) => create(&args, output).await,
        ApiTokenCommand::List(args) => list(&args, output).await,
        ApiTokenCommand::Revoke {
            subject: Some(subject),
            target,
            ..
        } => revoke_subject(&subject, &target, output).await,
        ApiTokenCommand::Revoke { id, target, .. } => {
            RevokeArgs {
                id: id.unwrap_or_default(),
                target,
            }
            .revoke(RevokedTokenKind::Api, output)
            .await
        }
    }
}

async fn create(args: &CreateApiTokenArgs, output: OutputMode) -> Result<(), CliError> {
    let lifetime = duration::parse(&args.ttl).map_err(|reason| {
        CliError::new(Exit::Usage, format!("{:?} is not a valid duration", args.ttl))
            .because(reason)
            .advise("use, for example, --ttl 90d")
    })?;
    let role = args.role.to_possible_value().expect("no role is hidden");
    let token = NewApiToken {
        name: args.name.clone(),
        role: AccessRole::stored_name(role.get_name()).to_owned(),
        scopes: args.scopes.clone(),
        ttl_secs: Some(lifetime.as_secs()),
    };
    let created = client(&args.target)?.create_api_token(&token).await?;
    output.print(&created.raw, || {
        output::line(created.body.token.as_deref().unwrap_or("-"));
        output::line(&format!(
            "token {} ({}) is valid until {}; it cannot be shown again",
            created.body.id,
            role.get_name(),
            created.body.expires_at
        ));
    });
    Ok(())
}

async fn list(args: &ListApiTokensArgs, output: OutputMode) -> Result<(), CliError> {
    let tokens = client(&args.target)?.list_api_tokens().await?;
    if output == OutputMode::Json {
        output::json(&tokens.raw);
        return Ok(());
    }
    let row = |token: ApiTokenView| {
        let scopes = if token.scopes.is_empty() {
            "all".to_owned()
        } else {
            token.scopes.join(" ")
        };
        let role = AccessRole::parse(&token.role).map_or(token.role, |known| known.display_name().to_owned());
        let tenant = token.tenant.unwrap_or_else(|| "-".to_owned());
        vec![
            token.id,
            token.name,
            tenant,
            role,
            scopes,
            token.created_by,
            token.expires_at,
            token.state,
        ]
    };
    let head = [
        "token",
        "name",
        "tenant",
        "role",
        "scopes",
        "created by",
        "expires",
        "state",
    ];
    output::table(&head, tokens.body.items.into_iter().map(row).collect());
    Ok(())
}

async fn revoke_subject(person: &str, target: &ClusterTarget, output: OutputMode) -> Result<(), CliError> {
    let (client, stored) = (client(target)?, cluster::catalog::sign_ins::stored_subject(person));
    let tokens = client.list_api_tokens().await?.body.items;
    let is_theirs = |it: &&ApiTokenView| {
        it.subject
            .as_ref()
            .is_some_and(|subject| *subject == stored || it.name.eq_ignore_ascii_case(person))
    };
    let ids: Vec<&String> = tokens.iter().filter(is_theirs).map(|it| &it.id).collect();
    if ids.is_empty() {
        return Err(CliError::new(Exit::BadInput, format!("{person:?} is not signed in"))
            .advise("`holdfast token list` shows names and subjects"));
    }
    for id in &ids {
        client.revoke_api_token(id).await?;
    }
    for token in tokens.iter().filter(|it| ids.contains(&&it.created_by)) {
        output::warn(&format!(
            "warning: they created token {} ({}), which is not revoked",
            token.id, token.name
        ));
    }
    output.print_line(&json!({ "revoked": ids }), &format!("sign-ins revoked: {}", ids.len()));
    Ok(())
}

/// The kind of token that a `revoke` command acts on.
#[derive(Clone, Copy)]
pub(super) enum RevokedTokenKind {
    Api,
    Join,
}

impl RevokeArgs {
    pub(super) async fn revoke(&self, kind: RevokedTokenKind, output: OutputMode) -> Result<(), CliError> {
        let id = &self.id;
        let is_valid = !id.is_empty() && id.chars().all(|c| c.is_ascii_alphanumeric());
        if !is_valid {
            let list = match kind {
                RevokedTokenKind::Api => "holdfast token list",
                RevokedTokenKind::Join => "holdfast cluster token list",
            };
            return Err(CliError::new(Exit::Usage, format!("{id:?} is not a valid token id"))
                .advise(format!("`{list}` shows the ids")));
        }
        let client = client(&self.target)?;
        match kind {
            RevokedTokenKind::Api => client.revoke_api_token(id).await?,
            RevokedTokenKind::Join => client.revoke_join_token(id).await?,
        };
        output.print_line(&json!({ "revoked": id }), &format!("token {id} is revoked"));
        Ok(())
    }
}
