//! Downloads firmware images, or their first bytes, for simulated devices on a thread separate from the event loop.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

use reqwest::{Client, Url};
use tokio::sync::mpsc::{channel, Receiver, Sender};
use tokio::task::JoinSet;

use super::endpoints::{Endpoint, Endpoints};

/// Maximum number of concurrent downloads; the rest are queued.
const CONCURRENCY: usize = 16;
/// Maximum number of queued downloads; further downloads fail.
const QUEUED_MAX: usize = 10_000;
/// How long a download is retried while the node is unavailable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const IN_PROGRESS: u8 = 0;
const DONE: u8 = 1;
const FAILED: u8 = 2;

/// Handle to one download.
#[derive(Clone, Debug)]
pub struct DownloadHandle(Arc<AtomicU8>);

impl DownloadHandle {
    /// Whether the download succeeded; `None` while it is in progress.
    pub fn outcome(&self) -> Option<bool> {
        match self.0.load(Ordering::Acquire) {
            IN_PROGRESS => None,
            state => Some(state == DONE),
        }
    }
}

struct ImageDownloadRequest {
    url: String,
    bytes: u32,
    state: Arc<AtomicU8>,
}

/// Handle to the download thread. The thread exits when the handle is dropped.
pub struct ImageDownloader(Sender<ImageDownloadRequest>);

impl ImageDownloader {
    pub fn start(endpoints: &Endpoints) -> std::io::Result<Self> {
        let (sender, requests) = channel(QUEUED_MAX);
        let endpoints = endpoints.clone();
        std::thread::Builder::new().name("downloads".into()).spawn(move || {
            if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() {
                runtime.block_on(run_downloads(endpoints, requests));
            }
        })?;
        Ok(Self(sender))
    }

    /// Downloads the first `bytes` bytes of `url`.
    pub fn fetch(&self, url: &str, bytes: u32) -> DownloadHandle {
        let state = Arc::new(AtomicU8::new(IN_PROGRESS));
        let request = ImageDownloadRequest {
            url: url.to_owned(),
            bytes,
            state: state.clone(),
        };
        if self.0.try_send(request).is_err() {
            state.store(FAILED, Ordering::Release);
        }
        DownloadHandle(state)
    }
}

async fn run_downloads(endpoints: Endpoints, mut requests: Receiver<ImageDownloadRequest>) {
    let mut in_progress = JoinSet::new();
    while let Some(request) = requests.recv().await {
        while in_progress.len() >= CONCURRENCY {
            in_progress.join_next().await;
        }
        let client = Url::parse(&request.url).ok().and_then(|url| client(&endpoints, &url));
        in_progress.spawn(async move {
            let succeeded = match client {
                Some(client) => download_with_retries(&client, &request.url, request.bytes).await,
                None => false,
            };
            request
                .state
                .store(if succeeded { DONE } else { FAILED }, Ordering::Release);
        });
    }
    while in_progress.join_next().await.is_some() {}
}

/// Returns a client only for hosts of the target, so that a simulation never connects to other addresses.
fn client(endpoints: &Endpoints, url: &Url) -> Option<Client> {
    let host = url.host_str()?.trim_matches(['[', ']']);
    let is_target = |endpoint: &&Endpoint| {
        let ip = endpoint.address.ip();
        let is_local = ip.is_loopback()
            && (host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback()));
        let is_named = endpoints.resolvable_name(endpoint) == Some(host);
        is_local || is_named || host.parse() == Ok(ip) || endpoint.tls.as_deref() == Some(host)
    };
    let endpoint = endpoints.http.iter().find(is_target)?;
    let builder = Client::builder()
        .no_proxy()
        .timeout(RETRY_TIMEOUT)
        .redirect(reqwest::redirect::Policy::none());
    // A TLS server name may resolve to an address outside the target.
    let builder = if endpoint.tls.as_deref() == Some(host) && endpoints.resolvable_name(endpoint).is_none() {
        builder.resolve(host, (endpoint.address.ip(), 0).into())
    } else {
        builder
    };
    let builder = match (url.scheme(), endpoints.trust().ok()?) {
        ("https", Some(trust)) => {
            let name = endpoint.tls.as_deref().unwrap_or(host);
            builder.use_preconfigured_tls(trust.http(name).ok()?)
        }
        ("http", _) => builder,
        _ => return None,
    };
    builder.build().ok()
}

async fn download_with_retries(client: &Client, url: &str, bytes: u32) -> bool {
    let started = Instant::now();
    loop {
        match attempt(client, url, bytes).await {
            Some(succeeded) => return succeeded,
            None if started.elapsed() >= RETRY_TIMEOUT => return false,
            None => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}

/// Returns `None` for a retryable failure.
async fn attempt(client: &Client, url: &str, bytes: u32) -> Option<bool> {
    let range = format!("bytes=0-{}", bytes.saturating_sub(1));
    let mut response = client.get(url).header("range", range).send().await.ok()?;
    match response.status().as_u16() {
        200 | 206 => {}
        429 | 500..=599 => return None,
        _ => return Some(false),
    }
    let mut remaining = u64::from(bytes);
    while remaining > 0 {
        match response.chunk().await.ok()? {
            Some(chunk) => remaining = remaining.saturating_sub(chunk.len() as u64),
            None => break,
        }
    }
    // The image may be smaller than the requested range.
    Some(remaining < u64::from(bytes))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener};

    use super::*;

    /// Responds to the first `after` requests with 503, and then with `status` and a few bytes.
    fn node(status: u16, after: usize) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for (at, stream) in listener.incoming().enumerate() {
                let mut stream = stream.unwrap();
                let mut head = [0; 4_096];
                let length = stream.read(&mut head).unwrap();
                assert!(String::from_utf8_lossy(&head[..length]).contains("range: bytes=0-9"));
                let status = if at < after { 503 } else { status };
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} X\r\ncontent-length: 4\r\nconnection: close\r\n\r\nimag"
                );
            }
        });
        address
    }

    fn succeeded(endpoints: &Endpoints, url: &str) -> bool {
        let fetch = ImageDownloader::start(endpoints).unwrap().fetch(url, 10);
        let started = Instant::now();
        loop {
            match fetch.outcome() {
                Some(succeeded) => return succeeded,
                None if started.elapsed() > RETRY_TIMEOUT => panic!("the download did not finish"),
                None => std::thread::sleep(Duration::from_millis(5)),
            }
        }
    }

    #[test]
    fn downloads_retry_and_reach_only_the_target() {
        let address = node(206, 1);
        let endpoints = Endpoints {
            http: vec![address.into()],
            ..Default::default()
        };
        assert!(succeeded(&endpoints, &format!("http://{address}/image")));
        let expired = node(403, 0);
        assert!(
            !succeeded(&endpoints, &format!("http://{expired}/image")),
            "the download link has expired"
        );
        for foreign_url in ["http://192.0.2.1/image", "ftp://127.0.0.1/image", "image"] {
            assert!(!succeeded(&endpoints, foreign_url), "{foreign_url}");
        }
    }
}
