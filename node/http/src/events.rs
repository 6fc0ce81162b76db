//! Live events over SSE, and over WebSocket on upgrade.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use std::time::{Duration, Instant};

use actix::{Actor as _, Addr};
use actix_rt::Arbiter;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::header::{HeaderName, CACHE_CONTROL, CONTENT_TYPE, UPGRADE};
use actix_web::web::Bytes;
use actix_web::{web, HttpRequest, HttpResponse};
use actix_ws::{CloseCode, CloseReason, Message, Session};
use futures::StreamExt as _;
use node_api::events::EventParams;
use node_live::hub::{HubLimits, LiveHub, StopLiveHub};
use node_live::session::{LiveOutput, LiveSession, LiveSubscribeError, KEEP_ALIVE};
use node_live::source::LiveSource;
use node_live::{InvalidLiveFilter, LiveCursor, LiveFilter};
use tokio::sync::Notify;

use super::auth;
use super::context::HttpRequestContext;
use super::problem::{HttpProblem, ProblemKind};
use super::respond::bad_param;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Reconnect delay for browsers, in milliseconds.
const RECONNECT_MS: u32 = 1_000;
/// A WebSocket subscriber that sends nothing for this long, not even a pong, is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a message from a WebSocket subscriber. Such messages are ignored.
const INCOMING_BYTES_MAX: usize = 4 * 1024;

/// Maximum bytes queued for a WebSocket subscriber, plus one message.
const BACKLOG_BYTES_MAX: usize = 64 * 1024;

/// Runs the live event hub on its own thread.
pub struct LiveEdge {
    hub: Addr<LiveHub>,
    source: Arc<dyn LiveSource>,
    arbiter: Arbiter,
}

impl LiveEdge {
    pub fn start(source: Arc<dyn LiveSource>, subscribers_max: usize) -> Self {
        let arbiter = Arbiter::new();
        let limits = HubLimits {
            subscribers_max,
            ..HubLimits::default()
        };
        let reads = source.clone();
        let hub = LiveHub::start_in_arbiter(&arbiter.handle(), move |_| LiveHub::new(reads, limits));
        Self { hub, source, arbiter }
    }

    /// Ends all subscriptions and rejects new ones.
    pub async fn end_watches(&self, deadline: Duration) {
        // A hub that does not respond in time stops with its thread.
        let _ = tokio::time::timeout(deadline, self.hub.send(StopLiveHub)).await;
    }

    pub fn stop(&self) {
        self.arbiter.stop();
    }
}

#[utoipa::path(get, path = "/api/v1/events", tag = "events", operation_id = "watchEvents",
    params(EventParams, ("Last-Event-ID" = Option<String>, Header, description = "Resume after the event with this id")),
    responses((status = 200, description = "Server-sent events, one JSON object each", content_type = "text/event-stream", body = String),
        (status = 101, description = "On upgrade: a WebSocket, one JSON object in each text message")))]
pub async fn get(context: HttpRequestContext, payload: web::Payload) -> Result<HttpResponse, HttpProblem> {
    let request = context.request.clone();
    let watch_request = parse_watch_request(&context)?;
    let live = &context.app.events;
    let watch = LiveSession::start(
        &live.hub,
        live.source.clone(),
        watch_request.filter,
        watch_request.cursor,
    )
    .await;
    let watch = watch.map_err(|error| match error {
        LiveSubscribeError::Full(full) => HttpProblem::new(
            ProblemKind::Overloaded,
            format!("{full}; use another node or retry later"),
        ),
        LiveSubscribeError::Stopping => {
            HttpProblem::new(ProblemKind::NotReady, "the node is stopping; use another node")
        }
    })?;
    let backend = &context.app.backend;
    let (caller, backend) = (context.principal.caller.clone(), backend.clone());
    let ended = async move {
        tokio::select! {
            () = auth::wait_until_invalid(caller.clone(), backend.access(), backend.tenants()) => {}
            () = super::stale_catalog::lease_expired(&caller, backend.clone()) => {}
        }
    };
    if is_websocket(&request) {
        return websocket(&request, payload, watch, ended);
    }
    Ok(HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, "text/event-stream"))
        .insert_header((CACHE_CONTROL, "no-store"))
        .insert_header(("X-Accel-Buffering", "no"))
        .streaming(server_sent(watch).take_until(Box::pin(ended))))
}

