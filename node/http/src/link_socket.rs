//! Passes the bytes of the WebSocket of another stamp or of an edge to its server.

use std::time::Duration;

use actix_web::{web, HttpRequest, HttpResponse};
use actix_ws::{Message, MessageStream, Session};
use actors::id::{DeviceId, DeviceKey, TenantId};
use bytes::BytesMut;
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
    let (pipe, timing) = match web::Query::<EdgeParams>::from_query(request.query_string()) {
        Err(_) => (
            services.link.accept().ok_or_else(not_ready)?,
            (PING_INTERVAL, SERVER_SILENCE_MAX),
        ),
        Ok(web::Query(EdgeParams { edge, tenant })) => match services
            .edges
            .server
            .accept(DeviceKey::new(TenantId(tenant), edge))
            .await
        {
            // Unlike 404, this cannot come from a wrong URL.
            Err(EdgeError::NotFound(detail)) => return Err(HttpProblem::new(ProblemKind::EdgeGone, detail)),
            accepted => (
                accepted.map_err(|_| not_ready())?,
                (node_link::edge::PING_INTERVAL, node_link::edge::SILENCE_MAX),
            ),
        },
    };
    actix_web::rt::spawn(pump(session, incoming.max_frame_size(CHUNK_BYTES), pipe, timing));
    Ok(response)
}

async fn pump(
    mut session: Session,
    mut incoming: MessageStream,
    pipe: DuplexStream,
    (ping_interval, silence_max): (Duration, Duration),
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
            buffer.reserve(CHUNK_BYTES);
            let sent = match timeout(
                ping_interval,
                (&mut reader).take(CHUNK_BYTES as u64).read_buf(&mut buffer),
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
