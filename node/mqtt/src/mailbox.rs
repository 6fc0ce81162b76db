//! The mailbox through which other threads reach a connection: responses, downlinks and stop requests.
//!
//! It allocates nothing while empty. Responses are limited by the commands in flight, downlinks by `deliver`, and stop
//! requests are coalesced.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use actors::ports::{CallError, CallResult, Downlink};
use cluster::api::{MessagesTaken, MethodCall, MethodError, MethodReply};
use futures::task::AtomicWaker;
use node_base::limiter::LimiterWaiter;

use super::chunks::ImageChunkResult;

/// Maximum unprocessed downlinks per mailbox, plus one per child.
const DOWNLINKS_MAX: usize = 64;
/// Maximum unprocessed method calls per mailbox.
const CALLS_MAX: usize = super::methods::CALLS_MAX;

/// Identifies a session on a connection: the connected device's or a child's.
pub type SessionChannel = u32;
/// The connected device's own session.
pub const OWN_CHANNEL: SessionChannel = 0;

/// The response to one attempt of an in-flight command.
#[derive(Debug)]
pub struct InFlightResponse {
    pub channel: SessionChannel,
    pub number: u64,
    pub attempt: u32,
    pub result: CallResult,
}

/// The result of fetching cloud-to-device messages.
#[derive(Debug)]
pub struct MessageFetchResult {
    pub channel: SessionChannel,
    /// Generation of the session that fetched.
    pub generation: u64,
    pub result: Result<MessagesTaken, CallError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionStop {
    /// Answer received packets, then close with "use another server".
    Draining,
    /// Like `Draining`, because the process is exiting.
    ShuttingDown,
    /// Close now: another stamp serves the tenant.
    Redirected,
    /// Close now: the tenant is disabled, or the policy key is no longer valid.
    Disabled,
    /// Close now; the deadline has passed.
    Now,
}

#[derive(Debug, Default)]
pub struct MailboxContents {
    pub responses: Vec<InFlightResponse>,
    pub downlinks: Vec<Downlink>,
    pub calls: Vec<(MethodCall, MethodReply)>,
    /// Sessions whose shard has a new leader.
    pub leader_changed: Vec<SessionChannel>,
    /// Fetch results. Each session has at most one fetch in flight.
    pub fetched: Vec<MessageFetchResult>,
    /// Image chunks. A connection has only a few in flight.
    pub chunks: Vec<ImageChunkResult>,
    pub stop: Option<ConnectionStop>,
    /// Number of commands that the shard's limiter has admitted.
    pub granted: usize,
    closed: bool,
}

impl MailboxContents {
    fn is_empty(&self) -> bool {
        self.responses.is_empty()
            && self.downlinks.is_empty()
            && self.fetched.is_empty()
            && self.chunks.is_empty()
            && self.calls.is_empty()
            && self.leader_changed.is_empty()
            && self.stop.is_none()
            && self.granted == 0
    }
}

#[derive(Debug, Default)]
pub struct ConnectionMailbox {
    contents: Mutex<MailboxContents>,
    children: AtomicUsize,
    waker: AtomicWaker,
}

impl ConnectionMailbox {
    pub fn respond(&self, response: InFlightResponse) {
        self.lock().responses.push(response);
        self.waker.wake();
    }

    /// Returns whether the downlink was queued.
    pub fn deliver(&self, downlink: Downlink) -> bool {
        let mut contents = self.lock();
        if contents.downlinks.len() >= DOWNLINKS_MAX + self.children.load(Ordering::Relaxed) {
            return false;
        }
        contents.downlinks.push(downlink);
        drop(contents);
        self.waker.wake();
        true
    }

    /// Rejects further grants and returns the number of unused ones.
    pub fn close(&self) -> usize {
        let mut contents = self.lock();
        contents.closed = true;
        std::mem::take(&mut contents.granted)
    }

    /// Queues a method call, or rejects it if too many are queued.
    pub fn invoke(&self, call: MethodCall, reply: MethodReply) {
        let mut contents = self.lock();
        if contents.calls.len() >= CALLS_MAX {
            drop(contents);
            return reply.send(Err(MethodError::Overloaded {
                what: format!("{CALLS_MAX} method calls of this device"),
            }));
        }
        contents.calls.push((call, reply));
        drop(contents);
        self.waker.wake();
    }

    pub fn messages_taken(&self, fetched: MessageFetchResult) {
        self.lock().fetched.push(fetched);
        self.waker.wake();
    }

    pub fn chunk(&self, chunk: ImageChunkResult) {
        self.lock().chunks.push(chunk);
        self.waker.wake();
    }

    pub fn leader_changed(&self, channel: SessionChannel) {
        let mut contents = self.lock();
        if !contents.leader_changed.contains(&channel) {
            contents.leader_changed.push(channel);
        }
        drop(contents);
        self.waker.wake();
    }

    /// The most urgent stop request wins.
    pub fn stop(&self, stop: ConnectionStop) {
        let mut contents = self.lock();
        contents.stop = contents.stop.max(Some(stop));
        drop(contents);
        self.waker.wake();
    }

    /// Sets the number of children of the connection.
    pub fn set_children(&self, count: usize) {
        self.children.store(count, Ordering::Relaxed);
    }

    pub fn take(&self) -> MailboxContents {
        std::mem::take(&mut *self.lock())
    }

    /// Registers the waker. Returns whether the mailbox has content.
    pub fn poll(&self, waker: &Waker) -> bool {
        self.waker.register(waker);
        !self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, MailboxContents> {
        // No code panics while holding this lock, so poisoning is ignored.
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LimiterWaiter for ConnectionMailbox {
    fn grant(&self, commands: usize) -> bool {
        let mut contents = self.lock();
        if contents.closed {
            return false;
        }
        contents.granted += commands;
        drop(contents);
        self.waker.wake();
        true
    }
}
