//! Passes the bytes of another stamp's WebSocket to the link server.

use actix_web::{web, HttpRequest, HttpResponse};
use actix_ws::{Message, MessageStream, Session};
use bytes::BytesMut;
use node_link::{CHUNK_BYTES, PING_INTERVAL, SERVER_SILENCE_MAX};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::timeout;

use crate::context::HttpAppState;
use crate::problem::{HttpProblem, ProblemKind};

pub async fn upgrade(
    request: HttpRequest,
    payload: web::Payload,
    app: web::Data<HttpAppState>,
) -> Result<HttpResponse, HttpProblem> {
    let (response, session, incoming) = actix_ws::handle(&request, payload)
        .map_err(|error| HttpProblem::new(ProblemKind::BadRequest, format!("WebSocket upgrade failed: {error}")))?;
    let pipe = app
        .config
        .data_services
        .as_ref()
        .and_then(|services| services.link.accept());
    let pipe =
        pipe.ok_or_else(|| HttpProblem::new(ProblemKind::NotReady, "this node accepts no link connection now"))?;
    actix_web::rt::spawn(pump(session, incoming.max_frame_size(CHUNK_BYTES), pipe));
    Ok(response)
}

async fn pump(mut session: Session, mut incoming: MessageStream, pipe: DuplexStream) {
    let (mut reader, mut writer) = tokio::io::split(pipe);
    let receive = async {
        loop {
            match timeout(SERVER_SILENCE_MAX, incoming.recv()).await {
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
                PING_INTERVAL,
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
