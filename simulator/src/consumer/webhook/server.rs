//! The HTTP/1.1 server that receives the batches of a webhook consumer's routes.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio_rustls::TlsAcceptor;

use crate::consumer::context::{with_timeout, ConsumerContext, ConsumerStream, RETRY_PAUSE};

const CONNECTIONS_MAX: usize = 512;
const HEAD_BYTES_MAX: usize = 128 << 10;
const BODY_BYTES_MAX: usize = 16 << 20;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Deserialize)]
struct RoutedRecord<'a> {
    #[serde(borrow)]
    event: RoutedTelemetry<'a>,
}

#[derive(Deserialize)]
struct RoutedTelemetry<'a> {
    device: String,
    message_id: Option<String>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
    body_base64: Option<String>,
}

/// Spawns the server. Returns its address, and a flag that the first request sets.
pub async fn start(context: &Arc<ConsumerContext>) -> io::Result<(SocketAddr, Rc<Cell<bool>>)> {
    let (tls, listen) = (
        acceptor(context)?,
        context.spec.listen.as_deref().unwrap_or("127.0.0.1:0"),
    );
    let listener = TcpListener::bind(listen).await;
    let listener = listener.map_err(|error| io::Error::other(format!("failed to listen on {listen}: {error}")))?;
    let (address, was_reached) = (listener.local_addr()?, Rc::new(Cell::new(false)));
    let (shared, slots) = (
        (context.clone(), tls, was_reached.clone()),
        Arc::new(Semaphore::new(CONNECTIONS_MAX)),
    );
    spawn_local(async move {
        while let Ok(slot) = slots.clone().acquire_owned().await {
            let (context, tls, was_reached) = shared.clone();
            let socket = match listener.accept().await {
                Ok((socket, _)) => socket,
                Err(error) => {
                    context.record_error(&error);
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            spawn_local(async move {
                if let Err(error) = serve(&context, socket, tls, &was_reached).await {
                    context.record_error(&error);
                }
                drop(slot);
            });
        }
    });
    Ok((address, was_reached))
}

fn acceptor(context: &ConsumerContext) -> io::Result<Option<TlsAcceptor>> {
    let Some(identity) = context.identity()? else {
        return Ok(None);
    };
    let config = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .and_then(|builder| {
            builder
                .with_no_client_auth()
                .with_single_cert(identity.chain, identity.key)
        })
        .map_err(|error| io::Error::other(format!("failed to use cert_file and key_file: {error}")))?;
    Ok(Some(Arc::new(config).into()))
}

async fn serve(
    context: &ConsumerContext,
    socket: TcpStream,
    tls: Option<TlsAcceptor>,
    was_reached: &Cell<bool>,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let mut stream: Box<dyn ConsumerStream> = match tls {
        Some(tls) => Box::new(with_timeout(tls.accept(socket)).await?),
        None => Box::new(socket),
    };
    let mut input = Vec::with_capacity(16 << 10);
    loop {
        let Some(body) = body_range(&input)? else {
            match tokio::time::timeout(IDLE_TIMEOUT, stream.read_buf(&mut input)).await {
                Ok(Ok(1..)) => continue,
                _ => return Ok(()),
            }
        };
        was_reached.set(true);
        // The test request is not a batch.
        if input[body.clone()].starts_with(b"[") {
            record_batch(context, &input[body.clone()])?;
        }
        input.drain(..body.end);
        with_timeout(stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")).await?;
        with_timeout(stream.flush()).await?;
    }
}

fn record_batch(context: &ConsumerContext, body: &[u8]) -> io::Result<()> {
    for RoutedRecord { event } in serde_json::from_slice::<Vec<RoutedRecord<'_>>>(body)? {
        let binary = event
            .body_base64
            .map(|text| STANDARD.decode(text))
            .transpose()
            .map_err(io::Error::other)?;
        let payload = binary
            .as_deref()
            .unwrap_or(event.body.map_or("null", RawValue::get).as_bytes());
        context.receive(event.device.as_bytes(), event.message_id.as_deref(), payload, None);
    }
    Ok(())
}

/// The position of the first request's body; `None` if the request is incomplete.
fn body_range(input: &[u8]) -> io::Result<Option<std::ops::Range<usize>>> {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut request = httparse::Request::new(&mut headers);
    let start = match request.parse(input).map_err(io::Error::other)? {
        httparse::Status::Complete(start) => start,
        httparse::Status::Partial if input.len() <= HEAD_BYTES_MAX => return Ok(None),
        httparse::Status::Partial => return Err(io::Error::other("the headers of a request are too large")),
    };
    let length = request
        .headers
        .iter()
        .find(|header| header.name.eq_ignore_ascii_case("content-length"));
    match length.and_then(|header| std::str::from_utf8(header.value).ok()?.parse::<usize>().ok()) {
        Some(length @ ..=BODY_BYTES_MAX) => Ok((input.len() >= start + length).then_some(start..start + length)),
        _ => Err(io::Error::other(
            "the Content-Length of a request is missing or too large",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::SeededRng;

    #[test]
    fn body_is_returned_only_when_it_is_complete() {
        let request = b"POST / HTTP/1.1\r\nContent-Length: 2\r\n\r\n[]";
        assert_eq!(&request[body_range(request).unwrap().unwrap()], b"[]");
        assert!((0..request.len()).all(|end| body_range(&request[..end]).unwrap().is_none()));
        assert!(body_range(b"POST / HTTP/1.1\r\nContent-Length: 18446744073709551615\r\n\r\n").is_err());
        for seed in 0..20_000 {
            let (mut rng, mut bytes) = (SeededRng::new(seed), *request);
            bytes[rng.below(request.len() as u64) as usize] = rng.below(256) as u8;
            assert!(
                body_range(&bytes)
                    .ok()
                    .flatten()
                    .is_none_or(|body| body.end <= bytes.len()),
                "seed {seed}"
            );
        }
    }
}
