//! Per-tenant rate limit for registration attempts on a node. Attempts are expensive because each tries the keys of all
//! enrollment groups.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use actors::id::TenantId;

/// Sustained attempts per second.
const PER_SEC: f64 = 100.0;
/// Maximum burst size.
const BURST: f64 = 500.0;

/// One token bucket per tenant, or per edge.
#[derive(Debug)]
pub struct RegistrationRateLimiter<K = TenantId> {
    /// The remaining tokens and the time of the last refill.
    buckets: Mutex<HashMap<K, (f64, Instant)>>,
    per_sec: f64,
    burst: f64,
}

impl Default for RegistrationRateLimiter {
    fn default() -> Self {
        Self {
            buckets: Mutex::default(),
            per_sec: PER_SEC,
            burst: BURST,
        }
    }
}

impl<K: Eq + Hash> RegistrationRateLimiter<K> {
    /// A fraction of a tenant's limit, so that one edge cannot use it up.
    pub fn for_edges() -> Self {
        Self {
            buckets: Mutex::default(),
            per_sec: PER_SEC / 10.0,
            burst: BURST * 0.4,
        }
    }

    /// Takes one token. Returns `false` if the owner of the bucket is over its rate limit.
    pub fn try_acquire(&self, owner: K) -> bool {
        self.try_acquire_at(owner, Instant::now())
    }

    fn try_acquire_at(&self, owner: K, now: Instant) -> bool {
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        if !buckets.contains_key(&owner) {
            // A full bucket equals a new one, and its owner may have been deleted.
            buckets.retain(|_, (_, since)| {
                now.saturating_duration_since(*since).as_secs_f64() < self.burst / self.per_sec
            });
        }
        let bucket = buckets.entry(owner).or_insert((self.burst, now));
        let (tokens, since) = *bucket;
        let gained = now.saturating_duration_since(since).as_secs_f64() * self.per_sec;
        let tokens = (tokens + gained).min(self.burst);
        let granted = tokens >= 1.0;
        *bucket = (if granted { tokens - 1.0 } else { tokens }, now.max(since));
        granted
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn allows_burst_then_sustained_rate() {
        let attempts = RegistrationRateLimiter::default();
        let now = Instant::now() + Duration::from_secs(1);
        let granted = |tenant, at| {
            (0..1000)
                .filter(|_| attempts.try_acquire_at(TenantId(tenant), at))
                .count()
        };
        assert_eq!(granted(1, now), 500);
        assert_eq!(granted(1, now), 0);
        assert_eq!(granted(2, now), 500, "each tenant has its own bucket");
        assert_eq!(granted(1, now + Duration::from_millis(105)), 10);
    }
}
