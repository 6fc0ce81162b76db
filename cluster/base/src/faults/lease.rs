//! A fault lease: one fault with its expiry time and hit count.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;

use super::kind::NodeFault;

pub struct Lease {
    pub id: String,
    pub fault: NodeFault,
    pub seed: u64,
    /// Like all times in this module, on the machine's unmodified monotonic clock.
    pub started_ms: u64,
    ends_ms: AtomicU64,
    /// Set when the lease is healed before it expires.
    healed: AtomicBool,
    hits: AtomicU64,
    hits_metric: metrics::Counter,
    rng: Mutex<SmallRng>,
}

impl Lease {
    pub fn new(id: &str, fault: NodeFault, seed: Option<u64>, (started_ms, ends_ms): (u64, u64)) -> Self {
        let seed = seed.unwrap_or_else(|| xxhash_rust::xxh3::xxh3_64(id.as_bytes()));
        Self {
            id: id.to_owned(),
            hits_metric: metrics::counter!("holdfast_chaos_hits_total", "kind" => fault.kind()),
            fault,
            seed,
            started_ms,
            ends_ms: AtomicU64::new(ends_ms),
            healed: AtomicBool::new(false),
            hits: AtomicU64::new(0),
            rng: Mutex::new(SmallRng::seed_from_u64(seed)),
        }
    }

    pub fn is_active(&self, now_ms: u64) -> bool {
        !self.healed.load(Relaxed) && now_ms < self.ends_ms()
    }

    pub fn ends_ms(&self) -> u64 {
        self.ends_ms.load(Relaxed)
    }

    pub fn renew(&self, ends_ms: u64) {
        self.ends_ms.store(ends_ms, Relaxed);
    }

    pub fn heal(&self) {
        self.healed.store(true, Relaxed);
    }

    /// Counts one application of the fault.
    pub fn hit(&self) {
        self.hits_metric.increment(1);
        self.hits.fetch_add(1, Relaxed);
    }

    /// Like [`Self::hit`], but only counts the first hit. Returns whether this was the first.
    pub fn hit_once(&self) -> bool {
        let first = self.hits.compare_exchange(0, 1, Relaxed, Relaxed).is_ok();
        if first {
            self.hits_metric.increment(1);
        }
        first
    }

    pub fn hits(&self) -> u64 {
        self.hits.load(Relaxed)
    }

    /// Returns `true` with probability `percent`, and counts a hit if so.
    pub fn triggers(&self, percent: f64) -> bool {
        let triggers = percent >= 100.0 || self.random_below(1 << 20) as f64 * 100.0 < percent * f64::from(1 << 20);
        if triggers {
            self.hit();
        }
        triggers
    }

    /// A random number in `0..end`, or 0 if the range is empty.
    pub fn random_below(&self, end: u64) -> u64 {
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        rng.random_range(0..end.max(1))
    }

    pub fn view(&self, now_ms: u64) -> LeaseView {
        LeaseView {
            id: self.id.clone(),
            kind: self.fault.kind(),
            fault: self.fault.clone(),
            seed: self.seed,
            expires_in_ms: self.ends_ms().saturating_sub(now_ms),
            hits: self.hits(),
        }
    }
}

/// The API representation of an active lease.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LeaseView {
    pub id: String,
    pub kind: &'static str,
    pub fault: NodeFault,
    pub seed: u64,
    pub expires_in_ms: u64,
    pub hits: u64,
}

/// The API representation of an ended lease.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct EndedLeaseView {
    pub id: String,
    pub kind: &'static str,
    pub fault: NodeFault,
    pub seed: u64,
    /// `healed` or `expired`.
    pub reason: &'static str,
    pub ended_ms_ago: u64,
    pub hits: u64,
}
