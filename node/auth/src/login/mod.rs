//! Verifies the passwords of devices for MQTT and webhooks, and limits failed logins (`docs/internals/adr/0157`).
//!
//! Failures count for a device together with the client's network. A stranger elsewhere therefore cannot lock a device
//! out, and a misconfigured device does not affect its neighbours behind a NAT.

mod hasher;
mod limiter;
mod plaintext;
mod recent;
mod tables;
#[cfg(test)]
mod tests;
mod user_names;

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::device::{PasswordHash, RandomUnavailableError};
use actors::id::TenantId;
use node_base::client_address::ClientAddress;
use node_base::observe::metrics::names;
use ring::hmac;
use tokio::time::Instant;

use self::hasher::HashQueue;
use self::limiter::LoginKey;
pub use self::plaintext::{LoginOrigin, PlaintextNetworks};
use self::tables::{AttemptKeys, LoginTables};
pub use self::user_names::ClaimedLogin;

/// A password of this length is assumed to withstand guessing. It stays usable from a network where it has succeeded,
/// so that a stranger who shares the address, as at a hosted network server, cannot lock the device out.
const STRONG_PASSWORD_BYTES: usize = 16;

/// One per node, shared by all listeners.
#[derive(Clone)]
pub struct LoginGuard(Arc<GuardState>);

struct GuardState {
    plaintext: PlaintextNetworks,
    /// Derives the keys of the tables.
    secret: hmac::Key,
    tables: Mutex<LoginTables>,
    logins: HashQueue,
    /// Separate, so that an import does not delay logins.
    changes: HashQueue,
}

/// Why a password was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordRejection {
    Wrong,
    /// It was sent without TLS, from outside `listen.plaintext_networks`.
    Plaintext,
    /// Too many logins have failed. It does not reveal whether the password is right.
    Limited {
        retry_after: Duration,
    },
    /// No hash could be computed before the deadline.
    Busy,
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum PasswordHashError {
    #[error("the node is busy hashing other passwords")]
    Busy,
    #[error(transparent)]
    Random(#[from] RandomUnavailableError),
}

impl Default for LoginGuard {
    fn default() -> Self {
        Self(Arc::new(GuardState {
            plaintext: PlaintextNetworks::default(),
            secret: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            tables: Mutex::default(),
            logins: HashQueue::default(),
            changes: HashQueue::default(),
        }))
    }
}

impl fmt::Debug for LoginGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LoginGuard").field(&self.0.plaintext).finish()
    }
}

impl LoginGuard {
    pub fn plaintext(&self) -> &PlaintextNetworks {
        &self.0.plaintext
    }

    /// Verifies a password against a device's hash, and counts a failure.
    pub async fn verify(
        &self,
        origin: LoginOrigin,
        password: &[u8],
        stored: PasswordHash,
        deadline: Instant,
    ) -> Result<(), PasswordRejection> {
        let verdict = if self.0.plaintext.allows_secrets(origin) {
            self.verify_within_limits(origin.peer, password, stored, deadline).await
        } else {
            Err(PasswordRejection::Plaintext)
        };
        count(verdict);
        verdict
    }

    /// Counts a failed login under a name that has no password, so that the rate limit does not reveal which devices
    /// exist. Returns `Wrong` or `Limited`.
    pub fn refuse_unknown(&self, peer: ClientAddress, tenant: TenantId, name: &str) -> PasswordRejection {
        let key = self.key(&[&network_of(peer), &tenant.0.to_le_bytes(), name.as_bytes()]);
        let (mut tables, now) = (self.tables(), Instant::now());
        let rejection = match tables.other_names.check(&key, now) {
            Ok(()) => {
                tables.other_names.count_failure(key, now);
                PasswordRejection::Wrong
            }
            Err(retry_after) => PasswordRejection::Limited { retry_after },
        };
        count(Err(rejection));
        rejection
    }

    /// Counts a login that [`Self::plaintext`] has refused before its device was known.
    pub fn count_plaintext_refusal(&self) {
        count(Err(PasswordRejection::Plaintext));
    }

    /// The hash to store for a password. `current` is kept if it matches, so that setting the same password again does
    /// not end the device's session.
    pub async fn hash(
        &self,
        password: &str,
        current: Option<PasswordHash>,
        deadline: Instant,
    ) -> Result<PasswordHash, PasswordHashError> {
        let turn = self.0.changes.turn(deadline).await.ok_or(PasswordHashError::Busy)?;
        let password = password.as_bytes().to_vec();
        let work = move || match current.filter(|current| hasher::is_match(current, &password)) {
            Some(current) => Ok(current),
            None => hasher::new_hash(&password),
        };
        Ok(turn.run(work).await.ok_or(PasswordHashError::Busy)??)
    }

    async fn verify_within_limits(
        &self,
        peer: ClientAddress,
        password: &[u8],
        stored: PasswordHash,
        deadline: Instant,
    ) -> Result<(), PasswordRejection> {
        let (network, secret) = (network_of(peer), stored.to_secret().0);
        let keys = AttemptKeys {
            network: self.key(&[&network]),
            device: self.key(&[&network, &secret]),
            password: self.key(&[&network, &secret, password]),
            is_strong: password.len() >= STRONG_PASSWORD_BYTES,
        };
        if let Some(verdict) = self.tables().admit(&keys) {
            return verdict;
        }
        let turn = loop {
            let turn = self.0.logins.turn(deadline).await.ok_or(PasswordRejection::Busy)?;
            // An attempt ahead in the queue may have had the same password.
            if let Some(verdict) = self.tables().verdict(&keys) {
                return verdict;
            }
            let Err(retry_after) = self.tables().networks.check(&keys.network, Instant::now()) else {
                break turn;
            };
            drop(turn);
            if Instant::now() + retry_after >= deadline {
                return Err(PasswordRejection::Limited { retry_after });
            }
            tokio::time::sleep(retry_after).await;
        };
        let (guard, password) = (self.clone(), password.to_vec());
        // Recorded within the turn, so that the next one sees the result.
        let work = move || {
            let is_match = hasher::is_match(&stored, &password);
            guard.tables().record(&keys, is_match)
        };
        turn.run(work).await.unwrap_or(Err(PasswordRejection::Busy))
    }

    fn tables(&self) -> MutexGuard<'_, LoginTables> {
        self.0.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Only the last part may vary in length.
    fn key(&self, parts: &[&[u8]]) -> LoginKey {
        let mut context = hmac::Context::with_key(&self.0.secret);
        parts.iter().for_each(|part| context.update(part));
        *context.sign().as_ref().first_chunk().expect("SHA-256 has 32 bytes")
    }
}

/// An IPv4 address, or the /64 of an IPv6 address, within which a host can choose any address.
fn network_of(peer: ClientAddress) -> [u8; 16] {
    match peer.ip() {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => (address.to_bits() & (u128::MAX << 64)).to_be_bytes(),
    }
}

fn count(verdict: Result<(), PasswordRejection>) {
    let result = match verdict {
        Ok(()) => "accepted",
        Err(PasswordRejection::Wrong) => "wrong",
        Err(PasswordRejection::Plaintext) => "plaintext",
        Err(PasswordRejection::Limited { .. }) => "limited",
        Err(PasswordRejection::Busy) => "busy",
    };
    metrics::counter!(names::PASSWORD_LOGINS, "result" => result).increment(1);
}
