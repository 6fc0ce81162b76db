//! Which listeners a tenant's devices use (`docs/internals/adr/0148`).

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};

/// Keys of `[listen]`. The order is part of the storage format.
const LISTENERS: [&str; 8] = ["mqtt", "mqtts", "ws", "wss", "http", "https", "amqp", "amqps"];
/// The parts into which one failure is divided.
const PARTS: u64 = 1 << 20;

/// One bit for each listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenerSet(pub u64);

impl ListenerSet {
    /// A tenant that has not used any listener may need each of them.
    pub fn may_need(self, listener: &str) -> bool {
        self.0 == 0 || position(listener).is_some_and(|at| self.0 & (1 << at) != 0)
    }
}

/// Since the start of this process.
#[derive(Debug, Default)]
pub struct ListenerUse {
    /// Admitted connections, or HTTP requests.
    clients: [AtomicU64; LISTENERS.len()],
    failed_parts: [AtomicU64; LISTENERS.len()],
}

impl ListenerUse {
    pub fn note(&self, listener: &str) {
        if let Some(at) = position(listener) {
            self.clients[at].fetch_add(1, Relaxed);
        }
    }

    pub fn clients(&self, listener: &str) -> u64 {
        position(listener).map_or(0, |at| self.clients[at].load(Relaxed))
    }

    pub fn used(&self) -> ListenerSet {
        let used = (0..LISTENERS.len()).filter(|at| self.clients[*at].load(Relaxed) > 0);
        ListenerSet(used.map(|at| 1_u64 << at).sum())
    }

    /// This tenant's share of `failures`, if all tenants have had `all_clients`. Fractions are carried over.
    pub fn take_share(&self, listener: &str, failures: u64, all_clients: u64) -> u64 {
        let Some(at) = position(listener) else { return 0 };
        let share = (self.clients(listener) as f64 / all_clients.max(1) as f64).min(1.0);
        let parts = (share * failures as f64 * PARTS as f64) as u64;
        (self.failed_parts[at].fetch_add(parts, Relaxed) % PARTS + parts) / PARTS
    }
}

/// The clients that each listener has turned away without learning their tenant, and that no SLO has counted yet.
/// Dividing each of them at once would visit every tenant for each connection of a storm.
#[derive(Debug, Default)]
pub struct UnidentifiedRefusals([AtomicU64; LISTENERS.len()]);

impl UnidentifiedRefusals {
    pub fn note(&self, listener: &str) {
        if let Some(at) = position(listener) {
            self.0[at].fetch_add(1, Relaxed);
        }
    }

    /// Returns and resets the count of each listener that has any.
    pub fn take(&self) -> Vec<(&'static str, u64)> {
        let counts = self.0.iter().map(|count| count.swap(0, Relaxed));
        LISTENERS
            .into_iter()
            .zip(counts)
            .filter(|(_, count)| *count > 0)
            .collect()
    }
}

fn position(listener: &str) -> Option<usize> {
    LISTENERS.iter().position(|it| *it == listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_divided_among_the_tenants_that_use_the_listener() {
        for (listener, clients, needs_tls, expected) in [
            ("mqtts", 4, true, 100),
            ("mqtts", 1, true, 25),
            ("mqtt", 4, false, 0),
            ("mqtt", 0, true, 0),
        ] {
            let tenant = ListenerUse::default();
            (0..clients).for_each(|_| tenant.note(listener));
            let failed: u64 = (0..100).map(|_| tenant.take_share("mqtts", 1, 4)).sum();
            assert_eq!((tenant.used().may_need("mqtts"), failed), (needs_tls, expected));
        }
    }
}
