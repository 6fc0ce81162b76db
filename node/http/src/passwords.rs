//! Converts the password in a request into the credentials to store.

use actors::device::{DeviceCredentials, PasswordHash};
use actors::id::DeviceKey;
use actors::level::Level;
use node_api::credentials::DevicePassword;
use node_auth::access::permission::Permission;
use node_auth::login::PasswordHashError;
use tokio::time::Instant;

use super::auth::require_permission;
use super::context::HttpRequestContext;
use super::credentials::read_unaudited;
use super::enrollments::invalid_field;
use super::problem::{AccessKind, HttpProblem, ProblemKind};

/// Fails unless all nodes and the tenant's standby can store a password. Call it once per request.
pub(super) async fn require_level(context: &HttpRequestContext) -> Result<(), HttpProblem> {
    if context.app.backend.level() < Level::PROFILES {
        let detail =
            "passwords need a finished upgrade: upgrade all nodes, then run `holdfast cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    crate::standby_level::require(context, "a password", Level::PROFILES).await
}

/// Takes either a password or the hash from an export. `current` is kept if it has the same password.
pub(super) async fn credentials(
    context: &HttpRequestContext,
    (password, hash): (Option<&DevicePassword>, Option<&str>),
    current: Option<&DeviceCredentials>,
) -> Result<DeviceCredentials, HttpProblem> {
    let hash = match (password, hash) {
        (Some(password), None) => hash_of(context, password, current).await?,
        (None, Some(text)) => {
            PasswordHash::from_text(text).map_err(|refusal| HttpProblem::of_refusal(refusal, AccessKind::Write))?
        }
        (None, None) => return Err(invalid_field("password", "is missing")),
        (Some(_), Some(_)) => return Err(invalid_field("password", "cannot be combined with password_hash")),
    };
    Ok(DeviceCredentials::Password(hash.to_secret()))
}

/// The credentials for the field `password` of a registration. `None` leaves them unchanged.
pub(super) async fn of_registration(
    context: &HttpRequestContext,
    device: &DeviceKey,
    password: Option<&DevicePassword>,
) -> Result<Option<Box<DeviceCredentials>>, HttpProblem> {
    if password.is_none() {
        return Ok(None);
    }
    require_permission(&context.principal, Permission::CredentialsManage)?;
    require_level(context).await?;
    let current = read_unaudited(context, device).await?;
    Ok(Some(Box::new(
        credentials(context, (password, None), current.as_ref()).await?,
    )))
}

/// The hash in unwrapped credentials.
pub(super) fn stored_hash(credentials: Option<&DeviceCredentials>) -> Option<PasswordHash> {
    match credentials? {
        DeviceCredentials::Password(secret) => PasswordHash::from_secret(secret).ok(),
        _ => None,
    }
}

async fn hash_of(
    context: &HttpRequestContext,
    password: &DevicePassword,
    current: Option<&DeviceCredentials>,
) -> Result<PasswordHash, HttpProblem> {
    password.check().map_err(|reason| invalid_field("password", &reason))?;
    // Leaves time for the commit, whose outcome would be unknown after the request's deadline.
    let deadline = Instant::now() + context.remaining() / 2;
    let hash = context
        .app
        .config
        .logins
        .hash(&password.0, stored_hash(current), deadline);
    hash.await.map_err(|error| match error {
        PasswordHashError::Busy => {
            HttpProblem::new(ProblemKind::Overloaded, format!("{error}; nothing was changed; retry"))
        }
        PasswordHashError::Random(error) => error.into(),
    })
}
