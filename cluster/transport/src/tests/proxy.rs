//! A proxy between two nodes that records the dialer's bytes, and can inject bytes or freeze the connection.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::testing::eventually;
use crate::*;

/// Offset of the class in the dialer's hello: after the prelude, node, UUID, boot, starts, epoch and quarantine flag.
const CLASS_AT: usize = 13 + 8 + 16 + 8 + 8 + 8 + 1;

#[derive(Clone, Default)]
pub struct RecordingProxy {
    recordings: Arc<Mutex<Vec<Arc<ConnectionRecording>>>>,
    frozen: Arc<AtomicBool>,
}

pub struct ConnectionRecording {
    sent: Mutex<Vec<u8>>,
    inject: mpsc::UnboundedSender<Vec<u8>>,
}

impl ConnectionRecording {
    pub fn sent(&self) -> Vec<u8> {
        self.sent.lock().unwrap().clone()
    }

    /// Sends these bytes to the acceptor after what the dialer has sent so far.
    pub fn inject(&self, bytes: Vec<u8>) {
        self.inject.send(bytes).unwrap();
    }
}

impl RecordingProxy {
    pub async fn start(to: SocketAddr) -> (Self, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let proxy = Self::default();
        let running = proxy.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(running.clone().forward(stream, to));
            }
        });
        (proxy, at)
    }

    pub fn freeze(&self, frozen: bool) {
        self.frozen.store(frozen, Ordering::Relaxed);
    }

    /// The recordings of a class, oldest first.
    pub fn recordings(&self, class: TrafficClass) -> Vec<Arc<ConnectionRecording>> {
        let of_class =
            |recording: &&Arc<ConnectionRecording>| recording.sent.lock().unwrap().get(CLASS_AT) == Some(&class.byte());
        self.recordings
            .lock()
            .unwrap()
            .iter()
            .filter(of_class)
            .cloned()
            .collect()
    }

    pub fn all_recordings(&self) -> Vec<Arc<ConnectionRecording>> {
        self.recordings.lock().unwrap().clone()
    }

    async fn wait_unfrozen(&self) {
        while self.frozen.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn forward(self, dialer: TcpStream, to: SocketAddr) {
        let acceptor = TcpStream::connect(to).await.unwrap();
        let (mut from_dialer, mut to_dialer) = dialer.into_split();
        let (mut from_acceptor, mut to_acceptor) = acceptor.into_split();
        let (inject, mut injected) = mpsc::unbounded_channel();
        let recording = Arc::new(ConnectionRecording {
            sent: Mutex::default(),
            inject,
        });
        self.recordings.lock().unwrap().push(recording.clone());
        let upstream = async {
            let mut buffer = vec![0; 1 << 16];
            loop {
                self.wait_unfrozen().await;
                let bytes = tokio::select! {
                    Some(bytes) = injected.recv() => bytes,
                    n = from_dialer.read(&mut buffer) => {
                        let n = n.unwrap_or(0);
                        recording.sent.lock().unwrap().extend_from_slice(&buffer[..n]);
                        buffer[..n].to_vec()
                    }
                };
                self.wait_unfrozen().await;
                if bytes.is_empty() || to_acceptor.write_all(&bytes).await.is_err() {
                    return;
                }
            }
        };
        let back = async {
            let mut buffer = vec![0; 1 << 16];
            loop {
                self.wait_unfrozen().await;
                let n = from_acceptor.read(&mut buffer).await.unwrap_or(0);
                self.wait_unfrozen().await;
                if n == 0 || to_dialer.write_all(&buffer[..n]).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! { () = upstream => {}, () = back => {} }
    }
}

/// Sends `bytes` to `to` on a new connection, waits until it is closed, and returns the received bytes.
pub async fn send_raw(to: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(to).await.unwrap();
    // The other side may close before reading everything.
    let _ = stream.write_all(bytes).await;
    let mut back = Vec::new();
    let _ = tokio::time::timeout(crate::testing::LONG, stream.read_to_end(&mut back))
        .await
        .expect("the connection is closed");
    back
}

/// Returns the newest recording of a class once it exceeds `longer_than` bytes.
pub async fn recorded(proxy: &RecordingProxy, class: TrafficClass, longer_than: usize) -> Arc<ConnectionRecording> {
    let last = || proxy.recordings(class).last().cloned();
    eventually("something was recorded", || {
        last().is_some_and(|recording| recording.sent().len() > longer_than)
    })
    .await;
    last().unwrap()
}
