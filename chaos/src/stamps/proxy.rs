//! The network between temporary stamps: a TCP proxy in front of each node's HTTP port.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Half of the round trip between two regions.
const DELAY: Duration = Duration::from_millis(75);
const CHUNK_BYTES: usize = 64 * 1024;
const BUFFERED_CHUNKS_MAX: usize = 256;

#[derive(Clone, Copy, Debug, Default)]
pub struct NetworkState {
    /// No byte passes between this stamp and the others.
    pub isolated: Option<&'static str>,
    /// Added to the delay of connections for bulk transfers.
    pub congestion: Duration,
}

/// Forwards the connections to one node of `stamp`.
pub async fn serve(
    listener: TcpListener,
    (stamp, upstream): (&'static str, SocketAddr),
    network: watch::Receiver<NetworkState>,
) {
    while let Ok((client, _)) = listener.accept().await {
        tokio::spawn(forward(client, (stamp, upstream), network.clone()));
    }
}

async fn forward(
    mut client: TcpStream,
    (stamp, upstream): (&'static str, SocketAddr),
    mut network: watch::Receiver<NetworkState>,
) -> std::io::Result<()> {
    let mut head = [0; 128];
    let length = client.peek(&mut head).await?;
    let head = String::from_utf8_lossy(&head[..length]).into_owned();
    let is_cut = |state: &NetworkState| {
        state
            .isolated
            .is_some_and(|name| name == stamp || head.contains(&format!("from={name}&")))
    };
    let (mut server, congested) = (TcpStream::connect(upstream).await?, network.clone());
    let delay = || {
        DELAY
            + if head.contains("bulk=true") {
                congested.borrow().congestion
            } else {
                Duration::ZERO
            }
    };
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::select! {
        biased;
        _ = network.wait_for(is_cut) => {}
        () = pump(from_client, to_server, &delay) => return Ok(()),
        () = pump(from_server, to_client, &delay) => return Ok(()),
    }
    // The connection stays silent, and is closed when the partition ends.
    let _ = network.wait_for(|state| !is_cut(state)).await;
    Ok(())
}

async fn pump(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, delay: &impl Fn() -> Duration) {
    let (sender, mut chunks) = mpsc::channel(BUFFERED_CHUNKS_MAX);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            if sender
                .send((Instant::now() + delay(), buffer[..length].to_vec()))
                .await
                .is_err()
            {
                return;
            }
        }
    };
    let write = async move {
        while let Some((due, chunk)) = chunks.recv().await {
            tokio::time::sleep_until(due).await;
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(read, write);
}
