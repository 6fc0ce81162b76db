//! What reaches a connection from other threads: answers, downlinks, orders to end.
//!
//! Costs nothing while empty. Answers are bounded by what is in flight, downlinks by `deliver`,
//! orders by their being coalesced here.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use actors::ports::{CallError, CallResult, Downlink};
use cluster::api::{MessagesTaken, MethodCall, MethodError, MethodReply};
use futures::task::AtomicWaker;
use node_base::limiter::LimiterWaiter;

use super::chunks::ImageChunkResult;

/// Downlinks one mailbox holds before its connection has looked at them, beside one per child.
const DOWNLINKS_MAX: usize = 64;
/// Method calls, likewise.
const CALLS_MAX: usize = super::methods::CALLS_MAX;

/// Whose session something is about: the connection's own, or that of a child it acts for.
pub type SessionChannel = u32;
/// The connection's own.
pub const OWN_CHANNEL: SessionChannel = 0;

/// The answer to one attempt of one in-flight command.
#[derive(Debug)]
pub struct InFlightResponse {
    pub channel: SessionChannel,
    pub number: u64,
    pub attempt: u32,
    pub result: CallResult,
}

/// The answer to a question for messages.
#[derive(Debug)]
pub struct MessageFetchResult {
    pub channel: SessionChannel,
    /// Of the session that asked.
    pub generation: u64,
    pub result: Result<MessagesTaken, CallError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionStop {
    /// Answer what was received, then close: use another server.
    Draining,
    /// As above, because this process ends.
    ShuttingDown,
    /// Close now; the device's tenant is disabled, or what vouched for it counts no more.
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
    /// Answers to questions for messages; each session asks one at a time.
    pub fetched: Vec<MessageFetchResult>,
    /// Pieces of images; a connection waits for a few.
    pub chunks: Vec<ImageChunkResult>,
    pub stop: Option<ConnectionStop>,
    /// Commands the gate lets through.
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

    /// Says whether there was room.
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

    /// Takes no more grants; returns those that nobody has looked at.
    pub fn close(&self) -> usize {
        let mut contents = self.lock();
        contents.closed = true;
        std::mem::take(&mut contents.granted)
    }

    /// Refuses the call when too many are there.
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

    /// The most urgent order counts.
    pub fn stop(&self, stop: ConnectionStop) {
        let mut contents = self.lock();
        contents.stop = contents.stop.max(Some(stop));
        drop(contents);
        self.waker.wake();
    }

    /// How many children the connection acts for.
    pub fn set_children(&self, count: usize) {
        self.children.store(count, Ordering::Relaxed);
    }

    pub fn take(&self) -> MailboxContents {
        std::mem::take(&mut *self.lock())
    }

    /// Remembers whom to wake; says whether something is there already.
    pub fn poll(&self, waker: &Waker) -> bool {
        self.waker.register(waker);
        !self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, MailboxContents> {
        // Nothing panics while it holds this lock; a poisoned one is as good.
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
