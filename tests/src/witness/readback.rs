//! Reads a fleet's stored data through the operator API and checks it against the ledger.
//!
//! Any node serves any device, so a failed request is retried on the next node until the deadline. A read that never
//! succeeds is a harness failure, not data loss. Each reader holds one device's messages in memory.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::checker::{check_device, StoredMessage, StoredTwin, WitnessFindings};
use super::ledger::WitnessLedger;
use serde::Deserialize;

/// Messages per page; the API maximum.
const PAGE: usize = 1000;
/// Number of devices read concurrently.
const READERS: usize = 8;
/// Delay before retrying on the next node.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
pub enum ReadBackError {
    #[error("failed to read {path} from any node within {waited:?}: {last}")]
    Deadline {
        path: String,
        waited: Duration,
        last: String,
    },
    #[error("failed to build the HTTP client: {0}")]
    Client(reqwest::Error),
    #[error("reader task failed: {0}")]
    Reader(String),
}

#[derive(Clone, Debug)]
pub struct ReadBackConfig {
    /// HTTP listeners of the nodes; 1 or more.
    pub nodes: Vec<SocketAddr>,
    pub token: String,
    /// Deadline for one request, including all retries.
    pub request_deadline: Duration,
}

#[derive(Deserialize)]
struct ReadBackPage {
    items: Vec<ReadBackItem>,
    next: Option<u64>,
}

#[derive(Deserialize)]
struct ReadBackItem {
    seq: u64,
    #[serde(default)]
    body: serde_json::Value,
}

/// Reads back each device in `ledger` and returns the findings. `read` counts the messages read so far.
///
/// # Errors
/// Fails if any read fails permanently, because the findings would be incomplete.
pub async fn read_back(
    from: ReadBackConfig,
    ledger: Arc<WitnessLedger>,
    read: Arc<AtomicU64>,
) -> Result<WitnessFindings, ReadBackError> {
    let client = reqwest::Client::builder()
        .timeout(Duration::from_secs(10))
        .no_proxy()
        .build()
        .map_err(ReadBackError::Client)?;
    let next = Arc::new(AtomicUsize::new(0));
    let mut readers = tokio::task::JoinSet::new();
    for reader in 0..READERS {
        let mut source = ReadBackClient {
            client: client.clone(),
            from: from.clone(),
            node: reader,
        };
        let (ledger, next, read) = (ledger.clone(), next.clone(), read.clone());
        readers.spawn(async move {
            let mut findings = WitnessFindings::default();
            while let Some(device) = ledger.devices.get(next.fetch_add(1, Ordering::Relaxed)) {
                let stored = source.telemetry(&device.device, &read).await?;
                let twin = if device.twin_acks.is_empty() {
                    None
                } else {
                    source.twin(&device.device).await?
                };
                findings.add(check_device(device, &stored, twin.as_ref()));
            }
            Ok::<_, ReadBackError>(findings)
        });
    }
    let mut total = WitnessFindings::default();
    while let Some(part) = readers.join_next().await {
        total.add(part.map_err(|e| ReadBackError::Reader(e.to_string()))??);
    }
    Ok(total)
}

struct ReadBackClient {
    client: reqwest::Client,
    from: ReadBackConfig,
    node: usize,
}

impl ReadBackClient {
    async fn telemetry(&mut self, device: &str, read: &AtomicU64) -> Result<Vec<StoredMessage>, ReadBackError> {
        let mut stored = Vec::new();
        let mut after = 0u64;
        loop {
            let path = format!("/api/v1/devices/{device}/telemetry?after_seq={after}&limit={PAGE}");
            // A device that never connected has no telemetry; the checker decides whether that is a loss.
            let Some(page) = self.get::<ReadBackPage>(&path).await? else {
                return Ok(stored);
            };
            read.fetch_add(page.items.len() as u64, Ordering::Relaxed);
            let last = page.items.last().map(|item| item.seq);
            stored.extend(page.items.into_iter().map(|item| StoredMessage {
                seq: item.seq,
                body: item.body,
            }));
            match (page.next, last) {
                // Stop if the page does not advance, to avoid an endless loop.
                (Some(_), Some(last)) if last > after => after = last,
                _ => return Ok(stored),
            }
        }
    }

    async fn twin(&mut self, device: &str) -> Result<Option<StoredTwin>, ReadBackError> {
        let path = format!("/api/v1/devices/{device}/twin");
        let Some(twin) = self.get::<serde_json::Value>(&path).await? else {
            return Ok(None);
        };
        // The response to a device may carry the section version or the twin version, which is never smaller. The
        // content is checked exactly, so the larger of the two is sufficient here.
        let versions = ["/versions/reported", "/version"]
            .iter()
            .filter_map(|at| twin.pointer(at)?.as_u64());
        let version = versions.max().unwrap_or(0);
        Ok(Some(StoredTwin {
            reported: twin["reported"].clone(),
            version,
        }))
    }

