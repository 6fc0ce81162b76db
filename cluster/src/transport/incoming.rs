//! The answering side of one accepted connection: how many requests are unanswered, and the
//! answers on their way back.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use super::config::{UNANSWERED_BYTES_MAX, UNANSWERED_MAX};
use super::counters::{count, Counters};
use super::message::{MessageRole, PeerMessageHeader, MESSAGE_HEADER_LEN};
use super::outbox::{FrameOutbox, FrameSource, OutgoingFrame};
use super::TransportConfig;

pub struct IncomingConnection {
    body_bytes_max: usize,
    counters: Arc<Counters>,
    state: Mutex<IncomingState>,
    wake: Notify,
    capacity_available: Notify,
}

struct IncomingState {
    open: bool,
    outbox: FrameOutbox,
    unanswered: usize,
    unanswered_bytes: usize,
    /// The reader waits for `room`.
    paused: bool,
}

impl IncomingState {
    fn has_capacity(&self) -> bool {
        self.unanswered < UNANSWERED_MAX && self.unanswered_bytes < UNANSWERED_BYTES_MAX && !self.outbox.is_full()
    }

    /// `true` when a waiting reader may go on.
    fn should_resume(&mut self) -> bool {
        self.paused && self.has_capacity() && std::mem::take(&mut self.paused)
    }
}

impl IncomingConnection {
    pub fn new(config: &TransportConfig, counters: Arc<Counters>) -> Self {
        let outbox = FrameOutbox::new(config.queue_bytes_max, config.frame_bytes_max);
        Self {
            body_bytes_max: config.frame_bytes_max - MESSAGE_HEADER_LEN,
            counters,
            state: Mutex::new(IncomingState {
                open: true,
                outbox,
                unanswered: 0,
                unanswered_bytes: 0,
                paused: false,
            }),
            wake: Notify::new(),
            capacity_available: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, IncomingState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when one more request may be handed to the handler.
    pub async fn wait_for_capacity(&self) {
        loop {
            {
                let mut state = self.lock();
                if state.has_capacity() {
                    return;
                }
                state.paused = true;
            }
            count(&self.counters.reads_paused);
            self.capacity_available.notified().await;
        }
    }

    /// Counts a request in, and makes the means to answer it.
    pub fn register_request(self: &Arc<Self>, header: PeerMessageHeader, body_len: usize) -> PeerResponder {
        let mut state = self.lock();
        state.unanswered += 1;
        state.unanswered_bytes += body_len;
        drop(state);
        let reply = PendingResponse {
            to: self.clone(),
            kind: header.kind,
            correlation: header.correlation,
            body_len,
        };
        PeerResponder(Some(PeerResponseTarget::Connection(reply)))
    }

    pub fn pong(&self) {
        let mut state = self.lock();
        let header = PeerMessageHeader {
            kind: 0,
            role: MessageRole::Pong,
            correlation: 0,
        };
        // A full queue is being written: that is sign of life enough.
        let wake = state.outbox.fits(0) && state.outbox.push(header, &[], 0);
        drop(state);
        if wake {
            self.wake.notify_one();
        }
    }

    fn respond(&self, reply: &PendingResponse, body: Option<Bytes>) {
        let mut state = self.lock();
        state.unanswered -= 1;
        state.unanswered_bytes -= reply.body_len;
        let should_resume = state.should_resume();
        let mut wake = false;
        if state.open {
            let body = body.filter(|body| body.len() <= self.body_bytes_max && state.outbox.fits(body.len()));
            let role = if body.is_some() {
                MessageRole::Response
            } else {
                MessageRole::NoResponse
            };
            if body.is_none() {
                count(&self.counters.answers_missing);
            }
            let header = PeerMessageHeader {
                kind: reply.kind,
                role,
                correlation: reply.correlation,
            };
            // A missing answer is always said, even when the queue is full: there are at most
            // as many of these few bytes as there were unanswered requests.
            wake = state.outbox.push(header, body.as_deref().unwrap_or_default(), 0);
        }
        drop(state);
        if wake {
            self.wake.notify_one();
        }
        if should_resume {
            self.capacity_available.notify_one();
        }
    }

    /// Answers that come later have nowhere to go.
    pub fn close(&self) {
        let mut state = self.lock();
        state.open = false;
        state.outbox.clear();
    }
}

impl FrameSource for IncomingConnection {
    fn exchange(&self, written: Option<OutgoingFrame>) -> Option<OutgoingFrame> {
        let mut state = self.lock();
        if let Some(written) = written {
            state.outbox.written(written);
        }
        let should_resume = state.should_resume();
        let chunk = state.outbox.pop();
        drop(state);
        if should_resume {
            self.capacity_available.notify_one();
        }
        chunk
    }

    fn release(&self, written: OutgoingFrame) {
        let mut state = self.lock();
        state.outbox.written(written);
        let should_resume = state.should_resume();
        drop(state);
        if should_resume {
            self.capacity_available.notify_one();
        }
    }

    fn wake(&self) -> &Notify {
        &self.wake
    }
}

/// How a request is answered: once, from any thread. Dropped, the peer learns that there is no answer.
pub struct PeerResponder(Option<PeerResponseTarget>);

enum PeerResponseTarget {
    Connection(PendingResponse),
    Callback(Box<dyn FnOnce(Option<Bytes>) + Send>),
}

struct PendingResponse {
    to: Arc<IncomingConnection>,
    kind: u8,
    correlation: u64,
    body_len: usize,
}

impl PeerResponder {
    /// For requests that came over no connection: `answered` is called once, with `None` when the answer is dropped.
    pub fn from_callback(callback: impl FnOnce(Option<Bytes>) + Send + 'static) -> Self {
        Self(Some(PeerResponseTarget::Callback(Box::new(callback))))
    }

    /// Sends the answer. One larger than a frame, or that finds the queue to the peer full, becomes "no answer".
    pub fn send(mut self, body: Bytes) {
        self.finish(Some(body));
    }

    fn finish(&mut self, body: Option<Bytes>) {
        match self.0.take() {
            Some(PeerResponseTarget::Connection(reply)) => reply.to.respond(&reply, body),
            Some(PeerResponseTarget::Callback(callback)) => callback(body),
            None => {}
        }
    }
}

impl Drop for PeerResponder {
    fn drop(&mut self) {
        self.finish(None);
    }
}
