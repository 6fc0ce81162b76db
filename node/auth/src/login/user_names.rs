//! Limits the guessing of user names, each of which may be a login token.
//!
//! Only a name that is new from its network counts, so a device that repeats a mistake does not affect its neighbours,
//! and a device that has connected before is never refused. Whether a name exists makes no difference.

use actors::device::LoginDigest;
use actors::id::TenantId;
use node_base::client_address::ClientAddress;
use tokio::time::Instant;

use super::limiter::{FailureLimiter, LoginKey};
use super::recent::RecentMap;
use super::{network_of, LoginGuard};

/// A login that may exist. It does not contain the user name, which may be a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimedLogin {
    pub tenant: TenantId,
    pub digest: LoginDigest,
    /// Set if the user name is `{login}@{tenant}`.
    pub tenant_name: Option<String>,
    /// The user name repeats the client id, as it usually does for a device without a login.
    pub is_client_id: bool,
}

#[derive(Default)]
pub(super) struct UserNameTables {
    /// Failures with new names, by network.
    guesses: FailureLimiter<50, 1_000>,
    known: RecentMap<LoginKey, ()>,
}

impl LoginGuard {
    /// Whether the login may be looked up.
    pub fn admits_login(&self, peer: ClientAddress, login: &ClaimedLogin) -> bool {
        let (network, name) = self.login_keys(peer, login);
        let tables = &self.tables().user_names;
        tables.known.get(&name).is_some() || tables.guesses.check(&network, Instant::now()).is_ok()
    }

    /// Records the outcome of an admitted login.
    pub fn record_login(&self, peer: ClientAddress, login: &ClaimedLogin, has_failed: bool) {
        let (network, name) = self.login_keys(peer, login);
        let tables = &mut self.tables().user_names;
        if has_failed && tables.known.get(&name).is_none() {
            tables.guesses.count_failure(network, Instant::now());
        }
        tables.known.insert(name, ());
    }

    /// Like [`Self::refuse_unknown`], for a login without a password. Returns whether too many have failed.
    pub fn refuse_unknown_login(&self, peer: ClientAddress, login: &ClaimedLogin) -> bool {
        let (name, now) = (self.login_keys(peer, login).1, Instant::now());
        let failures = &mut self.tables().other_names;
        let is_limited = failures.check(&name, now).is_err();
        if !is_limited {
            failures.count_failure(name, now);
        }
        is_limited
    }

    fn login_keys(&self, peer: ClientAddress, login: &ClaimedLogin) -> (LoginKey, LoginKey) {
        let network = network_of(peer);
        let name = self.key(&[&network, &login.tenant.0.to_le_bytes(), &login.digest.0]);
        (self.key(&[&network]), name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(name: &str) -> ClaimedLogin {
        ClaimedLogin {
            tenant: TenantId::DEFAULT,
            digest: LoginDigest::of(name),
            tenant_name: None,
            is_client_id: false,
        }
    }

    #[test]
    fn guesses_are_limited_without_locking_out_known_devices() {
        let guard = LoginGuard::default();
        let [here, elsewhere] = [1, 2].map(|host| ClientAddress::direct(([192, 0, 2, host], 1)));
        guard.record_login(here, &login("right"), false);
        (0..1_000).for_each(|_| guard.record_login(here, &login("mistake"), true));
        assert!(guard.admits_login(here, &login("new")));
        (0..1_000).for_each(|guess| guard.record_login(here, &login(&guess.to_string()), true));
        assert!(!guard.admits_login(here, &login("new")));
        assert!(guard.admits_login(here, &login("right")) && guard.admits_login(elsewhere, &login("new")));
    }
}
