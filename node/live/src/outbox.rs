//! The bounded queue of frames that a subscriber has not read yet.
//!
//! The hub fills it and the subscriber's task drains it on another thread. Frames that do not fit are counted, and a
//! `missed` marker takes their position in the stream.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use actors::id::ShardId;
use tokio::sync::Notify;

use super::cursor::{EventPosition, LiveCursor};
use super::event;

/// Maximum number of frames and bytes queued for one subscriber.
#[derive(Clone, Copy, Debug)]
pub struct OutboxLimits {
    pub frames: usize,
    pub bytes: usize,
}

/// An item queued for a subscriber.
#[derive(Clone, Debug)]
pub enum LiveFrame {
    Event {
        shard: ShardId,
        position: EventPosition,
        text: Arc<str>,
    },
    Marker(Arc<str>),
    /// There are no more events for this subscriber up to this cursor.
    Progress(Arc<LiveCursor>),
}

impl LiveFrame {
    fn bytes(&self) -> usize {
        match self {
            LiveFrame::Event { text, .. } | LiveFrame::Marker(text) => text.len(),
            LiveFrame::Progress(_) => 0,
        }
    }
}

#[derive(Debug)]
pub struct SubscriberOutbox {
    limits: OutboxLimits,
    state: Mutex<OutboxQueue>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct OutboxQueue {
    queue: VecDeque<LiveFrame>,
    bytes: usize,
    missed: u64,
    closed: bool,
}

impl OutboxQueue {
    fn push(&mut self, frame: LiveFrame) {
        self.bytes += frame.bytes();
        self.queue.push_back(frame);
    }
}

impl SubscriberOutbox {
    pub fn new(limits: OutboxLimits) -> Self {
        Self {
            limits,
            state: Mutex::default(),
            wake: Notify::new(),
        }
    }

    /// Returns whether the frame was queued. Dropped frames count as missed, except progress frames.
    pub fn push(&self, frame: LiveFrame) -> bool {
        let mut state = self.lock();
        let fits = state.queue.len() < self.limits.frames
            && (state.bytes + frame.bytes() <= self.limits.bytes || state.queue.is_empty());
        if !fits || state.closed {
            state.missed += u64::from(!matches!(frame, LiveFrame::Progress(_)));
            return false;
        }
        if state.missed > 0 {
            let missed = std::mem::take(&mut state.missed);
            state.push(LiveFrame::Marker(event::missed(missed)));
        }
        state.push(frame);
        drop(state);
        self.wake.notify_one();
        true
    }

    /// Waits for the next frame. Returns `None` once the outbox is closed.
    pub async fn pop(&self) -> Option<LiveFrame> {
        loop {
            let woken = self.wake.notified();
            {
                let mut state = self.lock();
                if state.closed {
                    return None;
                }
                if let Some(frame) = state.queue.pop_front() {
                    state.bytes -= frame.bytes();
                    return Some(frame);
                }
                if state.missed > 0 {
                    let missed = std::mem::take(&mut state.missed);
                    return Some(LiveFrame::Marker(event::missed(missed)));
                }
            }
            woken.await;
        }
    }

    /// Discards queued frames and rejects new ones. Either side may call it.
    pub fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        state.queue = VecDeque::new();
        state.bytes = 0;
        drop(state);
        self.wake.notify_one();
    }

    pub fn is_closed(&self) -> bool {
        self.lock().closed
    }

    fn lock(&self) -> MutexGuard<'_, OutboxQueue> {
        // No code panics while holding this lock, so poisoning is ignored.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn frame(text: &str) -> LiveFrame {
        LiveFrame::Marker(text.into())
    }

    async fn text(outbox: &SubscriberOutbox) -> String {
        match outbox.pop().await.unwrap() {
            LiveFrame::Marker(text) => text.to_string(),
            other => panic!("{other:?}"),
        }
    }

    fn outbox(frames: usize, bytes: usize) -> SubscriberOutbox {
        SubscriberOutbox::new(OutboxLimits { frames, bytes })
    }

    /// No frame is dropped silently: a marker takes the position of the dropped frames.
    #[actix_rt::test]
    async fn dropped_frames_are_reported_in_order() {
        let outbox = outbox(2, 1_000);
        for name in ["a", "b", "c", "d"] {
            outbox.push(frame(name));
        }
        assert_eq!(text(&outbox).await, "a");
        assert!(outbox.push(frame("e")));
        assert!(!outbox.push(frame("f")));
        let mut rest = Vec::new();
        for _ in 0..4 {
            rest.push(text(&outbox).await);
        }
        let missed = |count| format!(r#"{{"count":{count},"kind":"missed"}}"#);
        assert_eq!(rest, ["b".into(), missed(2), "e".into(), missed(1)]);
    }

    #[actix_rt::test]
    async fn byte_limit_always_admits_first_frame() {
        let outbox = outbox(10, 4);
        assert!(outbox.push(frame("large one")));
        assert!(!outbox.push(frame("x")));
        assert_eq!(text(&outbox).await, "large one");
        assert!(text(&outbox).await.contains(r#""count":1"#));
        assert!(outbox.push(frame("12")) && outbox.push(frame("34")) && !outbox.push(frame("5")));
    }

    #[actix_rt::test]
    async fn dropped_progress_is_not_counted_as_missed() {
        let outbox = outbox(1, 10);
        assert!(outbox.push(frame("a")));
        assert!(!outbox.push(LiveFrame::Progress(Arc::default())));
        assert_eq!(text(&outbox).await, "a");
        outbox.close();
        assert!(outbox.pop().await.is_none() && !outbox.push(frame("b")));
    }
}
