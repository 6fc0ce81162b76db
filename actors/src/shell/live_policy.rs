//! The policy in force, which an operator may change while devices run.
//!
//! A change is seen by the next decision. `apply` never reads it, so replicas cannot differ by it.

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

    /// Jobs, configurations and rules stay: see [`Self::set_jobs`] and [`Self::set_rules`].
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

    /// From now on devices go by these jobs and configurations.
    pub fn set_jobs(&self, standing: Arc<ActiveJobSet>) {
        self.policy.write().expect("no holder of this lock panics").active_jobs = standing;
    }

    /// From now on devices go by these rules.
    pub fn set_rules(&self, rules: Arc<RuleSet>) {
        self.policy.write().expect("no holder of this lock panics").rules = rules;
    }

    /// Among how many tenants a [`crate::budget::SharedBudget`] is divided; 0 until it is set.
    pub fn enabled_tenants(&self) -> usize {
        self.enabled_tenants.load(Ordering::Relaxed)
    }

    pub fn set_enabled_tenants(&self, count: usize) {
        self.enabled_tenants.store(count, Ordering::Relaxed);
    }
}
