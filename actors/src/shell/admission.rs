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
    /// One for each tenant that has sent a command.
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

    pub(super) fn take_share_rejections(&self) -> Vec<(TenantId, u64)> {
        let budgets = self.budgets.iter();
        budgets
            .filter_map(|(tenant, budget)| Some((*tenant, budget.take_rejections()?)))
            .collect()
    }
}

pub(super) fn reject_overloaded(reply: ReplyTo, what: &str) {
    reply.send(Err(CallError::Overloaded { what: what.to_owned() }));
}
