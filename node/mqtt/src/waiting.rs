//! Waits for a connection's next event: input, writability, mailbox items or a deadline.
//!
//! One timer serves all deadlines. It is reset only when an earlier deadline appears, so that a busy connection does
//! not touch the timer wheel for every packet.

use std::future::{poll_fn, Future};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use node_base::limiter;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::input_queue::READ_PAUSE_MAX;
use super::reasons::DisconnectCause;

/// Retry interval for a packet that is waiting for capacity.
const HELD_RETRY: Duration = Duration::from_millis(100);

/// How long a client may be slow to read while the node's buffers are full.
const SLOW_READER_GRACE: Duration = Duration::from_secs(1);

/// A pause in reading from the socket because the tenant's quota is exhausted.
#[derive(Clone, Copy)]
pub(super) struct ReadThrottle {
    pub(super) since: Instant,
    /// In the turn that starts the pause, packets already received are still processed, so that they are rejected
    /// together.
    pub(super) rejects_buffered: bool,
}

impl ReadThrottle {
    fn is_active(self, now: Instant, length: Duration) -> bool {
        let has_started = self.since < now || !self.rejects_buffered;
        has_started && now < self.since + length
    }
}

/// The timer of a connection, created on first use.
#[derive(Default)]
pub(super) struct ConnectionTimer {
    sleep: Option<std::pin::Pin<Box<tokio::time::Sleep>>>,
    /// When `sleep` fires: never after the next deadline, but often before it.
    armed: Option<Instant>,
}

