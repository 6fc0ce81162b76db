//! The current policy, which an operator can change at runtime.
//!
//! A change takes effect with the next decision. `apply` never reads the policy, so it cannot make replicas diverge.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

use crate::device::{ActiveJobSet, Policy};
use crate::rules::RuleSet;

/// Clones share one policy.
#[derive(Clone, Debug, Default)]
pub struct LivePolicy {
    policy: Arc<RwLock<Policy>>,
    /// Outside the lock, because it is read for every message.
    enabled_tenants: Arc<AtomicUsize>,
}

impl LivePolicy {
    pub fn new(policy: Policy) -> Self {
        Self {
            policy: Arc::new(RwLock::new(policy)),
            enabled_tenants: Arc::default(),
        }
    }

    pub fn get(&self) -> Policy {
        self.policy.read().expect("no holder of this lock panics").clone()
    }

    /// Replaces the policy except for jobs, configurations and rules; see [`Self::set_jobs`] and [`Self::set_rules`].
    pub fn set(&self, policy: Policy) {
        let mut current = self.policy.write().expect("no holder of this lock panics");
        let (active_jobs, rules) = (
            std::mem::take(&mut current.active_jobs),
            std::mem::take(&mut current.rules),
        );
        *current = Policy {
            active_jobs,
            rules,
            ..policy
        };
    }

    /// Replaces the jobs and configurations that devices follow.
    pub fn set_jobs(&self, jobs: Arc<ActiveJobSet>) {
        self.policy.write().expect("no holder of this lock panics").active_jobs = jobs;
    }

    /// Replaces the rules that devices evaluate.
    pub fn set_rules(&self, rules: Arc<RuleSet>) {
        self.policy.write().expect("no holder of this lock panics").rules = rules;
    }

    /// The number of tenants that divide a [`crate::budget::SharedBudget`]; 0 until it is set.
    pub fn enabled_tenants(&self) -> usize {
        self.enabled_tenants.load(Ordering::Relaxed)
    }

    pub fn set_enabled_tenants(&self, count: usize) {
        self.enabled_tenants.store(count, Ordering::Relaxed);
    }
}
