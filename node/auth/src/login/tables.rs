//! What a node remembers about recent logins: failures, and the passwords that it has already checked.

use tokio::time::Instant;

use super::limiter::{FailureLimiter, LoginKey};
use super::recent::RecentMap;
use super::PasswordRejection;

type Verdict = Result<(), PasswordRejection>;

#[derive(Default)]
pub(super) struct LoginTables {
    /// By network and stored hash, so a new password starts without failures.
    pub(super) devices: FailureLimiter<10, 5_000>,
    /// The same for names without a password. Separate, so that invented names cannot evict the entries above.
    pub(super) other_names: FailureLimiter<10, 5_000>,
    /// Hashes that were computed for wrong passwords, by network. Further ones wait.
    pub(super) networks: FailureLimiter<100, 100>,
    pub(super) user_names: super::user_names::UserNameTables,
    /// A reconnect or a repeated mistake computes no hash.
    passwords: RecentMap<LoginKey, PasswordCheck>,
}

/// The keys of one attempt.
#[derive(Clone, Copy)]
pub(super) struct AttemptKeys {
    pub(super) network: LoginKey,
    /// Of the network and the stored hash.
    pub(super) device: LoginKey,
    /// Of the network, the stored hash and the presented password.
    pub(super) password: LoginKey,
    pub(super) is_strong: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PasswordCheck {
    /// It counts as a failure until it is found to be right, so that parallel guesses cannot exceed the limit.
    Pending,
    Right,
    Wrong,
}

impl LoginTables {
    /// Starts an attempt. Returns `None` if the hash must be computed.
    pub(super) fn admit(&mut self, keys: &AttemptKeys) -> Option<Verdict> {
        let (check, now) = (self.passwords.get(&keys.password), Instant::now());
        let is_exempt =
            check == Some(PasswordCheck::Pending) || (check == Some(PasswordCheck::Right) && keys.is_strong);
        if let (Err(retry_after), false) = (self.devices.check(&keys.device, now), is_exempt) {
            return Some(Err(PasswordRejection::Limited { retry_after }));
        }
        if matches!(check, None | Some(PasswordCheck::Wrong)) {
            self.devices.count_failure(keys.device, now);
        }
        self.passwords
            .insert(keys.password, check.unwrap_or(PasswordCheck::Pending));
        self.verdict(keys)
    }

    /// The result of an admitted attempt, if it is known.
    pub(super) fn verdict(&self, keys: &AttemptKeys) -> Option<Verdict> {
        match self.passwords.get(&keys.password)? {
            PasswordCheck::Pending => None,
            PasswordCheck::Right => Some(Ok(())),
            PasswordCheck::Wrong => Some(Err(PasswordRejection::Wrong)),
        }
    }

    pub(super) fn record(&mut self, keys: &AttemptKeys, is_match: bool) -> Verdict {
        if !is_match {
            self.networks.count_failure(keys.network, Instant::now());
            self.passwords.insert(keys.password, PasswordCheck::Wrong);
            return Err(PasswordRejection::Wrong);
        }
        if self.passwords.get(&keys.password) == Some(PasswordCheck::Pending) {
            self.devices.forgive_failure(keys.device);
        }
        self.passwords.insert(keys.password, PasswordCheck::Right);
        Ok(())
    }
}
