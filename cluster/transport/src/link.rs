//! The sending side of one (peer, class): queues requests and one-way messages, and delivers responses to the callers.
//!
//! A link outlives its connections; while it is disconnected, every send fails with `NotSent`. It may be called from
//! any thread, and callbacks run outside the lock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actor_types::id::NodeId;
use actor_types::time::Clock;
use bytes::Bytes;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::counters::{add, count, Counters};
use super::message::{MessageRole, PeerMessageHeader, MESSAGE_HEADER_LEN};
use super::outbox::{FrameOutbox, FrameSource, OutgoingFrame};
use super::pending::{PendingRequestTable, ResponseCallback};
use super::{SendError, TransportConfig};

pub struct PeerLink {
    peer: NodeId,
    body_bytes_max: usize,
    clock: Arc<dyn Clock>,
    counters: Arc<Counters>,
    state: Mutex<PeerLinkState>,
    wake: Notify,
    /// Notified when a request's deadline is earlier than the next scheduled sweep.
    earlier_deadline: Notify,
    /// Notified to trigger an immediate connection attempt.
    pub retry: Notify,
}

struct PeerLinkState {
    /// The current connection's cancellation token and the peer's boot ID. `None` while disconnected.
    connection: Option<(CancellationToken, u64)>,
    outbox: FrameOutbox,
    pending: PendingRequestTable,
    /// Requests up to this number were handed to the stream.
    written_through: u64,
    sweep_at_ms: u64,
    sent_at_ms: u64,
}

