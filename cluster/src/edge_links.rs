//! The uplinks that end at this node, with what waits for each edge's next poll. Nothing here is durable: an edge that
//! may have missed something compares all its devices again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::edge::{EdgeContact, EDGE_DEVICES_MAX};
use actors::id::{DeviceId, DeviceKey, NodeId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, Notify};
use tokio::time::{timeout, Instant};

use crate::api::{MethodError, MethodResult, RecordTotal};

/// An edge that has not polled for this long after its last poll was due is disconnected.
const POLL_GAP_MAX: Duration = Duration::from_secs(15);
/// How long a method call waits for the edge's next poll.
const PICKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Pending method calls per edge.
const CALLS_MAX: usize = 256;

/// What the nodes share about an uplink.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkSummary {
    pub node: NodeId,
    pub is_connected: bool,
    pub contact: EdgeContact,
    pub last_contact: Timestamp,
    pub figures: EdgeFigures,
}

/// The values of an edge's metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeFigures {
    pub backlog: RecordTotal,
    pub buffer_bytes: u64,
    pub oldest_unsent_ms: u64,
    pub dropped: u64,
    pub rejected: u64,
    pub unhealthy_modules: u64,
    pub problems: u64,
    /// Not shared, so only the node that has the uplink knows it.
    #[serde(skip)]
    pub damaged: u64,
    #[serde(skip)]
    pub parked: u64,
    #[serde(skip)]
    pub lost_in_restore: u64,
}

/// Part of the edge protocol, like [`EdgeNotices`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeMethodCall {
    pub device: DeviceId,
    pub name: String,
    pub payload: String,
    pub timeout_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeNotices {
    /// Changes may have been lost.
    pub needs_resync: bool,
    pub changed: BTreeSet<DeviceId>,
    pub calls: BTreeMap<u64, EdgeMethodCall>,
}

#[derive(Default)]
struct EdgeLink {
    summary: LinkSummary,
    /// The id of the newest poll.
    poll: u64,
    /// `None` once the connection has closed.
    valid_until: Option<Instant>,
    notices: EdgeNotices,
    callers: BTreeMap<u64, oneshot::Sender<MethodResult>>,
    last_call: u64,
    wake: Arc<Notify>,
    /// Its poll is to be ended for a resync.
    awaits_turn: bool,
}

impl EdgeLink {
    fn is_connected(&self) -> bool {
        self.valid_until > Some(Instant::now())
    }
}

#[derive(Default)]
pub struct EdgeLinks {
    local: Mutex<BTreeMap<DeviceKey, EdgeLink>>,
    /// The newest summary of each edge from any node.
    cluster: Mutex<BTreeMap<DeviceKey, LinkSummary>>,
}

/// A poll that is waiting. Dropping it marks the edge as disconnected, because its connection has closed.
pub struct OpenPoll<'a> {
    links: &'a EdgeLinks,
    edge: Option<&'a DeviceKey>,
    id: u64,
    /// Notified when there are notices.
    pub wake: Arc<Notify>,
}

impl OpenPoll<'_> {
    pub fn finish(mut self) -> EdgeNotices {
        let notices = self.close(|link| {
            (link.valid_until, link.awaits_turn) = (Some(Instant::now() + POLL_GAP_MAX), false);
            std::mem::take(&mut link.notices)
        });
        notices.unwrap_or_default()
    }

    /// Has no effect if a newer poll has arrived.
    fn close<T>(&mut self, change: impl FnOnce(&mut EdgeLink) -> T) -> Option<T> {
        lock(&self.links.local)
            .get_mut(self.edge.take()?)
            .filter(|link| link.poll == self.id)
            .map(change)
    }
}

impl Drop for OpenPoll<'_> {
    fn drop(&mut self) {
        self.close(|link| link.valid_until = None);
    }
}

