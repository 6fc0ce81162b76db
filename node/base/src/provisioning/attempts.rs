//! How many attempts to register a node takes of each tenant: each tries the keys of all its groups.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use actors::id::TenantId;

/// Attempts a second, in the long run.
const PER_SEC: f64 = 100.0;
/// Attempts at once after a quiet time.
const BURST: f64 = 500.0;

/// What is left of each tenant, and since when; no more of them than there are tenants.
#[derive(Debug, Default)]
pub struct RegistrationRateLimiter(Mutex<HashMap<TenantId, (f64, Instant)>>);

impl RegistrationRateLimiter {
    /// Whether there is room for one more now.
    pub fn try_acquire(&self, tenant: TenantId) -> bool {
        self.try_acquire_at(tenant, Instant::now())
    }

    fn try_acquire_at(&self, tenant: TenantId, now: Instant) -> bool {
        let mut buckets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
        assert_eq!(granted(2, now), 500, "another tenant has its own");
        assert_eq!(granted(1, now + Duration::from_millis(105)), 10);
    }
}
