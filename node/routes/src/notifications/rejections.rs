//! Distinguishes a bad notification from a destination that rejects all of them, as routes do
//! (`docs/internals/adr/0072`): a notification is dead-lettered only if the destination accepts others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::DeviceKey;
use tokio::time::Instant;

use super::delivery::{DueNotification, NotificationBatch};

/// Interval between retries of rejected notifications while the destination accepts none.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

type NotificationKey = (DeviceKey, u64);

/// The rejections by one destination. Rounds count the calls of [`super::delivery::NotificationSender::send`].
#[derive(Default)]
pub struct NotificationRejections {
    /// The round in which each pending notification was first rejected.
    first: BTreeMap<NotificationKey, usize>,
    /// The last round in which the destination accepted a notification.
    accepted: Option<usize>,
    retry_at: Option<Instant>,
    retries: usize,
}

fn key(due: &DueNotification) -> NotificationKey {
    (due.device.clone(), due.notification.number)
}

impl NotificationRejections {
    /// Selects what to send: all new notifications, separately from rejected ones; rejected ones once others were
    /// accepted; otherwise one of the rejected per interval. `one_by_one`: rejected ones are not grouped.
    pub fn select(
        &mut self,
        batches: Vec<NotificationBatch>,
        one_by_one: bool,
        now: Instant,
    ) -> Vec<NotificationBatch> {
        if self.first.is_empty() {
            return batches;
        }
        let pending: BTreeSet<_> = batches.iter().flat_map(|batch| &batch.notifications).map(key).collect();
        self.first.retain(|key, _| pending.contains(key));
        let (mut selected, mut waiting) = (Vec::new(), Vec::new());
        for mut batch in batches {
            let dues = std::mem::take(&mut batch.notifications).into_iter();
            let (rejected, new): (Vec<_>, Vec<_>) = dues.partition(|due| self.first.contains_key(&key(due)));
            let with = |dues: &[DueNotification]| NotificationBatch {
                notifications: dues.to_vec(),
                ..batch.clone()
            };
            selected.extend((!new.is_empty()).then(|| with(&new)));
            for dues in rejected.chunks(if one_by_one { 1 } else { usize::MAX }) {
                if self.others_were_accepted(dues) {
                    selected.push(with(dues))
                } else {
                    waiting.push(with(dues))
                }
            }
        }
        if !waiting.is_empty() && self.retry_at.is_none_or(|at| at <= now) {
            (self.retry_at, self.retries) = (Some(now + RETRY_INTERVAL), self.retries + 1);
            selected.push(waiting.swap_remove(self.retries % waiting.len()));
        }
        selected
    }

    /// Whether these were rejected before, and the destination has accepted another notification since.
    pub fn others_were_accepted(&self, dues: &[DueNotification]) -> bool {
        dues.iter().all(|due| {
            let first = self.first.get(&key(due)).copied();
            first
                .zip(self.accepted)
                .is_some_and(|(first, accepted)| accepted >= first)
        })
    }

    pub fn accepted(&mut self, round: usize) {
        self.accepted = Some(round);
    }

    /// Returns whether no other notification was waiting after a rejection.
    pub fn rejected(&mut self, dues: &[DueNotification], round: usize) -> bool {
        let is_first = self.first.is_empty();
        for due in dues {
            self.first.entry(key(due)).or_insert(round);
        }
        is_first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notifications::scheduler::tests::due;

    fn select(state: &mut NotificationRejections, numbers: &[u64], now: Instant) -> Vec<Vec<u64>> {
        let batch = NotificationBatch::new(None, numbers.iter().map(|number| due("hot", *number)).collect());
        let numbers =
            |batch: &NotificationBatch| batch.notifications.iter().map(|due| due.notification.number).collect();
        state.select(vec![batch], true, now).iter().map(numbers).collect()
    }

    #[test]
    fn rejected_notifications_wait_and_do_not_delay_new_ones() {
        let (mut state, now) = (NotificationRejections::default(), Instant::now());
        let rejected = [due("hot", 1), due("hot", 2)];
        state.accepted(1);
        state.rejected(&rejected, 2);
        assert!(!state.others_were_accepted(&rejected));
        assert_eq!(select(&mut state, &[1, 2], now), [[2]]);
        assert_eq!(select(&mut state, &[1, 2, 3, 4], now), [[3, 4]]);
        assert_eq!(select(&mut state, &[1, 2], now + RETRY_INTERVAL), [[1]]);
        state.accepted(5);
        assert!(state.others_were_accepted(&rejected));
        assert_eq!(select(&mut state, &[1, 2], now), [[1], [2]]);
    }
}
