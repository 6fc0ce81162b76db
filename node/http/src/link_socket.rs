//! Passes the bytes of the WebSocket of another stamp or of an edge to its server.

use std::time::Duration;

use actix_web::{web, HttpRequest, HttpResponse};
use actix_ws::{Message, MessageStream, Session};
use actors::id::{DeviceId, DeviceKey, TenantId};
use bytes::BytesMut;
use cluster::catalog::DefinitionKind;
use node_edge::protocol::EdgeError;
use node_link::{CHUNK_BYTES, PING_INTERVAL, SERVER_SILENCE_MAX};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::timeout;

use crate::context::HttpAppState;
use crate::problem::{HttpProblem, ProblemKind};

/// The identity that an edge is going to prove.
#[derive(serde::Deserialize)]
struct EdgeParams {
    edge: DeviceId,
    tenant: u32,
    expects: Option<String>,
    /// Whether the edge expects only rare pings.
    #[serde(default)]
    quiet: bool,
}

pub async fn upgrade(
    request: HttpRequest,
    payload: web::Payload,
    app: web::Data<HttpAppState>,
) -> Result<HttpResponse, HttpProblem> {
    let (response, session, incoming) = actix_ws::handle(&request, payload)
        .map_err(|error| HttpProblem::new(ProblemKind::BadRequest, format!("WebSocket upgrade failed: {error}")))?;
    let not_ready = || HttpProblem::new(ProblemKind::NotReady, "this node accepts no link connection now");
    let services = app.config.data_services.as_ref().ok_or_else(not_ready)?;
    let (pipe, timing, chunk_bytes) = match web::Query::<EdgeParams>::from_query(request.query_string()) {
        Err(_) => (
            services.link.accept().ok_or_else(not_ready)?,
            (PING_INTERVAL, SERVER_SILENCE_MAX),
            CHUNK_BYTES,
        ),
        Ok(web::Query(EdgeParams {
            edge,
            tenant,
            expects,
            quiet,
        })) => {
            let ping_interval = if quiet {
                node_link::edge::PING_INTERVAL
            } else {
                node_link::edge::FREQUENT_PING_INTERVAL
            };
            let (edge, namesakes) = resolve_edge(&app, &request, DeviceKey::new(TenantId(tenant), edge));
            match services.edges.server.accept(edge, namesakes, expects.as_deref()).await {
                // Unlike 404, this cannot come from a wrong URL.
                Err(EdgeError::NotFound(detail)) => return Err(HttpProblem::new(ProblemKind::EdgeGone, detail)),
                accepted => (
                    accepted.map_err(|_| not_ready())?,
                    (ping_interval, node_link::edge::SILENCE_MAX),
                    node_link::edge::SEND_CHUNK_BYTES,
                ),
            }
        }
    };
    let incoming = incoming.max_frame_size(CHUNK_BYTES);
    actix_web::rt::spawn(pump(session, incoming, pipe, timing, chunk_bytes));
    Ok(response)
}

/// An edge that enrolled before its tenant was renamed has the id of `default`. It belongs to the tenant with that
/// original id that has an edge of its name. Among several, that of the host name or else the implicit one is
/// preferred, and the others are returned too.
fn resolve_edge(app: &HttpAppState, request: &HttpRequest, claimed: DeviceKey) -> (DeviceKey, Vec<DeviceKey>) {
    let (tenants, definitions) = (app.backend.tenants().borrow().clone(), app.backend.definitions());
    let hub = &app.config.hub;
    let by_host = hub.tenant_for_configured_host(request.connection_info().host(), &tenants);
    let preferred = by_host.into_iter().chain([tenants.implicit()]);
    let has_edge = |id: &TenantId| {
        let key = || (*id, DefinitionKind::Edge, claimed.device.to_string());
        id.original() == claimed.tenant && definitions.get(&key()).is_some()
    };
    let tenant = preferred.chain(tenants.all().map(|it| it.id)).find(has_edge);
    let others = tenants
        .all()
        .map(|it| it.id)
        .filter(|id| Some(*id) != tenant && has_edge(id));
    let key = |id| DeviceKey::new(id, claimed.device.clone());
    (key(tenant.unwrap_or(claimed.tenant)), others.map(key).collect())
}

async fn pump(
    mut session: Session,
    mut incoming: MessageStream,
    pipe: DuplexStream,
    (ping_interval, silence_max): (Duration, Duration),
    chunk_bytes: usize,
) {
    let (mut reader, mut writer) = tokio::io::split(pipe);
    let receive = async {
        loop {
            match timeout(silence_max, incoming.recv()).await {
                // If this fails, the other direction sends the last bytes and ends.
                Ok(Some(Ok(Message::Binary(bytes)))) => drop(writer.write_all(&bytes).await),
                Ok(Some(Ok(Message::Ping(_) | Message::Pong(_)))) => {}
                _ => return,
            }
        }
    };
    let send = async {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(chunk_bytes);
            let sent = match timeout(
                ping_interval,
                (&mut reader).take(chunk_bytes as u64).read_buf(&mut buffer),
            )
            .await
            {
                Err(_) => session.ping(b"").await,
                Ok(Ok(1..)) => session.binary(buffer.split().freeze()).await,
                Ok(_) => return,
            };
            if sent.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = receive => {}
        () = send => {}
    }
    // The client may be gone.
    let _ = timeout(PING_INTERVAL, session.close(None)).await;
}
