//! Computes password hashes outside the threads that serve shards and connections.

use std::num::NonZeroU32;
use std::sync::Arc;

use actors::device::{PasswordHash, RandomUnavailableError};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use ring::rand::SystemRandom;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The cost of new hashes, which is a few milliseconds. ADR 0157 explains why it is not higher.
const ITERATIONS: u32 = 10_000;

/// A queue for half of the machine's cores.
pub(super) struct HashQueue(Arc<Semaphore>);

impl Default for HashQueue {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self(Arc::new(Semaphore::new((cores / 2).max(1))))
    }
}

impl HashQueue {
    /// Returns `None` at the deadline.
    pub(super) async fn turn(&self, deadline: Instant) -> Option<HashTurn> {
        let permit = tokio::time::timeout_at(deadline, self.0.clone().acquire_owned()).await;
        permit.ok()?.ok().map(|permit| HashTurn { _permit: permit })
    }
}

/// The right to occupy one thread.
pub(super) struct HashTurn {
    _permit: OwnedSemaphorePermit,
}

impl HashTurn {
    /// The turn lasts until `work` has finished, even if the caller stops waiting. Returns `None` during a shutdown.
    pub(super) async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let task = tokio::task::spawn_blocking(move || {
            let _turn = self;
            work()
        });
        task.await.ok()
    }
}

pub(super) fn new_hash(password: &[u8]) -> Result<PasswordHash, RandomUnavailableError> {
    let salt = ring::rand::generate(&SystemRandom::new()).map_err(|_| RandomUnavailableError)?;
    let mut new = PasswordHash {
        iterations: ITERATIONS,
        salt: salt.expose(),
        hash: [0; 32],
    };
    pbkdf2::derive(PBKDF2_HMAC_SHA256, cost(&new), &new.salt, password, &mut new.hash);
    Ok(new)
}

pub(super) fn is_match(stored: &PasswordHash, password: &[u8]) -> bool {
    // HMAC pads a short password with zero bytes, so a password that ends with them would match too.
    !password.ends_with(&[0])
        && pbkdf2::verify(PBKDF2_HMAC_SHA256, cost(stored), &stored.salt, password, &stored.hash).is_ok()
}

fn cost(hash: &PasswordHash) -> NonZeroU32 {
    NonZeroU32::new(hash.iterations).unwrap_or(NonZeroU32::MIN)
}
