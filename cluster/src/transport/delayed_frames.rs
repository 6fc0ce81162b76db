//! Frames that a fault holds back on their way out, in the order they were sealed.
//!
//! Empty without a fault. Bounded by the outbox they come from: it counts them until they are written.

use std::collections::VecDeque;
use std::io;

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use super::outbox::OutgoingFrame;
use crate::faults::{FrameEffects, PeerLinkFaults};

#[derive(Default)]
pub struct DelayedFrames {
    frames: VecDeque<(Instant, FrameEffects, OutgoingFrame)>,
    /// When the newest of them is due.
    last: Option<Instant>,
}

impl DelayedFrames {
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub fn push(&mut self, chunk: OutgoingFrame, effects: FrameEffects) {
        let now = Instant::now();
        let free = self.last.filter(|_| !self.is_empty()).map_or(now, |last| last.max(now));
        // A stream keeps its order: what comes after a late frame is as late.
        let due = (now + effects.delay).max(free) + effects.transmit_time;
        self.last = Some(due);
        self.frames.push_back((due, effects, chunk));
    }

    /// The oldest frame, once its time has come or nothing holds it back any more; waits for ever
    /// when there is none.
    pub async fn next(&mut self, wire: &PeerLinkFaults) -> (FrameEffects, OutgoingFrame) {
        match self.frames.front() {
            Some((due, ..)) => tokio::select! {
                () = tokio::time::sleep_until(*due) => {}
                () = wire.wait_until_undelayed() => {}
            },
            None => std::future::pending().await,
        }
        let (_, effects, chunk) = self.frames.pop_front().expect("there was one before the wait");
        (effects, chunk)
    }

    pub fn is_due(&self, wire: &PeerLinkFaults) -> bool {
        let due = |(due, ..): &(Instant, FrameEffects, OutgoingFrame)| *due <= Instant::now() || !wire.delays_frames();
        self.frames.front().is_some_and(due)
    }
}

/// Writes a sealed frame the way a fault wants it.
///
/// # Errors
/// The stream failed, or the fault cuts it off in the middle of the frame.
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
