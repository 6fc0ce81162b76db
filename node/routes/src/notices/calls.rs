//! Calls the methods that rules want called, each once: first its device writes down that it was called, and only whoever
//! has caused that commit calls it.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::device::{Answer, Command};
use actors::id::DeviceKey;
use actors::ports::Reply;
use actors::rules::{RuleAsk, Settled, Way};
use cluster::api::MethodError;
use cluster::quota::{Resource, TenantPool};
use node_base::backend::Backend;
use node_base::observe::metrics::names;
use tokio::sync::Semaphore;

use super::post::{Due, DEADLINE};

/// Calls that are on their way, and those that wait for their turn with them.
const AT_ONCE: usize = 256;
const HELD_MAX: usize = 20_000;
/// Before a device that could not be reached is tried again.
const PAUSE: Duration = Duration::from_secs(2);

pub struct Calls {
    /// By device and the number of the notice.
    held: RefCell<BTreeSet<(DeviceKey, u64)>>,
    turns: Semaphore,
    /// The tenants' shares of `held` and of `turns`.
    shares: OnceCell<[Arc<TenantPool>; 2]>,
}

impl Default for Calls {
    fn default() -> Self {
        Self {
            held: RefCell::default(),
            turns: Semaphore::new(AT_ONCE),
            shares: OnceCell::new(),
        }
    }
}

impl Calls {
    /// Unless it has begun before, or there is no room: it is owed still at the next look.
    pub fn begin(self: &Rc<Self>, backend: &Arc<dyn Backend>, due: Due, wanted: Way) {
        let pools =
            || [HELD_MAX, AT_ONCE].map(|limit| TenantPool::new(Resource::RuleMethodCalls, limit, backend.tenants()));
        let [held_shares, turn_shares] = self.shares.get_or_init(pools).clone();
        let Some(held_share) = held_shares.try_acquire(due.device.tenant, 1) else {
            return;
        };
        let at = (due.device.clone(), due.owed.number);
        if self.held.borrow().len() >= HELD_MAX || !self.held.borrow_mut().insert(at.clone()) {
            return;
        }
        let (calls, backend) = (self.clone(), backend.clone());
        tokio::task::spawn_local(async move {
            let turn_share = turn_shares.acquire(due.device.tenant, 1).await;
            let turn = calls.turns.acquire().await;
            call(&*backend, &due, wanted).await;
            drop((turn, turn_share));
            tokio::time::sleep(PAUSE).await;
            calls.held.borrow_mut().remove(&at);
            drop(held_share);
        });
    }
}

async fn call(backend: &dyn Backend, due: &Due, wanted: Way) {
    let Way::Method {
        name,
        payload,
        timeout_ms,
    } = wanted
    else {
        return;
    };
    let numbers = || vec![due.owed.number];
    let note = |settled| backend.call(&due.device, Command::Rules(RuleAsk::Settle(settled)), DEADLINE);
    if !is_connected(backend, &due.device).await {
        return;
    }
    let begun = "it was called, and no answer is known; it may have run".to_owned();
    let Ok(Reply { receipt: Some(_), .. }) = note(Settled::Died(numbers(), begun)).await else {
        return;
    };
    let answered = backend.invoke(None, &due.device, (&name, payload), Duration::from_millis(timeout_ms));
    let (outcome, settled) = match answered.await {
        Ok(answer) if (200..300).contains(&answer.status) => ("sent", Some(Settled::Dropped(numbers()))),
        // It has certainly not reached the device, and is tried again.
        Err(
            MethodError::NotConnected
            | MethodError::NotSubscribed
            | MethodError::NotHere
            | MethodError::NotDelivered { .. }
            | MethodError::Overloaded { .. },
        ) => ("failed", Some(Settled::Unsent(numbers()))),
        _ => ("dead", None),
    };
    metrics::counter!(names::NOTICES, "outcome" => outcome).increment(1);
    let Some(settled) = settled else { return };
    if let Err(error) = note(settled).await {
        tracing::debug!(device = %due.device, %error, "what came of a method is not written; it stays among the dead");
    }
}

/// Asking writes nothing, as trying would.
async fn is_connected(backend: &dyn Backend, device: &DeviceKey) -> bool {
    match backend.call(device, Command::ReadDevice, DEADLINE).await {
        Ok(Reply {
            answer: Answer::Device(view),
            ..
        }) => view.connection.is_some_and(|connection| connection.connected),
        _ => false,
    }
}
