//! Tests the link over loopback sockets, with a server that echoes requests.

use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use cluster::config::ClusterSecret;
use futures::future::BoxFuture;
use futures::{SinkExt as _, StreamExt as _};
use node_regions::{LinkCall, LinkTransport as _};
use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_tungstenite::tungstenite::Message;
use tokio_util::codec::Decoder as _;

use crate::frame::FrameCodec;
use crate::server::UNLINKED_CONNECTIONS_MAX;
use crate::{invitation, LinkClient, LinkEndpoint, LinkServer, CHUNK_BYTES};

const SALT: [u8; 32] = [7; 32];

/// Echoes requests, and records them.
#[derive(Default)]
struct Echo {
    linked: Vec<u8>,
    served: Mutex<Vec<usize>>,
}

impl LinkEndpoint for Echo {
    fn salt(&self) -> Option<[u8; 32]> {
        Some(SALT)
    }

    fn is_linked(&self, public_key: &[u8]) -> bool {
        self.linked == public_key
    }

    fn serve<'a>(&'a self, _: &'a [u8], request: &'a [u8]) -> BoxFuture<'a, Bytes> {
        self.served.lock().unwrap().push(request.len());
        Box::pin(async move { Bytes::copy_from_slice(request) })
    }
}

fn client(secret: &str) -> LinkClient {
    LinkClient::new(ClusterSecret(secret.into()), Handle::current())
}

/// A stamp with the secret `server` that is linked to the one with the secret `client`.
async fn listen() -> (String, Arc<Echo>) {
    let echo = Arc::new(Echo {
        linked: client("client").public_key(&SALT),
        ..Echo::default()
    });
    let server = LinkServer::new(ClusterSecret("server".into()), echo.clone(), Handle::current());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (mut sink, mut messages) = tokio_tungstenite::accept_async(socket).await.unwrap().split();
            let (mut reader, mut writer) = tokio::io::split(server.accept().unwrap());
            tokio::spawn(async move {
                while let Some(Ok(message)) = messages.next().await {
                    let _ = writer.write_all(&message.into_data()).await;
                }
            });
            tokio::spawn(async move {
                let mut chunk = vec![0; CHUNK_BYTES];
                while let Ok(length @ 1..) = reader.read(&mut chunk).await {
                    let _ = sink.send(Message::binary(chunk[..length].to_vec())).await;
                }
                let _ = sink.close().await;
            });
        }
    });
    (url, echo)
}

fn call(urls: &[&str], server: &str, request: Vec<u8>) -> LinkCall {
    let urls = urls.iter().map(|url| (*url).to_owned()).collect();
    LinkCall {
        caller: "test".to_owned(),
        salt: SALT,
        urls,
        public_key: client(server).public_key(&SALT),
        is_bulk: true,
        request: request.into(),
    }
}

#[tokio::test]
async fn concurrent_calls_get_their_own_responses_past_a_dead_url() {
    let ((url, _), client) = (listen().await, client("client"));
    let dead = format!(
        "http://{}",
        TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap()
    );
    let request = |number: u8| vec![number; usize::from(number) * 20_000];
    let calls = (0..40).map(|number| client.call(call(&[&dead, &url], "server", request(number))));
    for (number, response) in (0..).zip(futures::future::join_all(calls).await) {
        assert!(response.unwrap() == request(number));
    }
}

#[tokio::test]
async fn a_server_with_another_key_gets_no_request() {
    let (url, echo) = listen().await;
    let error = client("client")
        .call(call(&[&url], "expected", vec![1]))
        .await
        .unwrap_err();
    assert!(error.contains("it has another key"), "{error}");
    assert!(echo.served.lock().unwrap().is_empty());
}

#[tokio::test]
async fn an_unlinked_client_can_send_only_a_small_request() {
    let (url, echo) = listen().await;
    assert!(client("other")
        .call(call(&[&url], "server", vec![1; 20_000]))
        .await
        .is_err());
    assert!(client("other")
        .call(call(&[&url], "server", vec![1; 100]))
        .await
        .is_ok());
    assert_eq!(*echo.served.lock().unwrap(), [100]);
}

#[tokio::test]
async fn unauthenticated_connections_are_limited() {
    let server = LinkServer::new(
        ClusterSecret("server".into()),
        Arc::new(Echo::default()),
        Handle::current(),
    );
    let open: Vec<_> = std::iter::from_fn(|| server.accept()).take(1_000).collect();
    assert_eq!(open.len(), UNLINKED_CONNECTIONS_MAX);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_stay_within_the_frame_limit(bytes in prop::collection::vec(prop_oneof![Just(0), any::<u8>()], 0..64)) {
        let (mut codec, mut input) = (FrameCodec { bytes_max: 16 }, BytesMut::from(&bytes[..]));
        while let Ok(Some((_, payload))) = codec.decode(&mut input) {
            prop_assert!(payload.len() <= 16);
        }
        prop_assert!(input.capacity() < 1024);
    }

    #[test]
    fn arbitrary_text_is_no_invitation(text in "(hfs1-)?[A-Za-z0-9_ \"é-]{0,60}") {
        prop_assert!(invitation::parse(&text).is_err());
    }
}