impl EdgeLinks {
    /// `previous` is the id of the last poll whose response the edge has received. The poll lasts at most `wait`.
    pub fn open_poll<'a>(
        &'a self,
        edge: &'a DeviceKey,
        (id, previous): (u64, Option<u64>),
        mut summary: LinkSummary,
        wait: Duration,
    ) -> OpenPoll<'a> {
        let mut links = lock(&self.local);
        let link = links.entry(edge.clone()).or_insert_with(|| EdgeLink {
            last_call: id,
            ..EdgeLink::default()
        });
        if link.is_connected() && previous == Some(link.poll) {
            summary.contact.connected_at = link.summary.contact.connected_at
        } else {
            link.notices.needs_resync = true;
        }
        // Ends the poll that this one replaces.
        link.wake.notify_one();
        (link.summary, link.poll, link.wake) = (summary, id, Arc::default());
        link.valid_until = Some(Instant::now() + wait + POLL_GAP_MAX);
        if link.notices != EdgeNotices::default() {
            link.wake.notify_one();
        }
        OpenPoll {
            links: self,
            edge: Some(edge),
            id,
            wake: link.wake.clone(),
        }
    }

    pub fn device_changed(&self, edge: &DeviceKey, device: DeviceId) {
        if let Some(link) = lock(&self.local).get_mut(edge).filter(|link| link.is_connected()) {
            if link.notices.changed.len() < EDGE_DEVICES_MAX {
                link.notices.changed.insert(device);
            } else {
                link.notices.needs_resync = true
            }
            link.wake.notify_one();
        }
    }

    /// Answers the open poll of an edge now.
    pub fn end_poll(&self, edge: &DeviceKey) {
        if let Some(link) = lock(&self.local).get(edge) {
            link.wake.notify_one();
        }
    }

    /// Ends the polls of at most `count` edges that [`Self::resync_all`] has marked.
    pub fn start_resyncs(&self, count: usize) {
        let mut links = lock(&self.local);
        let waiting = links
            .values_mut()
            .filter(|link| link.awaits_turn && link.is_connected());
        for link in waiting.take(count) {
            link.awaits_turn = false;
            link.wake.notify_one();
        }
    }

    /// Leaves the polls to [`Self::start_resyncs`], so that the edges do not all start at once.
    pub fn resync_all(&self) {
        lock(&self.local)
            .values_mut()
            .for_each(|link| (link.notices.needs_resync, link.awaits_turn) = (true, true));
    }

    /// Passes a method call to an edge that polls this node.
    ///
    /// # Errors
    /// `NotHere` if the edge did not take the call; otherwise as on the edge.
    pub async fn invoke(&self, edge: &DeviceKey, call: EdgeMethodCall) -> MethodResult {
        let (wait, (caller, mut response)) = (Duration::from_millis(call.timeout_ms), oneshot::channel());
        let id = {
            let mut links = lock(&self.local);
            let link = links
                .get_mut(edge)
                .filter(|link| link.is_connected())
                .ok_or(MethodError::NotHere)?;
            link.callers.retain(|_, caller| !caller.is_closed());
            link.notices.calls.retain(|id, _| link.callers.contains_key(id));
            if link.callers.len() >= CALLS_MAX {
                return Err(MethodError::Overloaded {
                    what: "method calls of one edge".into(),
                });
            }
            link.last_call = link.last_call.wrapping_add(1);
            link.callers.insert(link.last_call, caller);
            link.notices.calls.insert(link.last_call, call);
            link.wake.notify_one();
            link.last_call
        };
        let mut result = timeout(wait.min(PICKUP_TIMEOUT), &mut response).await;
        if result.is_err() {
            if lock(&self.local)
                .get_mut(edge)
                .and_then(|link| link.notices.calls.remove(&id))
                .is_some()
            {
                return Err(MethodError::NotHere);
            }
            result = timeout(wait.saturating_sub(PICKUP_TIMEOUT), response).await;
        }
        result.ok().and_then(Result::ok).unwrap_or(Err(MethodError::Unknown))
    }

    pub fn complete_call(&self, edge: &DeviceKey, id: u64, result: MethodResult) {
        if let Some(caller) = lock(&self.local)
            .get_mut(edge)
            .and_then(|link| link.callers.remove(&id))
        {
            let _ = caller.send(result);
        }
    }

    pub fn local_summaries(&self) -> Vec<(DeviceKey, LinkSummary)> {
        let summary = |link: &EdgeLink| LinkSummary {
            is_connected: link.is_connected(),
            ..link.summary.clone()
        };
        lock(&self.local)
            .iter()
            .map(|(edge, link)| (edge.clone(), summary(link)))
            .collect()
    }

    /// Takes the summaries of all reachable nodes, and forgets the edges that no longer exist.
    pub fn merge(
        &self,
        summaries: impl Iterator<Item = (DeviceKey, LinkSummary)>,
        exists: impl Fn(&DeviceKey) -> bool,
    ) {
        lock(&self.local).retain(|edge, _| exists(edge));
        let mut all = lock(&self.cluster);
        let mut newest: BTreeMap<DeviceKey, LinkSummary> = BTreeMap::new();
        for (edge, summary) in summaries {
            if newest
                .get(&edge)
                .is_none_or(|known| known.last_contact <= summary.last_contact)
            {
                newest.insert(edge, summary);
            }
        }
        all.values_mut().for_each(|known| known.is_connected = false);
        all.extend(newest);
        all.retain(|edge, _| exists(edge));
    }

    /// As of the last [`Self::merge`].
    pub fn summary(&self, edge: &DeviceKey) -> Option<LinkSummary> {
        lock(&self.cluster).get(edge).cloned()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