struct WatchRequest {
    filter: LiveFilter,
    cursor: Option<LiveCursor>,
}

fn parse_watch_request(context: &HttpRequestContext) -> Result<WatchRequest, HttpProblem> {
    let request = &context.request;
    let pairs = web::Query::<Vec<(String, String)>>::from_query(request.query_string());
    let pairs = pairs.map_err(|error| HttpProblem::new(ProblemKind::BadParameter, error.to_string()))?;
    let mut filter = LiveFilter::all(context.tenant);
    let mut after = None;
    for (name, value) in pairs.into_inner() {
        match name.as_str() {
            "devices" => filter.add_devices(&value),
            "streams" => filter.add_streams(&value),
            "kinds" => filter.add_kinds(&value),
            "where" => filter.add_condition(&value),
            "after" => {
                after = Some(value);
                Ok(())
            }
            "timeout_ms" => Ok(()),
            other => {
                let detail = format!("unknown parameter {other:?}; expected devices, streams, kinds, where or after");
                return Err(HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", other));
            }
        }
        .map_err(bad_filter)?;
    }
    let header = request.headers().get(LAST_EVENT_ID);
    let header = header.map(|value| value.to_str().unwrap_or("?").to_owned());
    // The header wins, because a client that reconnects automatically sends it along with its original URL.
    let given = header.or(after).filter(|text| !text.is_empty());
    let cursor = given.map(|text| {
        text.parse()
            .map_err(|_| bad_param("after", &text, "an unmodified event id or cursor"))
    });
    Ok(WatchRequest {
        filter,
        cursor: cursor.transpose()?,
    })
}

fn bad_filter(error: InvalidLiveFilter) -> HttpProblem {
    let text = error.to_string();
    match error {
        InvalidLiveFilter::Condition(error) => {
            HttpProblem::new(ProblemKind::BadFilter, text).with("position", error.position as u64)
        }
        _ => HttpProblem::new(ProblemKind::BadParameter, text),
    }
}

fn is_websocket(request: &HttpRequest) -> bool {
    let upgrade = request.headers().get(UPGRADE).and_then(|value| value.to_str().ok());
    upgrade.is_some_and(|text| {
        text.split(',')
            .any(|part| part.trim().eq_ignore_ascii_case("websocket"))
    })
}

/// Converts a watch to a stream of server-sent events, starting with its initial cursor.
fn server_sent(watch: LiveSession) -> impl futures::Stream<Item = Result<Bytes, actix_web::Error>> {
    let preamble = format!("retry: {RECONNECT_MS}\nid: {}\n\n", watch.cursor());
    let rest = futures::stream::unfold(watch, |mut watch| async move {
        let next = watch.next().await?;
        Some((Ok(Bytes::from(sse_text(next))), watch))
    });
    futures::stream::once(async move { Ok(Bytes::from(preamble)) }).chain(rest)
}

fn sse_text(next: LiveOutput) -> String {
    match next {
        // The JSON contains no line breaks.
        LiveOutput::Object {
            text,
            cursor: Some(cursor),
        } => format!("id: {cursor}\ndata: {text}\n\n"),
        LiveOutput::Object { text, cursor: None } => format!("data: {text}\n\n"),
        LiveOutput::KeepAlive { cursor } => format!(": still here\nid: {cursor}\n\n"),
    }
}

fn websocket(
    request: &HttpRequest,
    payload: web::Payload,
    watch: LiveSession,
    ended: impl Future<Output = ()> + 'static,
) -> Result<HttpResponse, HttpProblem> {
    let (response, session, incoming) = actix_ws::handle(request, payload)
        .map_err(|error| HttpProblem::new(ProblemKind::BadRequest, format!("WebSocket upgrade failed: {error}")))?;
    let incoming = incoming.max_frame_size(INCOMING_BYTES_MAX);
    let backlog = Rc::new(WebSocketBacklog::default());
    let serving = serve(session.clone(), incoming, watch, backlog.clone());
    actix_web::rt::spawn(async move {
        tokio::select! {
            () = serving => {}
            () = ended => {
                let description = Some("the token is no longer valid".to_owned());
                // The peer may have disconnected already.
                let _ = session.close(Some(CloseReason { code: CloseCode::Policy, description })).await;
            }
        }
    });
    Ok(response.map_body(|_, body| BoxBody::new(BacklogTrackingBody { body, backlog })))
}

/// Tracks bytes passed to the library but not yet to the socket. The library limits only the number of messages, and 32
/// messages can be megabytes.
#[derive(Default)]
struct WebSocketBacklog {
    bytes: Cell<usize>,
    drained: Notify,
}

impl WebSocketBacklog {
    /// Waits until the next message may be queued.
    async fn wait_for_capacity(&self) {
        while self.bytes.get() > BACKLOG_BYTES_MAX {
            self.drained.notified().await;
        }
    }

    /// Resets the count after the queued data was passed to the socket or discarded.
    fn clear(&self) {
        self.bytes.set(0);
        self.drained.notify_one();
    }
}

/// The body of the upgraded response. Each poll takes all queued data and resets the backlog.
struct BacklogTrackingBody {
    body: BoxBody,
    backlog: Rc<WebSocketBacklog>,
}

impl MessageBody for BacklogTrackingBody {
    type Error = Box<dyn std::error::Error>;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Task<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let polled = Pin::new(&mut self.body).poll_next(cx);
        if polled.is_ready() {
            self.backlog.clear();
        }
        polled
    }
}

