//! Invokes the direct methods that rules request, at most once each. The device first records the call, and only the
//! node that caused that commit invokes the method.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::device::{Command, CommandResponse};
use actors::id::DeviceKey;
use actors::ports::CallReply;
use actors::rules::{NotificationOutcome, NotificationTarget, RuleRequest};
use cluster::api::MethodError;
use cluster::quota::{Resource, TenantPool};
use node_backend::{Backend, DeviceApi};
use node_base::observe::metrics::names;
use tokio::sync::Semaphore;

use super::delivery::{DueNotification, DEADLINE};

/// Limits on concurrent calls, and on calls that are running or queued.
const CONCURRENCY_MAX: usize = 256;
const ACTIVE_MAX: usize = 20_000;
/// Delay before an unreachable device is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

pub struct RuleMethodCaller {
    /// Running and queued calls, by device and notification number.
    active: RefCell<BTreeSet<(DeviceKey, u64)>>,
    slots: Semaphore,
    /// The tenants' shares of `active` and of `slots`.
    shares: OnceCell<[Arc<TenantPool>; 2]>,
}

impl Default for RuleMethodCaller {
    fn default() -> Self {
        Self {
            active: RefCell::default(),
            slots: Semaphore::new(CONCURRENCY_MAX),
            shares: OnceCell::new(),
        }
    }
}

impl RuleMethodCaller {
    /// Starts a call unless it is already active or the limit is reached. A skipped call stays pending for the next
    /// poll.
    pub fn start(self: &Rc<Self>, backend: &Arc<dyn Backend>, due: DueNotification, channel: NotificationTarget) {
        let pools = || {
            [ACTIVE_MAX, CONCURRENCY_MAX]
                .map(|limit| TenantPool::new(Resource::RuleMethodCalls, limit, backend.tenants()))
        };
        let [active_shares, slot_shares] = self.shares.get_or_init(pools).clone();
        let Some(active_share) = active_shares.try_acquire(due.device.tenant, 1) else {
            return;
        };
        let key = (due.device.clone(), due.notification.number);
        if self.active.borrow().len() >= ACTIVE_MAX || !self.active.borrow_mut().insert(key.clone()) {
            return;
        }
        let (caller, backend) = (self.clone(), backend.clone());
        tokio::task::spawn_local(async move {
            let slot_share = slot_shares.acquire(due.device.tenant, 1).await;
            let slot = caller.slots.acquire().await;
            call(&*backend, &due, channel).await;
            drop((slot, slot_share));
            tokio::time::sleep(RETRY_DELAY).await;
            caller.active.borrow_mut().remove(&key);
            drop(active_share);
        });
    }
}

async fn call(backend: &dyn DeviceApi, due: &DueNotification, channel: NotificationTarget) {
    let NotificationTarget::Method {
        name,
        payload,
        timeout_ms,
    } = channel
    else {
        return;
    };
    let numbers = || vec![due.notification.number];
    let record = |settled| backend.call(&due.device, Command::Rules(RuleRequest::Settle(settled)), DEADLINE);
    if !is_connected(backend, &due.device).await {
        return;
    }
    let reason = "the method was called but its result is unknown; it may have run".to_owned();
    let Ok(CallReply { receipt: Some(_), .. }) = record(NotificationOutcome::Died(numbers(), reason)).await else {
        return;
    };
    let response = backend.invoke(None, &due.device, (&name, payload), Duration::from_millis(timeout_ms));
    let (outcome, settled) = match response.await {
        Ok(answer) if (200..300).contains(&answer.status) => ("sent", Some(NotificationOutcome::Dropped(numbers()))),
        // The call certainly did not reach the device, so it is retried.
        Err(
            MethodError::NotConnected
            | MethodError::NotSubscribed
            | MethodError::NotHere
            | MethodError::NotDelivered { .. }
            | MethodError::Overloaded { .. },
        ) => ("failed", Some(NotificationOutcome::Unsent(numbers()))),
        _ => ("dead", None),
    };
    metrics::counter!(names::NOTICES, "outcome" => outcome).increment(1);
    let Some(settled) = settled else { return };
    if let Err(error) = record(settled).await {
        tracing::debug!(device = %due.device, %error, "failed to record the result of a method call; it remains dead-lettered");
    }
}

/// Checked first, because a read causes no write, whereas an attempted call does.
async fn is_connected(backend: &dyn DeviceApi, device: &DeviceKey) -> bool {
    match backend.call(device, Command::ReadDevice, DEADLINE).await {
        Ok(CallReply {
            answer: CommandResponse::Device(view),
            ..
        }) => view.connection.is_some_and(|connection| connection.connected),
        _ => false,
    }
}
