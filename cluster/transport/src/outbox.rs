//! The queue of outgoing frames of one connection, and the loop that writes them.
//!
//! Messages are encoded once, directly into their frame. The next frame fills up while a write is in progress, so load
//! produces larger frames and fewer writes without a timer.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;

use cluster_base::faults::{FrameEffects, LinkDirection, PeerLinkFaults};
use tokio::io::AsyncWrite;
use tokio::sync::Notify;

use super::config::{FRAME_BYTES_SOFT, QUEUE_BYTES_RESERVED, SHARED_QUEUE_BYTES_MAX};
use super::counters::{add, count, Counters};
use super::delayed_frames::{write_with_faults, DelayedFrames};
use super::frame::{FrameChecker, FRAME_HEADER_LEN};
use super::message::{put, PeerMessageHeader, MESSAGE_HEADER_LEN};

pub struct OutgoingFrame {
    pub frame: Vec<u8>,
    /// Number of the newest request in this frame.
    pub last_request: u64,
}

/// The bytes that all queues of a node hold beyond their reserves. Concurrent senders can each exceed the limit by one
/// message.
pub struct QueueBudget {
    used: AtomicUsize,
    max: usize,
}

impl Default for QueueBudget {
    fn default() -> Self {
        Self {
            used: AtomicUsize::new(0),
            max: SHARED_QUEUE_BYTES_MAX,
        }
    }
}

/// A frame queue with a byte limit. The caller provides locking.
pub struct FrameOutbox {
    chunks: VecDeque<OutgoingFrame>,
    /// Size of all queued frames plus the one being written.
    bytes: usize,
    bytes_max: usize,
    payload_bytes_max: usize,
    spare: Vec<u8>,
    budget: Arc<QueueBudget>,
}

impl FrameOutbox {
    pub fn new(bytes_max: usize, payload_bytes_max: usize, budget: Arc<QueueBudget>) -> Self {
        Self {
            chunks: VecDeque::new(),
            bytes: 0,
            bytes_max,
            payload_bytes_max,
            spare: Vec::new(),
            budget,
        }
    }

