//! The current policy, which an operator can change at runtime.
//!
//! A change takes effect with the next decision. `apply` never reads the policy, so it cannot make replicas diverge.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

use crate::device::{ActiveJobSet, Policy};
use crate::edge::{EdgeDirectory, LocalEdge};
use crate::retention::RetentionState;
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

    /// Replaces the policy except for jobs, rules, edges and the retention state, which have their own methods.
    pub fn set(&self, policy: Policy) {
        let mut current = self.policy.write().expect("no holder of this lock panics");
        let (active_jobs, rules) = (
            std::mem::take(&mut current.active_jobs),
            std::mem::take(&mut current.rules),
        );
        *current = Policy {
            active_jobs,
            rules,
            open_devices: policy.open_devices && (current.open_devices || current.local_edge.is_none()),
            retention: current.retention.clone(),
            edges: current.edges.take(),
            local_edge: current.local_edge.take(),
            ..policy
        };
    }

    pub fn retention(&self) -> Arc<RetentionState> {
        self.policy
            .read()
            .expect("no holder of this lock panics")
            .retention
            .clone()
    }

    pub fn update_retention(&self, update: impl FnOnce(&mut RetentionState)) {
        let mut policy = self.policy.write().expect("no holder of this lock panics");
        update(Arc::make_mut(&mut policy.retention));
    }

    /// Replaces the jobs and configurations that devices follow.
    pub fn set_jobs(&self, jobs: Arc<ActiveJobSet>) {
        self.policy.write().expect("no holder of this lock panics").active_jobs = jobs;
    }

    /// Replaces the rules that devices evaluate.
    pub fn set_rules(&self, rules: Arc<RuleSet>) {
        self.policy.write().expect("no holder of this lock panics").rules = rules;
    }

    /// Updates what devices know about the edges of this cluster.
    pub fn update_edges(&self, update: impl FnOnce(&mut EdgeDirectory)) {
        let mut policy = self.policy.write().expect("no holder of this lock panics");
        let mut directory = policy.edges.take().unwrap_or_default();
        update(Arc::make_mut(&mut directory));
        policy.edges = Some(directory).filter(|directory| !directory.edges.is_empty());
    }

    /// On an edge whose upstream is in production mode: rejects devices without credentials until the node restarts.
    pub fn require_credentials(&self) {
        self.policy.write().expect("no holder of this lock panics").open_devices = false;
    }

    /// Makes this node an edge. Call it before the first command.
    pub fn set_local_edge(&self, edge: LocalEdge) {
        self.policy.write().expect("no holder of this lock panics").local_edge = Some(Arc::new(edge));
    }

    /// The number of tenants that divide a [`crate::budget::SharedBudget`] with `tenant`; 0 until it is set. A
    /// temporary tenant counts only for its own requests, so nothing is reserved for it.
    pub fn enabled_tenants(&self, tenant: crate::id::TenantId) -> usize {
        self.enabled_tenants.load(Ordering::Relaxed) + usize::from(tenant.is_temporary())
    }

    /// `count` excludes temporary tenants.
    pub fn set_enabled_tenants(&self, count: usize) {
        self.enabled_tenants.store(count, Ordering::Relaxed);
    }
}
