//! Converts the login fields of a registration or an import.

use actors::device::{Login, LoginDigest};
use actors::level::Level;
use node_api::devices::{DeviceUpdateBody, LoginToken};
use node_auth::access::permission::Permission;

use super::auth::require_permission;
use super::context::HttpRequestContext;
use super::enrollments::invalid_field;
use super::problem::{HttpProblem, ProblemKind};
use super::standby_level;

/// `None` leaves the login unchanged, and `Some(None)` removes it.
pub(super) async fn of_registration(
    context: &HttpRequestContext,
    body: &DeviceUpdateBody,
) -> Result<Option<Option<Login>>, HttpProblem> {
    let name = body.login.as_ref().and_then(Option::as_deref);
    let login = match (parse(name, body.login_token.as_ref())?, &body.login_token_hash) {
        (login, None) => login,
        (None, Some(hash)) => {
            let digest = <[u8; 32]>::try_from(hash.as_slice()).map(LoginDigest);
            let digest = digest.map_err(|_| invalid_field("login_token_hash", "must have 32 bytes"))?;
            Some(Login::Token(digest))
        }
        (Some(_), Some(_)) => {
            return Err(invalid_field(
                "login_token_hash",
                "cannot be combined with another login",
            ))
        }
    };
    let Some(login) = login else {
        // Below the level, no device has a login.
        let is_removed = body.login.is_some() && context.app.backend.level() >= Level::PROFILES;
        return Ok(is_removed.then_some(None));
    };
    prepare(context, login.is_token()).await?;
    Ok(Some(Some(login)))
}

pub(super) fn parse(name: Option<&str>, token: Option<&LoginToken>) -> Result<Option<Login>, HttpProblem> {
    let (field, login) = match (name, token) {
        (None, None) => return Ok(None),
        (Some(name), None) => ("login", Login::name(name)),
        (None, Some(token)) => ("login_token", Login::token(&token.0)),
        (Some(_), Some(_)) => return Err(invalid_field("login_token", "cannot be combined with login")),
    };
    let login = login.map_err(|error| invalid_field(field, &format!("is invalid: {error}")))?;
    Ok(Some(login))
}

/// Checks that the request may set logins. A token is a credential.
pub(super) async fn prepare(context: &HttpRequestContext, has_token: bool) -> Result<(), HttpProblem> {
    if has_token {
        require_permission(&context.principal, Permission::CredentialsManage)?;
    }
    if context.app.backend.level() < Level::PROFILES {
        let detail = "logins need a finished upgrade: upgrade all nodes, then run `holdfast cluster upgrade --finish`";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    standby_level::require(context, "a login", Level::PROFILES).await
}