    /// Returns `None` on a 404 response.
    async fn get<T: serde::de::DeserializeOwned>(&mut self, path: &str) -> Result<Option<T>, ReadBackError> {
        let started = Instant::now();
        loop {
            let node = self.from.nodes[self.node % self.from.nodes.len()];
            let last = match self.get_from_node(node, path).await {
                Ok(answer) => return Ok(answer),
                Err(problem) => format!("{node}: {problem}"),
            };
            if started.elapsed() >= self.from.request_deadline {
                return Err(ReadBackError::Deadline {
                    path: path.to_owned(),
                    waited: started.elapsed(),
                    last,
                });
            }
            self.node += 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn get_from_node<T: serde::de::DeserializeOwned>(
        &self,
        node: SocketAddr,
        path: &str,
    ) -> Result<Option<T>, String> {
        let request = self
            .client
            .get(format!("http://{node}{path}"))
            .bearer_auth(&self.from.token);
        let response = request.send().await.map_err(|e| e.to_string())?;
        match response.status().as_u16() {
            200 => response.json().await.map(Some).map_err(|e| e.to_string()),
            404 => Ok(None),
            status => Err(format!("status {status}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::witness::ledger::{Ack, DeviceLedger};
    use crate::witness::payload;
    use std::io::{BufRead, BufReader, Write};
    use std::net::{TcpListener, TcpStream};

    /// Starts a mock node with `stored` messages for every device except `ghost`. Every third request gets a 503.
    fn node(stored: u64) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for (count, stream) in listener.incoming().enumerate() {
                let answer = |path: &str| match count % 3 {
                    2 => (503, String::new()),
                    _ => respond(path, stored),
                };
                serve(stream.unwrap(), answer);
            }
        });
        address
    }

    fn serve(stream: TcpStream, answer: impl Fn(&str) -> (u16, String)) {
        let mut reader = BufReader::new(stream);
        let (mut first, mut line, mut authorised) = (String::new(), String::new(), false);
        reader.read_line(&mut first).unwrap();
        while reader.read_line(&mut line).unwrap() > 2 {
            authorised |= line.trim_end().eq_ignore_ascii_case("authorization: Bearer secret");
            line.clear();
        }
        let path = first.split(' ').nth(1).unwrap();
        let (status, body) = if authorised { answer(path) } else { (401, String::new()) };
        let head = format!(
            "HTTP/1.1 {status} x\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
            body.len()
        );
        reader.get_mut().write_all(format!("{head}{body}").as_bytes()).unwrap();
    }

    fn respond(path: &str, stored: u64) -> (u16, String) {
        if path.contains("ghost") {
            return (404, String::new());
        }
        let after: u64 = path
            .split("after_seq=")
            .nth(1)
            .unwrap()
            .split('&')
            .next()
            .unwrap()
            .parse()
            .unwrap();
        let last = (after + PAGE as u64).min(stored);
        let item = |seq: u64| {
            let mut body = bytes::BytesMut::new();
            payload::telemetry("dev-1", 1, seq as u32, 64, &mut body);
            format!(r#"{{"seq":{seq},"body":{}}}"#, std::str::from_utf8(&body).unwrap())
        };
        let items: Vec<String> = (after + 1..=last).map(item).collect();
        let next = if last < stored { last.to_string() } else { "null".into() };
        (200, format!(r#"{{"items":[{}],"next":{next}}}"#, items.join(",")))
    }

    fn ledger(device: &str, acked: u32) -> DeviceLedger {
        let acks = (1..=acked)
            .map(|n| Ack {
                n,
                at_ms: n,
                seq: n,
                index: n,
            })
            .collect();
        DeviceLedger {
            device: device.into(),
            run: 1,
            payload_bytes: 64,
            sent: acked,
            acks,
            ..Default::default()
        }
    }

    fn source(nodes: Vec<SocketAddr>) -> ReadBackConfig {
        ReadBackConfig {
            nodes,
            token: "secret".into(),
            request_deadline: Duration::from_secs(20),
        }
    }

    /// All pages are read despite an unreachable node and 503 responses.
    #[tokio::test]
    async fn read_back_retries_on_other_nodes() {
        let gone = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let fleet_ledger = Arc::new(WitnessLedger {
            devices: vec![ledger("dev-1", 2_500), ledger("ghost", 3)],
        });
        let read = Arc::new(AtomicU64::new(0));
        let findings = read_back(source(vec![gone, node(2_500)]), fleet_ledger, read.clone())
            .await
            .unwrap();
        assert_eq!(
            (findings.acknowledged, findings.stored, findings.devices),
            (2_503, 2_500, 2)
        );
        assert_eq!(findings.lost(), 3, "only the unknown device should have lost messages");
        assert_eq!(read.load(Ordering::Relaxed), 2_500);
    }

    /// A missing last message is detected although the pages look complete.
    #[tokio::test]
    async fn lost_tail_is_detected() {
        let fleet_ledger = Arc::new(WitnessLedger {
            devices: vec![ledger("dev-1", 2_001)],
        });
        let findings = read_back(source(vec![node(2_000)]), fleet_ledger, Arc::default())
            .await
            .unwrap();
        assert_eq!(findings.lost(), 1);
    }

    /// A failed read is not reported as data loss.
    #[tokio::test]
    async fn unreadable_is_a_harness_failure() {
        let fleet_ledger = Arc::new(WitnessLedger {
            devices: vec![ledger("dev-1", 1)],
        });
        let mut from = source(vec![node(1)]);
        (from.token, from.request_deadline) = ("wrong".into(), Duration::from_millis(300));
        assert!(matches!(
            read_back(from, fleet_ledger, Arc::default()).await,
            Err(ReadBackError::Deadline { .. })
        ));
    }
}
