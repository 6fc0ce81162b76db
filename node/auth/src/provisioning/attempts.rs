//! Per-tenant rate limit for registration attempts on a node. Attempts are expensive because each tries the keys of all
//! enrollment groups.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use actors::id::TenantId;

/// Sustained attempts per second.
const PER_SEC: f64 = 100.0;
/// Maximum burst size.
const BURST: f64 = 500.0;

/// One token bucket per tenant: remaining tokens and the time of the last refill.
#[derive(Debug, Default)]
pub struct RegistrationRateLimiter(Mutex<HashMap<TenantId, (f64, Instant)>>);

impl RegistrationRateLimiter {
    /// Takes one token. Returns `false` if the tenant is over its rate limit.
    pub fn try_acquire(&self, tenant: TenantId) -> bool {
        self.try_acquire_at(tenant, Instant::now())
    }

    fn try_acquire_at(&self, tenant: TenantId, now: Instant) -> bool {
        let mut buckets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !buckets.contains_key(&tenant) {
            // A full bucket equals a new one, and its tenant may have been deleted.
            buckets.retain(|_, (_, since)| now.saturating_duration_since(*since).as_secs_f64() < BURST / PER_SEC);
        }
        let bucket = buckets.entry(tenant).or_insert((BURST, now));
        let (tokens, since) = *bucket;
        let gained = now.saturating_duration_since(since).as_secs_f64() * PER_SEC;
        let tokens = (tokens + gained).min(BURST);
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
