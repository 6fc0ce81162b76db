//! Sends a request in its envelope, and chooses its connection. Small exchanges share that of the polls, because
//! opening another one costs about 5 KB.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::sync::{watch, Notify, Semaphore};
use tokio::time::{timeout, Instant};

use super::EdgeUplink;
use crate::envelope::{self, RequestHeader, ResponseHeader, SHARED_BYTES_MAX};
use crate::protocol::{decode_response, EdgeError, EdgeRequest};
use crate::trust_protocol::TrustRequest;
use crate::{lock, Result};

/// The transport detects a dead connection much earlier.
const BULK_TIMEOUT: Duration = Duration::from_secs(900);
const CONTROL_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Upstream runs four requests per connection, and polls and method responses must not wait.
const SHARED_REQUESTS_MAX: usize = 2;
/// How long nothing is shared after a large response, because more are likely, or after a failure of the polled node.
const BULK_PERIOD: Duration = Duration::from_secs(10);

/// What the poller and the other tasks know about the link.
pub(super) struct LinkState {
    /// Upstream accepts no envelope, because it is older or below the feature level.
    pub is_bare: AtomicBool,
    /// Asks the poller for a new poll, or for a new attempt.
    pub poll_now: Notify,
    /// Changes when something has happened that may end a failure.
    pub news: watch::Sender<()>,
    shared: Semaphore,
    bulk_until: Mutex<Option<Instant>>,
}

impl Default for LinkState {
    fn default() -> Self {
        Self {
            is_bare: AtomicBool::new(false),
            poll_now: Notify::new(),
            news: watch::Sender::default(),
            shared: Semaphore::new(SHARED_REQUESTS_MAX),
            bulk_until: Mutex::default(),
        }
    }
}

impl EdgeUplink {
    pub(super) async fn request<T: DeserializeOwned>(&self, request: EdgeRequest) -> Result<T> {
        // The trust settings come from the node that announces their changes.
        let is_control = matches!(
            request,
            EdgeRequest::MethodResponse { .. }
                | EdgeRequest::EndPoll
                | EdgeRequest::Trust(TrustRequest::Settings { .. })
        );
        let message = request.encode();
        drop(request);
        if is_control {
            let sealed = self.seal(RequestHeader::default(), &message);
            return decode_response(&self.exchange(sealed, false, CONTROL_TIMEOUT).await?.1);
        }
        let sealed = self.seal(RequestHeader::default(), &message);
        if sealed.len() <= SHARED_BYTES_MAX {
            if let Some(response) = self.try_shared(&message).await {
                let result = response.and_then(|response| decode_response(&response));
                return result.inspect_err(|error| self.prefer_bulk(needs_new_connection(error)));
            }
        }
        drop(message);
        let response = self.exchange(sealed, true, BULK_TIMEOUT).await;
        let result = response.and_then(|(_, response)| {
            self.prefer_bulk(response.len() > SHARED_BYTES_MAX);
            decode_response(&response)
        });
        if result.as_ref().is_err_and(needs_new_connection) {
            self.transport.reconnect(true);
        }
        result
    }

    /// `None` if the request needs a connection of its own.
    async fn try_shared(&self, message: &Bytes) -> Option<Result<Bytes>> {
        let mut connection = self.connection.subscribe();
        let prefers_bulk = *lock(&self.link.bulk_until) > Some(Instant::now());
        if prefers_bulk || self.link.is_bare.load(Relaxed) || !connection.borrow().is_up() {
            return None;
        }
        let _permit = self.link.shared.try_acquire().ok()?;
        let header = RequestHeader {
            is_shared: true,
            ..RequestHeader::default()
        };
        let response = tokio::select! {
            response = self.exchange(self.seal(header, message), false, BULK_TIMEOUT) => response,
            _ = connection.wait_for(|it| !it.is_up()) => Err(EdgeError::Unavailable("the uplink failed".to_owned())),
        };
        match response {
            Ok((ResponseHeader::TooLarge, _)) => None,
            response => Some(response.map(|(_, response)| response)),
        }
    }

    fn prefer_bulk(&self, is_needed: bool) {
        if is_needed {
            *lock(&self.link.bulk_until) = Some(Instant::now() + BULK_PERIOD);
        }
    }

    pub(super) fn seal(&self, header: RequestHeader, message: &Bytes) -> Bytes {
        if self.link.is_bare.load(Relaxed) {
            message.clone()
        } else {
            envelope::seal(&header, message)
        }
    }

    /// Returns the unpacked response. Sets [`LinkState::is_bare`] if upstream does not accept the envelope.
    pub(super) async fn exchange(
        &self,
        request: Bytes,
        is_bulk: bool,
        limit: Duration,
    ) -> Result<(ResponseHeader, Bytes)> {
        let was_enveloped = envelope::is_enveloped(&request);
        let response = timeout(limit, self.transport.call(request, is_bulk)).await;
        let response =
            response.map_err(|_| EdgeError::Unavailable("upstream did not respond in time".to_owned()))??;
        if envelope::is_enveloped(&response) {
            let (header, message) = envelope::open(&response)?;
            return Ok((header, message.unpack(RESPONSE_BYTES_MAX)?.into_owned().into()));
        }
        if was_enveloped && matches!(decode_response::<()>(&response), Err(EdgeError::Invalid(_))) {
            self.link.is_bare.store(true, Relaxed);
            return Err(EdgeError::Unavailable(
                "upstream is older than this edge; continuing without compression".to_owned(),
            ));
        }
        Ok((ResponseHeader::Complete, response))
    }
}

/// Another node, or a new key, may succeed.
fn needs_new_connection(error: &EdgeError) -> bool {
    matches!(error, EdgeError::Unavailable(_) | EdgeError::Denied(_))
}
