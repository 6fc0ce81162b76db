//! Buffers, timers and socket I/O for one device connection.
//!
//! This module handles only bytes: `protocol` decodes packets and `client` acts on them. The read buffer is shared per
//! thread, so an idle connection uses little memory.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use hdrhistogram::Histogram;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::fleet::{WitnessLoad, WitnessTiming};
use super::progress::WitnessProgress;
use super::protocol::WitnessProtocolError;

/// Shared by the devices of one thread.
pub(crate) struct WitnessWorker {
    pub endpoints: Vec<SocketAddr>,
    pub load: WitnessLoad,
    pub timing: WitnessTiming,
    pub record: bool,
    pub progress: Arc<WitnessProgress>,
    pub connecting: Semaphore,
    pub scratch: RefCell<Vec<u8>>,
    pub latency: RefCell<Histogram<u64>>,
    pub measurement: Cell<u32>,
}

impl WitnessWorker {
    pub fn record_latency(&self, latency: Duration) {
        let measurement = self.progress.measurement.load(std::sync::atomic::Ordering::Relaxed);
        if measurement == 0 {
            return;
        }
        let mut histogram = self.latency.borrow_mut();
        if self.measurement.replace(measurement) != measurement {
            histogram.reset();
        }
        histogram.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum WitnessConnectionError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Protocol(#[from] WitnessProtocolError),
    #[error("the server closed the connection")]
    Closed,
    #[error("timed out waiting for the server")]
    Silent,
    #[error("the server refused the connection with code {0}")]
    Refused(u8),
    #[error("the server disconnected with code {0}")]
    Disconnected(u8),
}

/// State of the current connection.
pub(crate) struct WitnessConnection {
    pub input: BytesMut,
    pub out: BytesMut,
    /// Maximum outstanding telemetry publishes.
    pub window: usize,
    /// The server's limit on outstanding publishes of any kind.
    pub receive_maximum: usize,
    /// At least one publish was acknowledged on this connection.
    pub made_progress: bool,
    /// Start of the current wait for an acknowledgement; reset on progress.
    pub waiting_since: Option<Instant>,
    pub last_write: Instant,
    pub ping_sent: Option<Instant>,
}

impl WitnessConnection {
    pub fn new() -> Self {
        Self {
            input: BytesMut::new(),
            out: BytesMut::new(),
            window: 1,
            receive_maximum: 1,
            made_progress: false,
            waiting_since: None,
            last_write: Instant::now(),
            ping_sent: None,
        }
    }
}

/// Writes pending output and reads once; returns when data was read. Cancel-safe.
pub(crate) async fn exchange(
    stream: &mut TcpStream,
    worker: &WitnessWorker,
    input: &mut BytesMut,
    out: &mut BytesMut,
) -> Result<(), WitnessConnectionError> {
    let read = poll_fn(|cx| {
        while !out.is_empty() {
            match Pin::new(&mut *stream).poll_write(cx, out) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => out.advance(written),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => break,
            }
        }
        let mut scratch = worker.scratch.borrow_mut();
        let mut buffer = ReadBuf::new(&mut scratch);
        std::task::ready!(Pin::new(&mut *stream).poll_read(cx, &mut buffer))?;
        input.extend_from_slice(buffer.filled());
        Poll::Ready(Ok(buffer.filled().len()))
    });
    match read.await? {
        0 => Err(WitnessConnectionError::Closed),
        _ => Ok(()),
    }
}

/// Flushes and shuts down the stream. Best effort: failing to write the DISCONNECT is harmless.
pub(crate) async fn flush(stream: &mut TcpStream, out: &mut BytesMut) {
    use tokio::io::AsyncWriteExt;
    let writing = async {
        stream.write_all(out).await?;
        stream.shutdown().await
    };
    if !matches!(timeout(Duration::from_secs(1), writing).await, Ok(Ok(()))) {
        tracing::debug!("failed to write DISCONNECT");
    }
}
