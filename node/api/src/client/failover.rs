//! Selects the node for a request, and moves on to the next one while that is safe.
//!
//! A hung node accepts connections, and a write that is sent to it has an unknown outcome. So a client with several
//! addresses first asks `/readyz`. A write goes to another node only if it was never sent, or was rejected as
//! `not-ready`; a read also after any transport error.

use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actor_types::wire::text::is_in_quotes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use tokio::time::{sleep, timeout, Instant};

use super::error::{describe_error, is_tls_failure};
use super::{root_cause, ApiClient, ApiResponse, ClientError, ErrorResponse, TransportFailure};

/// How long one node has to answer `/readyz` before the next one is asked too.
const PROBE_STAGGER: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the result of a probe is used.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Reads that have a request body.
const READ_ONLY_POSTS: [&str; 3] = ["/api/v1/charts", "/api/v1/query", "/api/v1/sql"];
const TIMED_OUT: &str = "timed out; the node is paused, overloaded or unreachable";

/// The index of the endpoint in use, and when it was probed.
#[derive(Clone, Default)]
pub(super) struct SelectedEndpoint(Arc<Mutex<Option<(usize, Instant)>>>);

impl SelectedEndpoint {
    fn get(&self) -> Option<(usize, Instant)> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, index: Option<usize>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = index.map(|index| (index, Instant::now()));
    }
}

enum AttemptError<E> {
    NotBuilt(E),
    Status(Box<ErrorResponse>),
    Transport(reqwest::Error),
    TimedOut,
}

impl ApiClient {
    /// Sends the request that `build` completes, and converts a successful response with `read`.
    pub(super) async fn exchange<T, E: From<ClientError>, F: Future<Output = Result<T, reqwest::Error>>>(
        &self,
        method: &Method,
        path: &str,
        build: impl Fn(RequestBuilder) -> Result<RequestBuilder, E>,
        read: impl Fn(Response) -> F,
    ) -> Result<T, E> {
        let is_read = method == Method::GET || READ_ONLY_POSTS.contains(&path);
        let unknown = |reason| ClientError::UnknownOutcome {
            method: method.clone(),
            path: path.to_owned(),
            reason,
        };
        let mut remaining: Vec<usize> = (0..self.endpoints.len()).collect();
        let (mut attempts, mut cause, mut not_ready) = (Vec::new(), TransportFailure::NoResponse, None);
        let mut is_probing = remaining.len() > 1;
        while let Some(&first) = remaining.first() {
            let selected = if is_probing {
                self.select(&remaining).await
            } else {
                None
            };
            if selected.is_none() && not_ready.is_some() {
                break;
            }
            // If no node answers the probe, they may all be slow: each gets the full request timeout.
            is_probing = selected.is_some();
            let index = selected.unwrap_or(first);
            remaining.retain(|other| *other != index);
            let node = &self.endpoints[index];
            if let Some(reason) = node.skip_reason() {
                attempts.push(format!("{}: {reason}", node.url));
                continue;
            }
            let attempt = async {
                let response = self.attempt(method, (&node.url, path), &build).await?;
                read(response).await.map_err(AttemptError::Transport)
            };
            let result = tokio::select! {
                biased;
                result = attempt => result,
                () = sleep(self.deadline) => Err(AttemptError::TimedOut),
                () = self.superseded(index, &remaining), if is_read => Err(AttemptError::TimedOut),
            };
            match result {
                Ok(value) => return Ok(value),
                Err(AttemptError::NotBuilt(error)) => return Err(error),
                Err(AttemptError::Status(response)) if response.is("not-ready") => not_ready = Some(response),
                Err(AttemptError::Status(response)) => return Err(ClientError::Status(response).into()),
                Err(AttemptError::Transport(error)) if is_read || error.is_connect() => {
                    if is_tls_failure(&error) {
                        cause = TransportFailure::Tls;
                    } else if !error.is_connect() && !error.is_timeout() {
                        cause = TransportFailure::NotHttp;
                    }
                    attempts.push(format!("{}: {}", node.url, describe_error(&error)));
                }
                Err(AttemptError::TimedOut) if is_read => attempts.push(format!("{}: {TIMED_OUT}", node.url)),
                Err(AttemptError::Transport(error)) => return Err(unknown(root_cause(&error)).into()),
                Err(AttemptError::TimedOut) => return Err(unknown(TIMED_OUT.to_owned()).into()),
            }
        }
        Err(not_ready
            .map_or(ClientError::Unreachable { attempts, cause }, ClientError::Status)
            .into())
    }

    /// Completes when the node of the last request hangs and another node responds. A stream should then be reopened.
    pub async fn node_hangs(&self) {
        let index = self.selected.get().map_or(0, |(index, _)| index);
        let others: Vec<usize> = (0..self.endpoints.len()).filter(|other| *other != index).collect();
        self.superseded(index, &others).await;
    }

    async fn superseded(&self, index: usize, others: &[usize]) {
        if others.is_empty() {
            return std::future::pending().await;
        }
        loop {
            sleep(PROBE_INTERVAL).await;
            // A node that stops gracefully refuses connections, but completes its requests.
            let hangs = timeout(PROBE_TIMEOUT, self.probe(index)).await.is_err();
            if hangs && self.select(others).await.is_some() {
                return;
            }
        }
    }

