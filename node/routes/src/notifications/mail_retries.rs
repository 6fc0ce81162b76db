//! Mails that reached some recipients while the server deferred others.
//!
//! Their notifications stay pending in the devices' state until the retries end, so after a restart or failover they
//! are sent again, to all recipients. Until then the scheduler skips them, and they delay no other notification.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use actors::id::DeviceKey;
use actors::rules::NotificationOutcome;
use node_backend::DeviceApi;
use tokio::sync::Semaphore;
use tracing::warn;

use super::delivery::{settle, DueNotification, DEADLINE};
use super::mail::{describe, Mailer, PartialDelivery};
use crate::definition::truncate_error;

/// Limits the mails that this node retries.
static RETRY_SLOTS: Semaphore = Semaphore::const_new(128);

/// The notifications of one destination that are being retried, by device and number.
#[derive(Clone, Default)]
pub struct MailRetries(Rc<RefCell<BTreeSet<(DeviceKey, u64)>>>);

fn key(due: &DueNotification) -> (DeviceKey, u64) {
    (due.device.clone(), due.notification.number)
}

impl MailRetries {
    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    pub fn contains(&self, due: &DueNotification) -> bool {
        !self.is_empty() && self.0.borrow().contains(&key(due))
    }

    /// Retries in the background, then records the notifications as sent, or as dead if a recipient lacks the mail.
    pub fn start(
        &self,
        backend: Arc<dyn DeviceApi>,
        mailer: Mailer,
        dues: Vec<DueNotification>,
        partial: PartialDelivery,
    ) {
        self.0.borrow_mut().extend(dues.iter().map(key));
        let retries = self.clone();
        tokio::task::spawn_local(async move {
            let result = match RETRY_SLOTS.try_acquire() {
                Ok(_slot) => mailer.retry_deferred(partial).await,
                Err(_) => Err(describe(&partial.recipients).unwrap_or_default()),
            };
            match result.map_err(truncate_error) {
                Ok(()) => settle(&*backend, &dues, &NotificationOutcome::Sent).await,
                Err(reason) => {
                    warn!(
                        reason,
                        "failed to deliver a mail to a deferred recipient; it is kept as dead"
                    );
                    settle(&*backend, &dues, &|numbers| {
                        NotificationOutcome::Died(numbers, reason.clone())
                    })
                    .await;
                }
            }
            // The scheduler may hold a list that it read before they were recorded.
            tokio::time::sleep(DEADLINE).await;
            for due in &dues {
                retries.0.borrow_mut().remove(&key(due));
            }
        });
    }
}
