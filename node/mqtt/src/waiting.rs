//! The events a connection waits for: bytes, room to write, mailbox notes and deadlines.
//!
//! One timer serves all deadlines; it is set again only when an earlier one appears, so that a
//! busy connection does not touch the timer wheel for every packet.

use std::future::{poll_fn, Future};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use node_base::limiter;
use tokio::io::{AsyncRead, AsyncWrite};

use super::connection::MqttConnection;
use super::input_queue::READ_PAUSE_MAX;
use super::reasons::DisconnectCause;

/// How often a packet that found no room is tried again.
const HELD_RETRY: Duration = Duration::from_millis(100);

/// How long a client may be behind while room is short.
const SLOW_READER_GRACE: Duration = Duration::from_secs(1);

/// The socket is left alone for a while, because the tenant's quota was found used up.
#[derive(Clone, Copy)]
pub(super) struct ReadThrottle {
    pub(super) since: Instant,
    /// In that turn, what is at hand is still looked at, to be refused together.
    pub(super) rejects_buffered: bool,
}

impl ReadThrottle {
    fn is_active(self, now: Instant, length: Duration) -> bool {
        let has_started = self.since < now || !self.rejects_buffered;
        has_started && now < self.since + length
    }
}

/// The timer of a connection, made when it is first needed.
#[derive(Default)]
pub(super) struct ConnectionTimer {
    sleep: Option<std::pin::Pin<Box<tokio::time::Sleep>>>,
    /// When `sleep` fires; later than the next deadline never, earlier often.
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
    /// Until there is something to do. Writes meanwhile what the client takes.
    pub(super) async fn wait(&mut self) {
        poll_fn(|cx| {
            let has_mail = self.session.mailbox.poll(cx.waker());
            let wrote = self.poll_write(cx);
            let read = self.poll_read(cx);
            // Looked once; what comes from now on may wait for the next answer.
            self.got_response = false;
            if has_mail || wrote || read {
                return Poll::Ready(());
            }
            let deadline = self.next_deadline();
            match self.alarm.poll(deadline, cx) {
                true => Poll::Ready(()),
                false => Poll::Pending,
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
                // Room again for packets or downlinks that waited for it.
                full || self.downlinks.is_waiting()
                    || self.methods.is_waiting()
                    || self.messages.is_ready()
                    || self.children.as_ref().is_some_and(|children| children.has_ready())
            }
            Poll::Ready(Err(_)) => {
                // Nobody hears us; what was received is still carried out.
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
        self.polled_at = self.now;
        match self.socket.poll_fill(cx) {
            Poll::Ready(bytes) => {
                if bytes > 0 {
                    self.last_received_at = Instant::now();
                }
                true
            }
            Poll::Pending => false,
        }
    }

    /// Whether the socket is read.
    fn should_read(&self) -> bool {
        let reads = match self.processes_immediately() {
            true => !self.defers_reads(),
            false => self.reads_ahead(),
        };
        reads && self.ending.is_none() && !self.socket.ended
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.quota_pause
            .is_some_and(|rest| rest.is_active(self.now, self.slot.meter().throttle_delay()))
    }

    /// While answers come late, the socket is read when one has come, and not for every packet: a
    /// read costs as much as several messages do, and none of them would be answered sooner. Only a ping would.
    fn defers_reads(&self) -> bool {
        let polled_recently = self.now < self.polled_at + READ_PAUSE_MAX;
        polled_recently
            && !self.got_response
            && self.inflight.unacknowledged() > 0
            && self.session.limiter().is_slow(self.now)
    }

    /// # Errors
    /// The connection has to end: something took too long.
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

    /// When to try the front of the queue again. A turn comes as a note.
    fn queue_retry_at(&self) -> Option<Instant> {
        if self.input.is_empty() || self.session.is_queued() {
            return None;
        }
        let meter = self.slot.meter();
        let retry = self.now + meter.wait(self.now).map_or(HELD_RETRY, |_| meter.throttle_delay());
        // A client that does not read is looked at again once it has.
        self.slow_since.is_none().then_some(retry)
    }

    /// When the socket is read on although what comes has to wait.
    fn reads_ahead_at(&self) -> Option<Instant> {
        let begins = self.backlogged_since? + READ_PAUSE_MAX;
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
            self.input_deadline(),
            self.reads_ahead_at(),
            self.messages_due_at(),
            // Answers that stop coming wake nobody.
            self.defers_reads().then(|| self.now + limiter::STALLED),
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
        assert!(rest(false).is_active(since, length), "what is at hand would be let in");
        assert!(!rest(true).is_active(since, length));
        for rest in [rest(false), rest(true)] {
            assert!(rest.is_active(since + length / 2, length));
            assert!(!rest.is_active(since + length, length));
        }
    }
}
