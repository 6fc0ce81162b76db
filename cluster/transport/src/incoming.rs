//! The responding side of an accepted connection: tracks unanswered requests and queues the responses.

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
    /// The reader is waiting for capacity.
    paused: bool,
}

impl IncomingState {
    fn has_capacity(&self) -> bool {
        self.unanswered < UNANSWERED_MAX && self.unanswered_bytes < UNANSWERED_BYTES_MAX && !self.outbox.is_full()
    }

    /// Returns `true` if a paused reader may resume.
    fn should_resume(&mut self) -> bool {
        self.paused && self.has_capacity() && std::mem::take(&mut self.paused)
    }
}

impl IncomingConnection {
    pub fn new(config: &TransportConfig, counters: Arc<Counters>) -> Self {
        let outbox = FrameOutbox::new(
            config.queue_bytes_max,
            config.frame_bytes_max,
            counters.queue_budget.clone(),
        );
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

    /// Waits until another request may be passed to the handler.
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

    /// Registers a request and returns its response handle.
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
        PeerResponder(Some(reply))
    }

    pub fn pong(&self) {
        let mut state = self.lock();
        let header = PeerMessageHeader {
            kind: 0,
            role: MessageRole::Pong,
            correlation: 0,
        };
        // If the queue is full, the data being written already shows liveness.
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
            // "No response" is sent even when the queue is full. These messages are small, and limited by the number of
            // unanswered requests.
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

    /// Closes the connection state. Later responses are discarded.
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

/// Sends the response to a request, once, from any thread. Dropping it tells the peer that there is no response.
pub struct PeerResponder(Option<PendingResponse>);

struct PendingResponse {
    to: Arc<IncomingConnection>,
    kind: u8,
    correlation: u64,
    body_len: usize,
}

impl PeerResponder {
    /// Sends the response. If it exceeds the frame size or the peer's queue is full, "no response" is sent instead.
    pub fn send(mut self, body: Bytes) {
        self.finish(Some(body));
    }

    fn finish(&mut self, body: Option<Bytes>) {
        if let Some(reply) = self.0.take() {
            reply.to.respond(&reply, body);
        }
    }
}

impl Drop for PeerResponder {
    fn drop(&mut self) {
        self.finish(None);
    }
}