    pub fn fits(&self, body_len: usize) -> bool {
        let bytes = self.bytes + MESSAGE_HEADER_LEN + body_len;
        let needed = beyond_reserve(bytes) - beyond_reserve(self.bytes);
        bytes <= self.bytes_max && (needed == 0 || self.budget.used.load(Relaxed) + needed <= self.budget.max)
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    /// Appends a message and returns whether the writer must be woken. The caller has checked that it fits.
    pub fn push(&mut self, header: PeerMessageHeader, body: &[u8], last_request: u64) -> bool {
        let size = MESSAGE_HEADER_LEN + body.len();
        let limit = FRAME_HEADER_LEN + self.payload_bytes_max.min(FRAME_BYTES_SOFT);
        let idle = self.chunks.is_empty();
        if self.chunks.back().is_none_or(|chunk| chunk.frame.len() + size > limit) {
            let mut frame = std::mem::take(&mut self.spare);
            frame.resize(FRAME_HEADER_LEN, 0);
            self.chunks.push_back(OutgoingFrame { frame, last_request });
        }
        let chunk = self.chunks.back_mut().expect("the queue is not empty");
        put(&mut chunk.frame, header, body);
        chunk.last_request = last_request;
        self.set_bytes(self.bytes + size);
        idle
    }

    pub fn pop(&mut self) -> Option<OutgoingFrame> {
        self.chunks.pop_front()
    }

    /// Releases a written frame and recycles its buffer.
    pub fn written(&mut self, mut chunk: OutgoingFrame) {
        self.set_bytes(self.bytes.saturating_sub(chunk.frame.len() - FRAME_HEADER_LEN));
        if chunk.frame.capacity() <= 2 * FRAME_BYTES_SOFT && self.spare.capacity() < chunk.frame.capacity() {
            chunk.frame.clear();
            self.spare = chunk.frame;
        }
    }

    pub fn clear(&mut self) {
        self.chunks.clear();
        self.set_bytes(0);
        self.spare = Vec::new();
    }

    fn set_bytes(&mut self, bytes: usize) {
        let change = beyond_reserve(bytes).wrapping_sub(beyond_reserve(self.bytes));
        self.bytes = bytes;
        if change != 0 {
            // Wraps around for a decrease.
            self.budget.used.fetch_add(change, Relaxed);
        }
    }
}

impl Drop for FrameOutbox {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

fn beyond_reserve(bytes: usize) -> usize {
    bytes.saturating_sub(QUEUE_BYTES_RESERVED)
}

/// Supplies frames to a writer.
pub trait FrameSource {
    /// Releases the written frame and returns the next one.
    fn exchange(&self, written: Option<OutgoingFrame>) -> Option<OutgoingFrame>;
    /// Releases a written frame without returning another.
    fn release(&self, written: OutgoingFrame);
    /// Notified when the queue becomes non-empty.
    fn wake(&self) -> &Notify;
}

/// Writes frames until the stream fails, and returns the error.
pub async fn write_all(
    stream: &mut (impl AsyncWrite + Unpin),
    mut checker: FrameChecker,
    source: &impl FrameSource,
    counters: &Counters,
    wire: &PeerLinkFaults,
) -> io::Error {
    let mut written = None;
    let mut delayed = DelayedFrames::default();
    loop {
        let (effects, mut chunk) = if delayed.is_due(wire) {
            delayed.next(wire).await
        } else if let Some(mut chunk) = source.exchange(written.take()) {
            if wire.drops(LinkDirection::Out) {
                // Dropped before sealing, so the receiver sees no gap in frame numbers.
                written = Some(chunk);
                continue;
            }
            checker.seal(&mut chunk.frame);
            if wire.has_faults() || !delayed.is_empty() {
                let effects = wire.frame_effects(chunk.frame.len());
                delayed.push(chunk, effects);
                continue;
            }
            (FrameEffects::default(), chunk)
        } else {
            tokio::select! {
                biased;
                late = delayed.next(wire) => late,
                () = source.wake().notified() => continue,
            }
        };
        if let Err(error) = write_with_faults(stream, &mut chunk.frame, effects).await {
            return error;
        }
        count(&counters.frames_sent);
        add(&counters.bytes_sent, chunk.frame.len());
        // The earlier frame was released when this one was taken, unless both were delayed.
        if let Some(earlier) = written.replace(chunk) {
            source.release(earlier);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::message::MessageRole;
    use super::*;

    /// Returns how many messages of the size of the reserve were accepted.
    fn fill(outbox: &mut FrameOutbox) -> usize {
        let (body, mut accepted) = (vec![0; QUEUE_BYTES_RESERVED - MESSAGE_HEADER_LEN], 0);
        while outbox.fits(body.len()) {
            let header = PeerMessageHeader {
                kind: 0,
                role: MessageRole::Response,
                correlation: 0,
            };
            outbox.push(header, &body, 0);
            accepted += 1;
        }
        accepted
    }

    #[test]
    fn stalled_peers_share_one_budget_and_leave_each_queue_its_reserve() {
        let budget = Arc::new(QueueBudget {
            used: AtomicUsize::new(0),
            max: 5 * QUEUE_BYTES_RESERVED,
        });
        let outbox = |()| FrameOutbox::new(4 * QUEUE_BYTES_RESERVED, QUEUE_BYTES_RESERVED, budget.clone());
        let mut queues = [(); 3].map(outbox);
        assert_eq!(queues.each_mut().map(fill), [4, 3, 1]);

        let frame = queues[0].pop().expect("the queue is full");
        queues[0].written(frame);
        assert_eq!(fill(&mut queues[2]), 1);
        queues[1].clear();
        assert_eq!(fill(&mut queues[2]), 2);
        drop(queues);
        assert_eq!(budget.used.load(Relaxed), 0);
    }
}
