//! Outgoing frames delayed by an injected fault, in the order in which they were sealed.
//!
//! Empty without a fault. The outbox limits its size, because it counts frames until they are written.

use std::collections::VecDeque;
use std::io;

use cluster_base::faults::{FrameEffects, PeerLinkFaults};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use super::outbox::OutgoingFrame;

#[derive(Default)]
pub struct DelayedFrames {
    frames: VecDeque<(Instant, FrameEffects, OutgoingFrame)>,
    /// When the newest frame is due.
    last: Option<Instant>,
}

impl DelayedFrames {
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub fn push(&mut self, chunk: OutgoingFrame, effects: FrameEffects) {
        let now = Instant::now();
        let free = self.last.filter(|_| !self.is_empty()).map_or(now, |last| last.max(now));
        // Streams preserve order, so a frame is never due before its predecessor.
        let due = (now + effects.delay).max(free) + effects.transmit_time;
        self.last = Some(due);
        self.frames.push_back((due, effects, chunk));
    }

    /// Returns the oldest frame once it is due or the fault has ended. Never completes if the queue is empty.
    pub async fn next(&mut self, wire: &PeerLinkFaults) -> (FrameEffects, OutgoingFrame) {
        match self.frames.front() {
            Some((due, ..)) => tokio::select! {
                () = tokio::time::sleep_until(*due) => {}
                () = wire.wait_until_undelayed() => {}
            },
            None => std::future::pending().await,
        }
        let (_, effects, chunk) = self
            .frames
            .pop_front()
            .expect("the queue was not empty before the wait");
        (effects, chunk)
    }

    pub fn is_due(&self, wire: &PeerLinkFaults) -> bool {
        let due = |(due, ..): &(Instant, FrameEffects, OutgoingFrame)| *due <= Instant::now() || !wire.delays_frames();
        self.frames.front().is_some_and(due)
    }
}

/// Writes a sealed frame with the fault's effects applied.
pub async fn write_with_faults(
    stream: &mut (impl AsyncWrite + Unpin),
    frame: &mut [u8],
    effects: FrameEffects,
) -> io::Result<()> {
    if let Some(bit) = effects.flipped_bit {
        frame[bit / 8] ^= 1 << (bit % 8);
    }
    if let Some(end) = effects.cut_after {
        stream.write_all(&frame[..end]).await?;
        stream.flush().await?;
        return Err(io::Error::new(io::ErrorKind::ConnectionReset, "reset by a fault lease"));
    }
    stream.write_all(frame).await?;
    if effects.duplicate {
        stream.write_all(frame).await?;
    }
    stream.flush().await
}
