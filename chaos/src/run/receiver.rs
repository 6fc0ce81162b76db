//! A webhook endpoint for a drill's own cluster. It receives alarm notifications on the loopback address and records
//! their IDs.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use serde_json::Value;

use crate::target_cluster::{cluster_file, TargetCluster, TargetClusterError};

/// The destination name that the drill's rule uses.
pub const DESTINATION: &str = "drill";
const CONNECTIONS_MAX: usize = 256;
const REQUEST_BYTES_MAX: u64 = 4 << 20;
/// Idle connections are closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Notification IDs, by device.
type ReceivedNotifications = Mutex<BTreeMap<String, BTreeSet<String>>>;

/// The webhook server. Listens until dropped.
pub struct WebhookReceiver {
    address: SocketAddr,
    received: Arc<ReceivedNotifications>,
}

impl WebhookReceiver {
    /// Starts listening and registers the webhook as a destination on every node of a local cluster.
    pub fn start_for(site: &TargetCluster) -> Result<Self, TargetClusterError> {
        let receiver = Self::listen()
            .map_err(|error| TargetClusterError::Unknown(format!("failed to listen for notifications: {error}")))?;
        let lines = format!(
            "\n[destinations.{DESTINATION}]\nurl = \"http://{}/\"\ntenants = [\"*\"]\n",
            receiver.address
        );
        let dir = site.dir.clone().unwrap_or_default();
        for node in cluster_file(&dir)?.nodes {
            let file = std::fs::File::options().append(true).open(&node.config);
            let written = file.and_then(|mut file| file.write_all(lines.as_bytes()));
            written.map_err(|error| TargetClusterError::file(&node.config, error))?;
        }
        site.command(&["cluster", "reload"])?;
        Ok(receiver)
    }

    fn listen() -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let (address, received) = (listener.local_addr()?, Arc::<ReceivedNotifications>::default());
        let weak = Arc::downgrade(&received);
        std::thread::Builder::new().name("receiver".into()).spawn(move || {
            for stream in listener.incoming().take_while(|_| weak.strong_count() > 0).flatten() {
                if weak.weak_count() <= CONNECTIONS_MAX {
                    let weak = weak.clone();
                    let _ = std::thread::Builder::new().spawn(move || serve(&stream, &weak));
                }
            }
        })?;
        Ok(Self { address, received })
    }

    /// Forgets the notifications received so far.
    pub fn clear(&self) {
        self.received.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Number of distinct notifications received, by device.
    pub fn received(&self) -> BTreeMap<String, u64> {
        let received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        let counts = received.iter().map(|(device, ids)| (device.clone(), ids.len() as u64));
        counts.collect()
    }
}

impl Drop for WebhookReceiver {
    fn drop(&mut self) {
        // Release the shared state and wake the listener thread, so that it exits.
        drop(std::mem::take(&mut self.received));
        let _ = TcpStream::connect(self.address);
    }
}

fn serve(mut stream: &TcpStream, received: &Weak<ReceivedNotifications>) -> io::Result<()> {
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    let mut reader = BufReader::new(stream);
    loop {
        let payload: Value = serde_json::from_slice(&body(&mut reader)?)?;
        let Some(received) = received.upgrade() else {
            return Ok(());
        };
        let data = &payload["data"];
        let notifications = data["alarms"].as_array();
        for notification in notifications.map_or(std::slice::from_ref(data), Vec::as_slice) {
            let text = |name: &str| notification[name].as_str().unwrap_or_default().to_owned();
            let mut received = received.lock().unwrap_or_else(PoisonError::into_inner);
            received.entry(text("device")).or_default().insert(text("notice"));
        }
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
    }
}

/// Reads the body of the next request. Nodes always send `Content-Length`.
fn body(reader: &mut BufReader<&TcpStream>) -> io::Result<Vec<u8>> {
    let mut request = reader.take(REQUEST_BYTES_MAX);
    let mut length = 0;
    loop {
        let mut line = String::new();
        if request.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match line.to_ascii_lowercase().trim_end() {
            "" => break,
            line => {
                let value = line.strip_prefix("content-length:");
                length = value.and_then(|value| value.trim().parse().ok()).unwrap_or(length);
            }
        }
    }
    let mut body = Vec::new();
    request.take(length).read_to_end(&mut body)?;
    Ok(body)
}