    async fn attempt<E>(
        &self,
        method: &Method,
        (base, path): (&str, &str),
        build: &impl Fn(RequestBuilder) -> Result<RequestBuilder, E>,
    ) -> Result<Response, AttemptError<E>> {
        let mut tokens = self.tokens.iter();
        loop {
            let token = tokens.next().map_or("", String::as_str);
            let request = self
                .http
                .request(method.clone(), format!("{base}{path}"))
                .bearer_auth(token);
            let request = build(self.add_tenant_header(request)).map_err(AttemptError::NotBuilt)?;
            let response = request.send().await.map_err(AttemptError::Transport)?;
            let warnings = response.headers().get_all(crate::WARNING_HEADER).iter();
            warnings.flat_map(|it| it.to_str()).for_each(self.on_warning);
            if response.status().is_success() {
                return Ok(response);
            }
            // A 401 means that nothing was applied, so the next token can be tried.
            let is_unauthorized = response.status() == StatusCode::UNAUTHORIZED;
            if !is_unauthorized || tokens.len() == 0 {
                let response = ApiResponse::read(response).await.map_err(AttemptError::Transport)?;
                let mut error = ErrorResponse::new(response, method, path);
                error.is_token_quoted = is_unauthorized && self.tokens.iter().any(|token| is_in_quotes(token));
                return Err(AttemptError::Status(error));
            }
        }
    }

    /// The first candidate that is ready, or else the first that responds. The node in use is preferred.
    async fn select(&self, candidates: &[usize]) -> Option<usize> {
        let mut order = candidates.to_vec();
        if let Some((current, at)) = self.selected.get().filter(|(index, _)| candidates.contains(index)) {
            if at.elapsed() < PROBE_INTERVAL {
                return Some(current);
            }
            order.sort_by_key(|index| *index != current);
        }
        let (mut waiting, mut probes, mut selected) = (order.into_iter(), FuturesUnordered::new(), None);
        loop {
            if let Some(index) = waiting.next() {
                probes.push(async move { (index, timeout(PROBE_TIMEOUT, self.probe(index)).await.ok().flatten()) });
            }
            match timeout(PROBE_STAGGER, probes.next()).await {
                Ok(Some((index, Some(true)))) => {
                    selected = Some(index);
                    break;
                }
                Ok(Some((index, Some(false)))) => selected = selected.or(Some(index)),
                Ok(Some((_, None))) | Err(_) => {}
                Ok(None) => break,
            }
        }
        self.selected.set(selected);
        selected
    }

    /// Whether the node is ready; `None` if it refuses or closes the connection. Never completes for a silent node.
    async fn probe(&self, index: usize) -> Option<bool> {
        let node = &self.endpoints[index];
        if node.skip_reason().is_some() {
            return None;
        }
        match self.http.get(format!("{}/readyz", node.url)).send().await {
            Ok(response) => Some(response.status().is_success()),
            Err(error) if error.is_timeout() => std::future::pending().await,
            Err(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::client::ApiRequest;
    use FakeBehaviour::{Closes, Draining, Hangs, HangsAfterProbe, Serves, Stale, UnknownOutcome};

    #[derive(Clone, Copy, Debug)]
    enum FakeBehaviour {
        Serves,
        Hangs,
        HangsAfterProbe,
        Draining,
        Stale,
        Closes,
        UnknownOutcome,
    }

    /// Returns the URL, and the number of requests other than probes.
    async fn start(behaviour: FakeBehaviour) -> (String, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, count) = (
            format!("http://{}", listener.local_addr().unwrap()),
            Arc::new(AtomicUsize::new(0)),
        );
        let requests = count.clone();
        tokio::spawn(async move {
            let mut unanswered = Vec::new();
            loop {
                let (mut socket, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
                while socket.read_line(&mut head).await.is_ok_and(|bytes| bytes > 2) {}
                let is_request = head.contains(" /x ");
                requests.fetch_add(usize::from(is_request), Ordering::SeqCst);
                let (status, kind) = match (behaviour, is_request, requests.load(Ordering::SeqCst)) {
                    (Hangs, ..) | (HangsAfterProbe, _, 1..) => {
                        unanswered.push(socket);
                        continue;
                    }
                    (Closes, true, _) => continue,
                    (Draining, false, _) | (Stale, true, _) => (503, "not-ready"),
                    (UnknownOutcome, true, _) => (504, "unknown"),
                    _ => (200, ""),
                };
                let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{{\"type\":\"{kind}\"}}");
                let _ = socket.write_all(response.as_bytes()).await;
            }
        });
        (url, count)
    }

    async fn check((method, nodes, succeeds, expected): (Method, [FakeBehaviour; 2], bool, [usize; 2])) {
        let (first, second) = (start(nodes[0]).await, start(nodes[1]).await);
        let client = ApiClient::new(vec![first.0, second.0], "token").unwrap();
        let request = ApiRequest {
            path: "/x",
            ..ApiRequest::default()
        };
        let result = client
            .with_deadline(Duration::from_secs(3600))
            .send(method.clone(), request)
            .await;
        let received = [first.1, second.1].map(|count| count.load(Ordering::SeqCst));
        assert_eq!(
            (result.is_ok(), received),
            (succeeds, expected),
            "{method} {nodes:?}: {result:?}"
        );
    }

    #[tokio::test]
    async fn requests_fail_over_but_a_write_with_an_unknown_outcome_is_not_repeated() {
        let cases = [
            (Method::POST, [Serves, Serves], true, [1, 0]),
            (Method::POST, [Hangs, Serves], true, [0, 1]),
            (Method::POST, [Draining, Serves], true, [0, 1]),
            (Method::POST, [Hangs, Draining], true, [0, 1]),
            (Method::POST, [Stale, Serves], true, [1, 1]),
            (Method::POST, [Stale, Hangs], false, [1, 0]),
            (Method::POST, [Closes, Serves], false, [1, 0]),
            (Method::POST, [UnknownOutcome, Serves], false, [1, 0]),
            (Method::GET, [Closes, Serves], true, [1, 1]),
            (Method::GET, [HangsAfterProbe, Serves], true, [1, 1]),
        ];
        futures::future::join_all(cases.map(check)).await;
    }
}
