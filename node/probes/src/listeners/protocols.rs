//! The probe's clients for MQTT 5, MQTT over WebSocket and HTTP.

use std::io;

use cluster::slo::PROBE_DEVICE;
use futures::future::LocalBoxFuture;
use futures::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::tungstenite::Message;

use super::ProbeStream;

const CONNACK: u8 = 0x20;
const PUBACK: u8 = 0x40;
const DISCONNECT: [u8; 2] = [0xe0, 0];
const RESPONSE_BYTES_MAX: u64 = 4_096;

pub fn mqtt(mut stream: Box<dyn ProbeStream>) -> LocalBoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        for (request, expected) in requests() {
            stream.write_all(&request).await?;
            stream.flush().await?;
            // Both responses are shorter than 128 bytes, so their length has one byte.
            let mut response = vec![0; 2];
            let read = stream.read_exact(&mut response).await;
            read.map_err(|error| unanswered(expected, error))?;
            response.resize(2 + usize::from(response[1]), 0);
            stream.read_exact(&mut response[2..]).await?;
            check(&response, expected)?;
        }
        stream.write_all(&DISCONNECT).await?;
        stream.shutdown().await
    })
}

pub fn websocket(stream: Box<dyn ProbeStream>) -> LocalBoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let mut upgrade = "ws://localhost/mqtt".into_client_request().map_err(io::Error::other)?;
        let headers = upgrade.headers_mut();
        headers.insert("Sec-WebSocket-Protocol", HeaderValue::from_static("mqtt"));
        let upgraded = tokio_tungstenite::client_async(upgrade, stream).await;
        let (mut socket, _) = upgraded.map_err(io::Error::other)?;
        for (request, expected) in requests() {
            socket.send(Message::binary(request)).await.map_err(io::Error::other)?;
            match socket.next().await {
                Some(Ok(Message::Binary(response))) => check(&response, expected)?,
                _ => return Err(unanswered(expected, io::ErrorKind::UnexpectedEof.into())),
            }
        }
        let disconnect = Message::binary(DISCONNECT.to_vec());
        socket.send(disconnect).await.map_err(io::Error::other)
    })
}

pub fn http(mut stream: Box<dyn ProbeStream>) -> LocalBoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let request = format!(
            "POST /api/v1/devices/{PROBE_DEVICE}/telemetry HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\
             Connection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let mut response = Vec::new();
        let read = stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await;
        match String::from_utf8_lossy(&response).split(' ').nth(1) {
            Some("201") => Ok(()),
            Some(status) => Err(io::Error::other(format!(
                "the message was rejected with status {status}"
            ))),
            None => read.and(Err(io::ErrorKind::UnexpectedEof.into())),
        }
    })
}

/// CONNECT with a clean start, and PUBLISH with QoS 1, each with the type of its response.
fn requests() -> [(Vec<u8>, u8); 2] {
    let text = |text: &str| [&[0, text.len() as u8][..], text.as_bytes()].concat();
    let packet = |kind: u8, body: Vec<u8>| [vec![kind, body.len() as u8], body].concat();
    let connect = [text("MQTT"), vec![5, 0x02, 0, 0, 0], text(PROBE_DEVICE)];
    let publish = [text(&format!("devices/{PROBE_DEVICE}/telemetry")), vec![0, 1, 0]];
    [
        (packet(0x10, connect.concat()), CONNACK),
        (packet(0x32, publish.concat()), PUBACK),
    ]
}

fn check(response: &[u8], expected: u8) -> io::Result<()> {
    let reason = match (expected, response) {
        (CONNACK, [CONNACK, _, _, 0, ..]) | (PUBACK, [PUBACK, _, 0, 1] | [PUBACK, _, 0, 1, 0, ..]) => return Ok(()),
        (_, [CONNACK, _, _, 0x97, ..]) => "the connection was refused: the node is at its limit".to_owned(),
        (_, [CONNACK, _, _, code, ..]) => format!("the connection was refused with reason code {code:#04x}"),
        _ => "the response is not a valid acknowledgement".to_owned(),
    };
    Err(io::Error::other(reason))
}

fn unanswered(expected: u8, error: io::Error) -> io::Error {
    match expected {
        PUBACK => io::Error::other("the message was not acknowledged"),
        _ => error,
    }
}
