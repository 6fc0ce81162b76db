//! The tokens of one connection: which address each covers, what it permits, and when it ends.

use actors::id::TenantId;
use actors::time::Timestamp;
use node_base::access::operation::Operation;
use node_base::clock::now;
use node_base::readers::{Reader, Refused};

use super::client::{At, Client, Use};
use super::wire::performative::Error;

/// SDKs retry after this condition.
pub const SERVER_BUSY: &str = "com.microsoft:server-busy";
const UNAUTHORIZED: &str = "amqp:unauthorized-access";
/// Tokens that one connection may show at a time.
const GRANTS_MAX: usize = 64;

/// A valid token that the client has shown.
pub struct Grant {
    pub signed: Reader,
    /// The prefix of the addresses that it covers; empty: all.
    pub path: String,
    pub expires: Option<Timestamp>,
}

impl Grant {
    fn covers(&self, path: &str) -> bool {
        let rest = path.strip_prefix(&self.path);
        rest.is_some_and(|rest| self.path.is_empty() || rest.is_empty() || rest.starts_with('/'))
    }
}

pub fn error(refused: &Refused) -> Error {
    let condition = match refused {
        Refused::Unavailable | Refused::TooManyConnections => SERVER_BUSY,
        Refused::Denied(_) => UNAUTHORIZED,
    };
    Error::new(condition, refused.to_string())
}

/// What a back end's link needs for as long as it is attached.
fn requirement(link: &Use) -> Option<(TenantId, Operation)> {
    match link {
        Use::Events(reading) => Some((reading.tenant, reading.operation())),
        Use::ToDevices(tenant) => Some((*tenant, Operation::SendMessage)),
        Use::Feedback(outcomes) => Some((outcomes.tenant, Operation::ConsumeFeedback)),
        Use::Asks(_) | Use::Hears(..) | Use::Device(..) => None,
    }
}

impl Client {
    /// The newest token that covers the address, if it is still valid and permits the operation.
    ///
    /// # Errors
    /// There is no such token, or this node cannot check it at present.
    pub fn authorize(&self, address: &str, operation: Operation) -> Result<&Reader, Error> {
        let path = address
            .split_once("://")
            .map_or(address, |(_, rest)| rest.split_once('/').map_or("", |(_, path)| path));
        let path = path.trim_matches('/').to_ascii_lowercase();
        let Some(grant) = self.grants.iter().rev().find(|grant| grant.covers(&path)) else {
            return Err(Error::new(UNAUTHORIZED, "show a token for this address at $cbs first"));
        };
        let reader = &grant.signed;
        let checked = self.shared.door.revalidate(reader);
        match checked.and_then(|()| reader.authorize(operation)) {
            Ok(()) => Ok(reader),
            Err(refused) => Err(error(&refused)),
        }
    }

    /// Adds a token, or replaces the one for the same path.
    ///
    /// # Errors
    /// The connection has too many tokens.
    pub fn grant(&mut self, grant: Grant) -> Result<(), Refused> {
        self.grants.retain(|known| known.path != grant.path);
        if self.grants.len() >= GRANTS_MAX {
            return Err(Refused::Denied(format!("a connection has at most {GRANTS_MAX} tokens")));
        }
        self.grants.push(grant);
        self.detach_unauthorized_links();
        Ok(())
    }

    /// Counts the connection against the quota of each tenant whose token it has shown, and closes it beyond the quota.
    pub async fn admit_tenants(&mut self) {
        // A close frame cannot precede the open frame.
        while self.is_open && !self.is_over {
            let mut tenants = self.grants.iter().map(|grant| grant.signed.tenant);
            let Some(tenant) = tenants.find(|tenant| !self.permits.contains_key(tenant)) else {
                return;
            };
            let shared = self.shared.clone();
            match shared.door.admit(tenant, &shared.connections).await {
                Ok(permit) => drop(self.permits.insert(tenant, permit)),
                Err(refused) => self.close(error(&refused)),
            }
        }
    }

    /// Removes tokens that are no longer valid, and detaches their links. Closes the connection when it has no
    /// credentials left, or when this node cannot check them.
    pub fn revalidate_grants(&mut self) {
        if self.grants.is_empty() {
            return;
        }
        let (door, now, count) = (self.shared.door.clone(), now(), self.grants.len());
        if let Err(refused) = door.check_available() {
            return self.close(error(&refused));
        }
        let is_denied = |grant: &Grant| matches!(door.revalidate(&grant.signed), Err(Refused::Denied(_)));
        self.grants
            .retain(|grant| grant.expires.is_none_or(|at| at > now) && !is_denied(grant));
        if self.grants.len() < count {
            self.detach_unauthorized_links();
            if !self.is_known() {
                self.close(lost());
            }
        }
    }

    fn detach_unauthorized_links(&mut self) {
        let failed = self.links().filter_map(|(at, link)| {
            let (tenant, operation) = requirement(&link.what)?;
            match self.authorize(&link.address, operation) {
                Ok(reader) if reader.tenant == tenant => None,
                Err(error) if error.condition == SERVER_BUSY => Some((at, error)),
                _ => Some((at, lost())),
            }
        });
        let failed: Vec<(At, Error)> = failed.collect();
        for (at, error) in failed {
            self.end_link(at, error);
        }
    }
}

fn lost() -> Error {
    let why = "the token has expired, was revoked or replaced, or its tenant is disabled";
    Error::new(UNAUTHORIZED, why)
}
