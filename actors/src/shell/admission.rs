//! Admission control for a shard: counts unanswered commands, and rejects new ones above the limit or above the
//! tenant's share of it.
//!
//! The count is tied to the reply callback, so it is released however a command ends: answered by the journal, rejected
//! earlier, or dropped by a panic.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::budget::{BudgetError, SharedBudget, TenantBudget};
use crate::id::TenantId;
use crate::ports::{CallError, ReplyTo};

pub(super) struct ShardAdmission {
    total: Arc<SharedBudget>,
    /// One for each tenant that has sent a command since the last sweep, or has one outstanding.
    budgets: BTreeMap<TenantId, Arc<TenantBudget>>,
}

impl ShardAdmission {
    pub(super) fn new(max: usize) -> Self {
        Self {
            total: SharedBudget::new(max),
            budgets: BTreeMap::new(),
        }
    }

    pub(super) fn outstanding(&self) -> usize {
        self.total.used()
    }

    /// Returns the wrapped reply callback, or `None` if the command was rejected through `reply`.
    pub(super) fn admit(&mut self, tenant: TenantId, enabled_tenants: usize, reply: ReplyTo) -> Option<ReplyTo> {
        let total = &self.total;
        let budget = self.budgets.entry(tenant).or_insert_with(|| TenantBudget::new(total));
        if let Err(exhausted) = budget.try_acquire(1, enabled_tenants) {
            let what = match exhausted {
                BudgetError::Limit => "commands of this shard",
                BudgetError::Share => "the tenant's share of this shard's queue",
            };
            reject_overloaded(reply, what);
            return None;
        }
        let budget = Arc::clone(budget);
        Some(reply.map(move |result| {
            budget.release(1);
            result
        }))
    }

    /// Also drops the idle budgets, because their tenants may have been deleted.
    pub(super) fn take_share_rejections(&mut self) -> Vec<(TenantId, u64)> {
        let mut rejections = Vec::new();
        self.budgets.retain(|tenant, budget| {
            rejections.extend(budget.take_rejections().map(|count| (*tenant, count)));
            Arc::strong_count(budget) > 1
        });
        rejections
    }
}

pub(super) fn reject_overloaded(reply: ReplyTo, what: &str) {
    reply.send(Err(CallError::Overloaded { what: what.to_owned() }));
}
