//! Per-tenant shares of a limit that is checked for every message: two atomic counters, no lock and no allocation.
//!
//! Half of the limit is reserved for the enabled tenants in equal parts. A tenant may exceed its reservation while
//! the total leaves the reservations of all others free. A single tenant therefore has the whole limit.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::Arc;

/// A limit and its total usage by all tenants.
#[derive(Debug)]
pub struct SharedBudget {
    used: AtomicUsize,
    limit: AtomicUsize,
}

/// One tenant's usage of a [`SharedBudget`]. The owner of the budget keeps one for each tenant.
#[derive(Debug)]
pub struct TenantBudget {
    shared: Arc<SharedBudget>,
    used: AtomicUsize,
    rejections: AtomicU64,
}

/// The reason a capacity request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BudgetError {
    /// The limit is reached.
    Limit,
    /// The remaining capacity is reserved for other tenants.
    Share,
}

impl SharedBudget {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            used: AtomicUsize::new(0),
            limit: AtomicUsize::new(limit),
        })
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Capacity above a lowered limit stays granted until it is released.
    pub fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }
}

impl TenantBudget {
    pub fn new(shared: &Arc<SharedBudget>) -> Arc<Self> {
        Arc::new(Self {
            shared: shared.clone(),
            used: AtomicUsize::new(0),
            rejections: AtomicU64::new(0),
        })
    }

    /// Acquires `amount`; `tenants` is the number of enabled tenants. A tenant that holds nothing may use any free
    /// capacity, so that a small reservation cannot lock out a large message.
    ///
    /// # Errors
    /// Fails if the limit or the tenant's share is exhausted. Nothing is acquired then.
    pub fn try_acquire(&self, amount: usize, tenants: usize) -> Result<(), BudgetError> {
        let (limit, tenants) = (self.shared.limit(), tenants.max(1));
        let reservation = limit / 2 / tenants;
        let held = self.used.fetch_add(amount, Ordering::Relaxed);
        let ceiling = if held == 0 || held.saturating_add(amount) <= reservation {
            limit
        } else {
            limit - reservation * (tenants - 1)
        };
        let add = |used: usize| used.checked_add(amount).filter(|sum| *sum <= ceiling);
        let Err(used) = self.shared.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add) else {
            return Ok(());
        };
        self.used.fetch_sub(amount, Ordering::Relaxed);
        if used.saturating_add(amount) > limit {
            return Err(BudgetError::Limit);
        }
        self.rejections.fetch_add(1, Ordering::Relaxed);
        Err(BudgetError::Share)
    }

    pub fn release(&self, amount: usize) {
        self.used.fetch_sub(amount, Ordering::Relaxed);
        self.shared.used.fetch_sub(amount, Ordering::Relaxed);
    }

    /// The number of [`BudgetError::Share`] results since the last call; `None` if there were none.
    pub fn take_rejections(&self) -> Option<u64> {
        Some(self.rejections.swap(0, Ordering::Relaxed)).filter(|count| *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn budgets(limit: usize, tenants: usize) -> Vec<Arc<TenantBudget>> {
        let shared = SharedBudget::new(limit);
        (0..tenants).map(|_| TenantBudget::new(&shared)).collect()
    }

    #[test]
    fn every_tenant_gets_its_reservation_and_a_single_tenant_the_whole_limit() {
        for expected in [&[120][..], &[90, 30], &[80, 20, 20]] {
            let tenants = expected.len();
            let fill =
                |budget: &Arc<TenantBudget>| (0..).take_while(|_| budget.try_acquire(1, tenants).is_ok()).count();
            assert_eq!(budgets(120, tenants).iter().map(fill).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn only_share_rejections_are_counted() {
        let all = budgets(120, 2);
        let (busy, quiet) = (&all[0], &all[1]);
        assert_eq!(busy.try_acquire(80, 2), Ok(()));
        assert_eq!(busy.try_acquire(11, 2), Err(BudgetError::Share));
        assert_eq!(
            quiet.try_acquire(40, 2),
            Ok(()),
            "a tenant that holds nothing may use any free capacity"
        );
        assert_eq!(quiet.try_acquire(1, 2), Err(BudgetError::Limit));
        assert_eq!((busy.take_rejections(), quiet.take_rejections()), (Some(1), None));
        assert_eq!(busy.take_rejections(), None);
    }

    proptest! {
        #[test]
        fn a_request_within_the_reservation_succeeds_after_any_history(
            steps in prop::collection::vec((0..3usize, 1..=20usize, prop::bool::weighted(0.7)), 0..200),
        ) {
            let (all, mut held) = (budgets(120, 3), [0usize; 3]);
            for (tenant, amount, acquires) in steps {
                if !acquires {
                    let amount = amount.min(held[tenant]);
                    all[tenant].release(amount);
                    held[tenant] -= amount;
                } else if all[tenant].try_acquire(amount, 3).is_ok() {
                    held[tenant] += amount;
                } else {
                    prop_assert!(held[tenant] + amount > 20);
                }
                prop_assert_eq!(all[0].shared.used(), held.iter().sum::<usize>());
            }
        }
    }
}
