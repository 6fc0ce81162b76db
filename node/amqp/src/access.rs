//! The tokens of one connection: the addresses that each covers, its permissions and its expiry.

use actors::id::TenantId;
use actors::time::Timestamp;
use node_auth::access::operation::Operation;
use node_auth::consumer_auth::{ConsumerRejection, FeedPrincipal};
use node_base::clock::now;

use super::client::{AmqpClient, AmqpLinkId, LinkPurpose};
use super::wire::performative::Error;

/// SDKs retry after this condition.
pub const SERVER_BUSY: &str = "com.microsoft:server-busy";
pub const UNAUTHORIZED: &str = "amqp:unauthorized-access";
/// Maximum number of tokens per connection.
const GRANTS_MAX: usize = 64;

/// A valid token that the client has presented.
pub struct TokenGrant {
    pub principal: FeedPrincipal,
    /// The prefix of the addresses that it covers; empty: all.
    pub path: String,
    pub expires: Option<Timestamp>,
}

impl TokenGrant {
    fn covers(&self, path: &str) -> bool {
        let rest = path.strip_prefix(&self.path);
        rest.is_some_and(|rest| self.path.is_empty() || rest.is_empty() || rest.starts_with('/'))
    }
}

pub fn error(rejection: &ConsumerRejection) -> Error {
    let condition = match rejection {
        ConsumerRejection::Unavailable | ConsumerRejection::TooManyConnections => SERVER_BUSY,
        ConsumerRejection::Denied(_) => UNAUTHORIZED,
    };
    Error::new(condition, rejection.to_string())
}

/// The tenant and permission that an application's link requires while it is attached.
fn requirement(link: &LinkPurpose) -> Option<(TenantId, Operation)> {
    match link {
        LinkPurpose::Events(reading) => Some((reading.tenant, reading.operation())),
        LinkPurpose::ToDevices(tenant) => Some((*tenant, Operation::SendMessage)),
        LinkPurpose::Feedback(outcomes) => Some((outcomes.tenant, Operation::ConsumeFeedback)),
        LinkPurpose::Requests(_) | LinkPurpose::Responses(..) | LinkPurpose::Device(..) => None,
    }
}

impl AmqpClient {
    /// The newest token that covers the address, if it is still valid and permits the operation.
    ///
    /// # Errors
    /// There is no such token, or this node cannot check it at present.
    pub fn authorize(&self, address: &str, operation: Operation) -> Result<&FeedPrincipal, Error> {
        let path = address
            .split_once("://")
            .map_or(address, |(_, rest)| rest.split_once('/').map_or("", |(_, path)| path));
        let path = path.trim_matches('/').to_ascii_lowercase();
        let Some(grant) = self.grants.iter().rev().find(|grant| grant.covers(&path)) else {
            return Err(Error::new(
                UNAUTHORIZED,
                "no token covers this address; put one to $cbs first",
            ));
        };
        let reader = &grant.principal;
        let checked = self.shared.authenticator.revalidate(reader);
        match checked.and_then(|()| reader.authorize(operation)) {
            Ok(()) => Ok(reader),
            Err(rejection) => Err(error(&rejection)),
        }
    }

    /// Adds a token, or replaces the one for the same path.
    pub fn grant(&mut self, grant: TokenGrant) -> Result<(), ConsumerRejection> {
        self.grants.retain(|known| known.path != grant.path);
        if self.grants.len() >= GRANTS_MAX {
            return Err(ConsumerRejection::Denied(format!(
                "a connection has at most {GRANTS_MAX} tokens"
            )));
        }
        self.grants.push(grant);
        self.detach_unauthorized_links();
        Ok(())
    }

    /// Counts the connection against the quota of each tenant whose token it has presented, and closes it if a quota is
    /// exceeded.
    pub async fn admit_tenants(&mut self) {
        // A close frame cannot precede the open frame.
        while self.is_open && !self.is_closing {
            let mut tenants = self.grants.iter().map(|grant| grant.principal.tenant);
            let Some(tenant) = tenants.find(|tenant| !self.permits.contains_key(tenant)) else {
                return;
            };
            let shared = self.shared.clone();
            match shared.authenticator.admit(tenant, &shared.connections).await {
                Ok(permit) => drop(self.permits.insert(tenant, permit)),
                Err(rejection) => self.close(error(&rejection)),
            }
        }
    }

    /// Removes tokens that are no longer valid, and detaches their links. Closes the connection when it has no
    /// credentials left, or when this node cannot check them.
    pub fn revalidate_grants(&mut self) {
        if self.grants.is_empty() {
            return;
        }
        let (authenticator, now, count) = (self.shared.authenticator.clone(), now(), self.grants.len());
        if let Err(rejection) = authenticator.check_available() {
            return self.close(error(&rejection));
        }
        let is_denied = |grant: &TokenGrant| {
            matches!(
                authenticator.revalidate(&grant.principal),
                Err(ConsumerRejection::Denied(_))
            )
        };
        self.grants
            .retain(|grant| grant.expires.is_none_or(|at| at > now) && !is_denied(grant));
        if self.grants.len() < count {
            self.detach_unauthorized_links();
            if !self.is_authenticated() {
                self.close(token_invalid_error());
            }
        }
    }

    fn detach_unauthorized_links(&mut self) {
        let failed = self.links().filter_map(|(at, link)| {
            let (tenant, operation) = requirement(&link.purpose)?;
            match self.authorize(&link.address, operation) {
                Ok(reader) if reader.tenant == tenant => None,
                Err(error) if error.condition == SERVER_BUSY => Some((at, error)),
                _ => Some((at, token_invalid_error())),
            }
        });
        let failed: Vec<(AmqpLinkId, Error)> = failed.collect();
        for (at, error) in failed {
            self.end_link(at, error);
        }
    }
}

fn token_invalid_error() -> Error {
    let reason = "the token has expired, was revoked or replaced, or its tenant is disabled";
    Error::new(UNAUTHORIZED, reason)
}