impl PeerLink {
    pub fn new(peer: NodeId, config: &TransportConfig, counters: Arc<Counters>) -> Self {
        let state = PeerLinkState {
            connection: None,
            outbox: FrameOutbox::new(
                config.queue_bytes_max,
                config.frame_bytes_max,
                counters.queue_budget.clone(),
            ),
            pending: PendingRequestTable::default(),
            written_through: 0,
            sweep_at_ms: u64::MAX,
            sent_at_ms: 0,
        };
        Self {
            peer,
            body_bytes_max: config.frame_bytes_max - MESSAGE_HEADER_LEN,
            clock: config.clock.clone(),
            counters,
            state: Mutex::new(state),
            wake: Notify::new(),
            earlier_deadline: Notify::new(),
            retry: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, PeerLinkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request. `done` receives the outcome, immediately if it cannot be sent.
    pub fn request(&self, kind: u8, body: &[u8], deadline: Duration, done: ResponseCallback) {
        if let Err(done) = self.try_request(kind, body, deadline, done) {
            done(Err(SendError::NotSent(self.peer)));
        }
    }

    fn try_request(
        &self,
        kind: u8,
        body: &[u8],
        deadline: Duration,
        done: ResponseCallback,
    ) -> Result<(), ResponseCallback> {
        if !self.fits_frame(body) {
            return Err(done);
        }
        let within_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX).max(1);
        let deadline_ms = self.clock.monotonic_ms().saturating_add(within_ms);
        let mut state = self.lock();
        if state.connection.is_none() {
            return Err(done);
        }
        if state.pending.is_full() || !state.outbox.fits(body.len()) {
            count(&self.counters.queue_refusals);
            return Err(done);
        }
        let correlation = state.pending.insert(deadline_ms, done);
        let number = state.pending.last_number();
        let wake = state.outbox.push(
            PeerMessageHeader {
                kind,
                role: MessageRole::Request,
                correlation,
            },
            body,
            number,
        );
        let earlier_deadline = deadline_ms < state.sweep_at_ms;
        if earlier_deadline {
            state.sweep_at_ms = deadline_ms;
        }
        drop(state);
        if wake {
            self.wake.notify_one();
        }
        if earlier_deadline {
            self.earlier_deadline.notify_one();
        }
        Ok(())
    }

    /// Sends a one-way message.
    ///
    /// # Errors
    /// `NotSent` if there is no connection, the queue is full, or the body exceeds the frame size.
    pub fn notify(&self, kind: u8, role: MessageRole, body: &[u8]) -> Result<(), SendError> {
        let refused = Err(SendError::NotSent(self.peer));
        if !self.fits_frame(body) {
            return refused;
        }
        let mut state = self.lock();
        if state.connection.is_none() {
            return refused;
        }
        if !state.outbox.fits(body.len()) {
            count(&self.counters.queue_refusals);
            return refused;
        }
        let number = state.pending.last_number();
        let wake = state.outbox.push(
            PeerMessageHeader {
                kind,
                role,
                correlation: 0,
            },
            body,
            number,
        );
        drop(state);
        if wake {
            self.wake.notify_one();
        }
        Ok(())
    }

    fn fits_frame(&self, body: &[u8]) -> bool {
        let fits = body.len() <= self.body_bytes_max;
        if !fits {
            count(&self.counters.bodies_oversized);
        }
        fits
    }

    /// Completes a request with its response. `None` means that the peer will not respond.
    pub fn on_response(&self, correlation: u64, body: Option<Bytes>) {
        let done = self.lock().pending.take(correlation);
        match done {
            Some(done) => done(body.ok_or(SendError::NoResponse(self.peer))),
            None => count(&self.counters.answers_unknown),
        }
    }

    /// Attaches a connection to this link until the guard is dropped.
    pub fn open(self: &Arc<Self>, closer: CancellationToken, boot: u64) -> LinkConnectionGuard {
        let mut state = self.lock();
        state.sent_at_ms = self.clock.monotonic_ms();
        state.connection = Some((closer, boot));
        drop(state);
        LinkConnectionGuard(self.clone())
    }

    /// Closes the current connection unless it leads to boot `alive`, and triggers an immediate reconnect.
    pub fn reconnect(&self, alive: Option<u64>) {
        let state = self.lock();
        match &state.connection {
            Some((_, boot)) if Some(*boot) == alive => return,
            Some((closer, _)) => closer.cancel(),
            None => {}
        }
        drop(state);
        self.retry.notify_one();
    }

    /// Milliseconds since anything was last handed to the stream.
    pub fn idle_ms(&self) -> u64 {
        self.clock.monotonic_ms().saturating_sub(self.lock().sent_at_ms)
    }

    /// Fails requests whose deadlines have passed, up to `SWEEP_EVERY` late.
    pub async fn sweep(&self) {
        loop {
            let now = self.clock.monotonic_ms();
            let (expired, next) = {
                let mut state = self.lock();
                let expired = state.pending.expire(now);
                let next = state.pending.next_deadline_ms();
                state.sweep_at_ms = next.unwrap_or(u64::MAX);
                (expired, next)
            };
            add(&self.counters.deadlines_passed, expired.len());
            for done in expired {
                // A request that is still queued may yet be written, so it cannot be reported as not sent.
                done(Err(SendError::NoResponse(self.peer)));
            }
            let wait = async {
                match next {
                    Some(at) => {
                        let left = Duration::from_millis(at.saturating_sub(now));
                        tokio::time::sleep(left.max(super::config::SWEEP_EVERY)).await;
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.earlier_deadline.notified() => {}
                () = wait => {}
            }
        }
    }

    fn close(&self) {
        let (all, written_through) = {
            let mut state = self.lock();
            state.connection = None;
            state.outbox.clear();
            state.sweep_at_ms = u64::MAX;
            (state.pending.drain(), state.written_through)
        };
        for (number, done) in all {
            let error = if number <= written_through {
                SendError::NoResponse
            } else {
                SendError::NotSent
            };
            done(Err(error(self.peer)));
        }
    }
}

impl FrameSource for PeerLink {
    fn exchange(&self, written: Option<OutgoingFrame>) -> Option<OutgoingFrame> {
        let mut state = self.lock();
        if let Some(written) = written {
            state.outbox.written(written);
        }
        let chunk = state.outbox.pop()?;
        // Update before writing, because a failed write may have been partly sent.
        state.written_through = chunk.last_request;
        state.sent_at_ms = self.clock.monotonic_ms();
        Some(chunk)
    }

    fn release(&self, written: OutgoingFrame) {
        self.lock().outbox.written(written);
    }

    fn wake(&self) -> &Notify {
        &self.wake
    }
}

/// Fails all pending requests when the connection ends for any reason.
pub struct LinkConnectionGuard(Arc<PeerLink>);

impl Drop for LinkConnectionGuard {
    fn drop(&mut self) {
        self.0.close();
    }
}
