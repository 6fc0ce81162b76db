//! Buffered I/O for one connection. It parses only the fixed header of a packet, to find its length.
//!
//! Buffers are allocated on demand and freed when empty, so an idle connection holds none.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::trace::SocketTraceState;

/// The first byte of a PUBLISH with QoS 0, without the RETAIN flag.
const QOS0_PUBLISH: u8 = 0x30;
/// Buffer size of one read.
const READ_BYTES: usize = 16 * 1024;
/// Maximum input to discard after shutdown; equal to the largest possible packet.
const UNREAD_BYTES_MAX: usize = 16 * 1024 * 1024;

pub struct Socket<S> {
    stream: S,
    pub input: BytesMut,
    pub output: BytesMut,
    /// No more input will arrive: the peer closed the connection, or it failed.
    pub ended: bool,
    /// The bytes of a discarded packet that have not arrived yet.
    pub undiscarded: usize,
    pub trace: SocketTraceState,
}

/// Framing state of the first packet in the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketFrame {
    /// The fixed header is incomplete.
    Partial,
    /// A packet with this first byte; `is_complete` if all of it has arrived.
    Packet {
        first: u8,
        header: usize,
        remaining: u32,
        is_complete: bool,
    },
    /// A remaining length of more than four bytes.
    Malformed,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket<S> {
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output: BytesMut::new(),
            ended: false,
            undiscarded: 0,
            trace: SocketTraceState::default(),
        }
    }

    /// Reads once and returns the number of bytes, or 0 at the end of the stream.
    pub fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<usize> {
        if self.ended {
            return Poll::Pending;
        }
        let mut space = [std::mem::MaybeUninit::uninit(); READ_BYTES];
        let mut into = ReadBuf::uninit(&mut space);
        let polled = Pin::new(&mut self.stream).poll_read(cx, &mut into);
        match polled {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(())) if into.filled().is_empty() => {
                self.ended = true;
                Poll::Ready(0)
            }
            Poll::Ready(Ok(())) => {
                self.input.extend_from_slice(into.filled());
                Poll::Ready(into.filled().len())
            }
            Poll::Ready(Err(_)) => {
                self.ended = true;
                Poll::Ready(0)
            }
        }
    }

    pub fn stream(&self) -> &S {
        &self.stream
    }

    /// Writes as much as possible. Returns `Ready` when the output is empty or a write fails.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.output) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => self.output.advance(written),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            }
        }
        self.output = BytesMut::new();
        Poll::Ready(Ok(()))
    }

    /// Frees the input buffer if it is empty.
    pub fn release_input_buffer(&mut self) {
        if self.input.is_empty() && self.input.capacity() > 0 {
            self.input = BytesMut::new();
        }
    }

    /// Returns the capacity of both buffers in bytes.
    pub fn buffered(&self) -> usize {
        self.input.capacity() + self.output.capacity()
    }

    /// Inspects the first packet without consuming it.
    pub fn front(&self) -> PacketFrame {
        front(&self.input)
    }

    /// Discards the packets in the input. Returns the number of QoS 0 publishes among them.
    pub fn discard_input(&mut self) -> usize {
        let mut publishes = 0;
        loop {
            let available = self.undiscarded.min(self.input.len());
            self.input.advance(available);
            self.undiscarded -= available;
            self.undiscarded = match self.front() {
                PacketFrame::Partial => return publishes,
                PacketFrame::Malformed => usize::MAX,
                PacketFrame::Packet {
                    first,
                    header,
                    remaining,
                    ..
                } => {
                    publishes += usize::from(first & !1 == QOS0_PUBLISH);
                    header + remaining as usize
                }
            };
        }
    }

    /// Flushes, shuts down the write side, and discards input for up to `linger` until the peer closes. This avoids a
    /// TCP reset, after which some SDKs never reconnect. Returns the number of discarded QoS 0 publishes.
    pub async fn close_gracefully(mut self, linger: Duration) -> usize {
        let mut publishes = self.discard_input();
        let shutdown = async {
            if poll_fn(|cx| self.poll_flush(cx)).await.is_err() {
                return;
            }
            if poll_fn(|cx| Pin::new(&mut self.stream).poll_shutdown(cx))
                .await
                .is_err()
            {
                return;
            }
            // If invalid input ended the stream, more input may still be pending.
            self.ended = false;
            let mut unread = 0;
            while !self.ended && unread < UNREAD_BYTES_MAX {
                unread += poll_fn(|cx| self.poll_fill(cx)).await;
                publishes += self.discard_input();
            }
        };
        // The timeout covers a peer that does not read or never stops sending.
        let _ = tokio::time::timeout(linger, shutdown).await;
        publishes
    }
}

pub fn front(input: &[u8]) -> PacketFrame {
    let Some((&first, rest)) = input.split_first() else {
        return PacketFrame::Partial;
    };
    let mut remaining = 0u32;
    for (at, byte) in rest.iter().take(4).enumerate() {
        remaining |= u32::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            let header = at + 2;
            return PacketFrame::Packet {
                first,
                header,
                remaining,
                is_complete: input.len() - header >= remaining as usize,
            };
        }
    }
    if rest.len() >= 4 {
        PacketFrame::Malformed
    } else {
        PacketFrame::Partial
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discarded_publishes_are_counted_however_the_input_is_split() {
        // QoS 0, a ping, QoS 1 with a payload that resembles QoS 0, and QoS 0 with RETAIN.
        let input = b"\x30\x03\0\x01a\xc0\0\x32\x07\0\x01a\0\x01\x30\0\x31\x03\0\x01a";
        for length in 1..=input.len() {
            let mut socket = Socket::new(tokio::io::empty());
            let counts = input.chunks(length).map(|chunk| {
                socket.input.extend_from_slice(chunk);
                socket.discard_input()
            });
            assert_eq!(counts.sum::<usize>(), 2, "{length}");
        }
    }
}