impl Drop for BacklogTrackingBody {
    fn drop(&mut self) {
        self.backlog.clear();
    }
}

/// Sends events until either side closes the connection.
async fn serve(
    mut session: Session,
    mut incoming: actix_ws::MessageStream,
    mut watch: LiveSession,
    backlog: Rc<WebSocketBacklog>,
) {
    let mut last_received = Instant::now();
    let reason = loop {
        tokio::select! {
            next = watch.next() => {
                let sent = match next {
                    None => break Some(CloseCode::Away),
                    Some(LiveOutput::KeepAlive { .. }) if last_received.elapsed() > IDLE_TIMEOUT => break None,
                    Some(LiveOutput::KeepAlive { .. }) => session.ping(b"").await,
                    Some(LiveOutput::Object { text, cursor }) => {
                        let text = with_cursor(&text, cursor);
                        backlog.wait_for_capacity().await;
                        backlog.bytes.set(backlog.bytes.get() + text.len());
                        session.text(text).await
                    }
                };
                if sent.is_err() {
                    return;
                }
            }
            message = incoming.next() => {
                last_received = Instant::now();
                match message {
                    Some(Ok(Message::Ping(bytes))) => if session.pong(&bytes).await.is_err() {
                        return;
                    },
                    Some(Ok(Message::Close(_))) | None => break Some(CloseCode::Normal),
                    Some(Ok(_)) => {}
                    Some(Err(_)) => break Some(CloseCode::Protocol),
                }
            }
        }
    };
    let reason = reason.map(|code| CloseReason {
        code,
        description: None,
    });
    // The peer may have disconnected already.
    let _ = session.close(reason).await;
}

/// Adds the cursor to the JSON object for WebSocket messages. Server-sent events carry it in `id` instead.
fn with_cursor(text: &str, cursor: Option<String>) -> String {
    match (text.strip_suffix('}'), cursor) {
        (Some(open), Some(cursor)) => format!(r#"{open},"cursor":"{cursor}"}}"#),
        _ => text.to_owned(),
    }
}

const _: () = assert!(KEEP_ALIVE.as_secs() * 2 < IDLE_TIMEOUT.as_secs());

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_framed_per_protocol() {
        let object = |cursor: Option<&str>| LiveOutput::Object {
            text: r#"{"kind":"twin"}"#.into(),
            cursor: cursor.map(str::to_owned),
        };
        assert_eq!(
            sse_text(object(Some("1-2-3"))),
            "id: 1-2-3\ndata: {\"kind\":\"twin\"}\n\n"
        );
        assert_eq!(sse_text(object(None)), "data: {\"kind\":\"twin\"}\n\n");
        let alive = LiveOutput::KeepAlive { cursor: "1-2".into() };
        assert_eq!(sse_text(alive), ": still here\nid: 1-2\n\n");
        let text = with_cursor(r#"{"a":1}"#, Some("1-2".into()));
        assert_eq!(text, r#"{"a":1,"cursor":"1-2"}"#);
    }
}