impl ConnectionTimer {
    fn poll(&mut self, deadline: Option<Instant>, cx: &mut Context<'_>) -> bool {
        let Some(deadline) = deadline else {
            return false;
        };
        if self.armed.is_none_or(|armed| deadline < armed) {
            self.armed = Some(deadline);
            match &mut self.sleep {
                Some(sleep) => sleep.as_mut().reset(deadline.into()),
                None => self.sleep = Some(Box::pin(tokio::time::sleep_until(deadline.into()))),
            }
        }
        let fired = self
            .sleep
            .as_mut()
            .is_some_and(|sleep| sleep.as_mut().poll(cx).is_ready());
        if fired {
            self.armed = None;
        }
        fired
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> MqttConnection<S> {
    /// Waits until there is work to do, flushing output in the meantime.
    pub(super) async fn wait(&mut self) {
        poll_fn(|cx| {
            let has_mail = self.session.mailbox.poll(cx.waker());
            let has_profile_work = self.profile.as_mut().is_some_and(|profile| profile.poll(cx));
            let wrote = self.poll_write(cx);
            let read = self.poll_read(cx);
            // The socket has been polled; further input may wait until the next response.
            self.got_response = false;
            if has_mail || has_profile_work || wrote || read {
                return Poll::Ready(());
            }
            let deadline = self.next_deadline();
            if self.alarm.poll(deadline, cx) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> bool {
        if self.client_disconnected {
            self.socket.output.clear();
            return false;
        }
        if self.socket.output.is_empty() {
            return false;
        }
        let before = self.socket.output.len();
        let full = !self.processes_immediately();
        let polled = self.socket.poll_flush(cx);
        let left = self.socket.output.len();
        match polled {
            Poll::Ready(Ok(())) => {
                self.slow_since = None;
                // There is buffer space again for waiting packets or downlinks.
                full || self.downlinks.is_waiting()
                    || self.methods.is_waiting()
                    || self.messages.is_ready()
                    || self.children.as_ref().is_some_and(|children| children.has_ready())
            }
            Poll::Ready(Err(_)) => {
                // Commands in flight still finish. Queued packets must expire, or the connection would never end.
                self.on_client_disconnected();
                self.socket.ended = true;
                self.client_disconnected = true;
                self.ending.get_or_insert(DisconnectCause::Lost);
                true
            }
            Poll::Pending => {
                let over = left > self.shared.limits.write_buffer_bytes_max;
                if left < before && !over {
                    self.slow_since = None;
                }
                self.slow_since.get_or_insert_with(Instant::now);
                false
            }
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.should_read() {
            return false;
        }
        let polled = self.socket.poll_fill(cx);
        // A short pause follows only input, because an idle connection would otherwise wake up after each one.
        if polled.is_ready() || self.read_pause_max() == READ_PAUSE_MAX {
            self.polled_at = self.now;
        }
        match polled {
            Poll::Ready(bytes) => {
                if bytes > 0 {
                    self.last_received_at = Instant::now();
                }
                true
            }
            Poll::Pending => false,
        }
    }

    /// Returns whether the socket should be read.
    fn should_read(&self) -> bool {
        let reads = if self.processes_immediately() {
            !self.defers_reads()
        } else {
            self.reads_ahead()
        };
        reads && self.ending.is_none() && !self.socket.ended
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.quota_pause
            .is_some_and(|rest| rest.is_active(self.now, self.slot.meter().throttle_delay()))
    }

    /// While commits are slow, the socket is read only when a response arrives, not for every packet. A read costs as
    /// much as several messages, and only a ping would be answered any sooner. That does not hold during the
    /// batching delay, which a command ends.
    fn defers_reads(&self) -> bool {
        let polled_recently = self.now < self.polled_at + self.read_pause_max();
        polled_recently
            && !self.got_response
            && !self.cadence.is_slow()
            && self.inflight.unacknowledged() > 0
            && self.session.limiter().is_slow(self.now)
    }

    /// # Errors
    /// Fails, closing the connection, if a timeout has expired.
    pub(super) fn check_deadlines(&mut self) -> Result<(), DisconnectCause> {
        let limits = &self.shared.limits;
        let passed = |since: Option<Instant>, after: Duration| since.is_some_and(|since| self.now >= since + after);
        if passed(self.inflight.oldest(), limits.commit_timeout) {
            return Err(self.inflight.timeout_reason());
        }
        if self.desired.missed(self.now) {
            return Err(DisconnectCause::Missed);
        }
        if passed(self.valid_until, Duration::ZERO) {
            return Err(DisconnectCause::NotAuthorised);
        }
        if passed(self.slow_since, limits.slow_reader_timeout) {
            return Err(DisconnectCause::SlowReader);
        }
        if passed(self.slow_since, SLOW_READER_GRACE) && self.session.buffered.is_over_share_under_pressure() {
            return Err(DisconnectCause::BuffersFull);
        }
        if !self.should_read() {
            // We stopped reading, so restart the keep-alive timer.
            self.last_received_at = self.now;
        }
        if self
            .idle_timeout
            .is_some_and(|max| passed(Some(self.last_received_at), max))
        {
            return Err(DisconnectCause::KeepAlive);
        }
        Ok(())
    }

    /// Returns when to retry the first queued packet. A permit from the concurrency limiter arrives through the mailbox
    /// instead.
    fn queue_retry_at(&self) -> Option<Instant> {
        if self.input.is_empty() || self.session.is_queued() {
            return None;
        }
        let meter = self.slot.meter();
        let retry = self.now + meter.wait(self.now).map_or(HELD_RETRY, |_| meter.throttle_delay());
        // A slow reader is retried once it has read its output.
        self.slow_since.is_none().then_some(retry)
    }

    /// Returns when to resume reading even though new packets must be queued.
    fn reads_ahead_at(&self) -> Option<Instant> {
        let begins = self.backlogged_since? + self.read_pause_max();
        (begins > self.now).then_some(begins)
    }

    fn next_deadline(&self) -> Option<Instant> {
        let limits = &self.shared.limits;
        let keep_alive_deadline = self
            .idle_timeout
            .filter(|_| self.should_read())
            .map(|max| self.last_received_at + max);
        [
            self.inflight.oldest().map(|since| since + limits.commit_timeout),
            self.inflight.resend_at(),
            self.methods.next_deadline(),
            self.slow_since
                .map(|since| (since + limits.slow_reader_timeout).min(self.now + SLOW_READER_GRACE)),
            self.announce_at,
            self.valid_until,
            self.desired.check_at(),
            self.children.as_ref().and_then(|children| children.next_deadline()),
            self.queue_retry_at(),
            self.withheld_retry_at(),
            self.input_deadline(),
            self.reads_ahead_at(),
            self.messages_due_at(),
            self.rebirth_due_at(),
            // If responses stall, nothing else would wake the connection.
            self.defers_reads()
                .then(|| (self.now + limiter::STALLED).min(self.polled_at + self.read_pause_max())),
            self.quota_pause
                .map(|rest| rest.since + self.slot.meter().throttle_delay())
                .filter(|end| *end > self.now),
            keep_alive_deadline,
        ]
        .into_iter()
        .flatten()
        .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttle_starts_immediately_unless_rejecting_buffered_packets() {
        let (since, length) = (Instant::now(), Duration::from_millis(250));
        let rest = |rejects_buffered| ReadThrottle {
            since,
            rejects_buffered,
        };
        assert!(
            rest(false).is_active(since, length),
            "packets already received would be admitted"
        );
        assert!(!rest(true).is_active(since, length));
        for rest in [rest(false), rest(true)] {
            assert!(rest.is_active(since + length / 2, length));
            assert!(!rest.is_active(since + length, length));
        }
    }
}
