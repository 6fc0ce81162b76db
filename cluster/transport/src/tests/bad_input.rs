//! Tests that corrupt, foreign, hostile or replayed input is rejected and counted without affecting healthy peers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::proxy::{recorded, send_raw, RecordingProxy};
use crate::frame::{FrameChecker, FrameDirection, FrameReader, FRAME_HEADER_LEN};
use crate::hello::{self, HandshakeTag, PROTOCOL_VERSION};
use crate::message::{put, PeerMessageHeader};
use crate::testing::*;
use crate::*;

/// Length of the hello and proof of a node in the cluster `test`.
const HANDSHAKE_LEN: usize = (13 + 67 + 4) + (13 + 32);

/// Nodes 1 and 2, where 1 reaches 2 through a proxy.
async fn pair_through_proxy() -> (TransportTestNode, TransportTestNode, RecordingProxy) {
    let ((one, at_one), (two, at_two)) = (bind_loopback(), bind_loopback());
    let (proxy, at_proxy) = RecordingProxy::start(at_two).await;
    let one = start_on(one, config(1, 11, at_one, &[(2, at_proxy)]));
    let two = start_on(two, config(2, 21, at_two, &[(1, at_one)]));
    one.connected_to(2).await;
    two.connected_to(1).await;
    (one, two, proxy)
}

#[tokio::test]
async fn replayed_connection_is_rejected() {
    let (one, two, proxy) = pair_through_proxy().await;
    assert!(one.echo(2, "once").await.is_ok());
    let recording = recorded(&proxy, TrafficClass::Append, HANDSHAKE_LEN).await;
    send_raw(two.at, &recording.sent()).await;
    assert_eq!(two.transport.counters().refused_for(HandshakeRejection::Secret), 1);
    assert_eq!(two.recorded.requests(), 1, "the request must not be served again");
}

#[tokio::test]
async fn replayed_frame_closes_its_connection() {
    let (one, two, proxy) = pair_through_proxy().await;
    assert!(one.echo(2, "once").await.is_ok());
    let recording = recorded(&proxy, TrafficClass::Append, HANDSHAKE_LEN).await;
    let frames = recording.sent()[HANDSHAKE_LEN..].to_vec();
    recording.inject(frames);
    eventually("the replay is detected", || {
        two.transport.counters().frames_bad_checksum == 1
    })
    .await;
    assert_eq!(two.recorded.requests(), 1, "the request must not be served again");
    // The peer connects again and is served.
    eventually("a new connection", || proxy.recordings(TrafficClass::Append).len() == 2).await;
    one.connected_to(2).await;
    assert!(one.echo(2, "and on").await.is_ok());
}

#[tokio::test]
async fn frame_from_earlier_connection_is_rejected() {
    let (one, two, proxy) = pair_through_proxy().await;
    let earlier = recorded(&proxy, TrafficClass::Append, HANDSHAKE_LEN).await;
    let first_frames = earlier.sent()[HANDSHAKE_LEN..].to_vec();
    // Close that connection. The next one also starts with frame 0.
    earlier.inject(vec![0xff; 64]);
    eventually("a new connection", || proxy.recordings(TrafficClass::Append).len() == 2).await;
    let later = recorded(&proxy, TrafficClass::Append, HANDSHAKE_LEN - 1).await;
    let before = two.transport.counters();
    later.inject(first_frames);
    eventually("the replay is detected", || {
        two.transport.counters().frames_bad_checksum == before.frames_bad_checksum + 1
    })
    .await;
    // The dialer may not have noticed yet that the second connection is closed.
    eventually("a new connection", || proxy.recordings(TrafficClass::Append).len() >= 3).await;
    one.connected_to(2).await;
    assert!(one.echo(2, "and on").await.is_ok());
}

#[tokio::test]
async fn unresponsive_peer_is_lost_and_reconnects() {
    let (one, _two, proxy) = pair_through_proxy().await;
    let up = PeerEvent::Connected { boot: 21 };
    proxy.freeze(true);
    eventually("the timeout is detected", || {
        one.recorded.events_of(2) == [up, PeerEvent::Lost]
    })
    .await;
    assert_eq!(one.transport.boot_of(2), None);
    assert_eq!(one.transport.counters().silences, 1);
    proxy.freeze(false);
    eventually("the peer is back", || {
        one.recorded.events_of(2) == [up, PeerEvent::Lost, up]
    })
    .await;
    one.connected_to(2).await;
    assert!(one.echo(2, "found").await.is_ok());
}

/// Authenticates as node 3, sends the bytes that `build` returns, and waits until the connection is closed.
async fn send_as_member(one: &TransportTestNode, build: impl FnOnce(&mut FrameChecker) -> Vec<u8>) {
    let mut stream = TcpStream::connect(one.at).await.unwrap();
    let me = config(3, 31, one.at, &[]);
    let established = handshake::dial(
        &mut stream,
        &me,
        (1, TrafficClass::Device),
        &MemoryPeerLedger::default(),
        (PROTOCOL_VERSION, 0),
    )
    .await
    .unwrap();
    let bytes = build(&mut FrameChecker::new(established.key, FrameDirection::FromDialer));
    let _ = stream.write_all(&bytes).await;
    let _ = stream.shutdown().await;
    let mut back = Vec::new();
    let _ = tokio::time::timeout(LONG, stream.read_to_end(&mut back))
        .await
        .expect("the connection is closed");
}

fn frame(role: MessageRole, body: &[u8]) -> Vec<u8> {
    let mut frame = vec![0; FRAME_HEADER_LEN];
    put(
        &mut frame,
        PeerMessageHeader {
            kind: ECHO,
            role,
            correlation: 1,
        },
        body,
    );
    frame
}

/// A frame as the dialer would send it.
fn sealed(checker: &mut FrameChecker, role: MessageRole) -> Vec<u8> {
    let mut frame = frame(role, b"body");
    checker.seal(&mut frame);
    frame
}

#[tokio::test]
async fn corrupt_frames_are_counted_and_other_peers_unaffected() {
    type Counter = fn(&TransportCounters) -> u64;
    type BuildFrame = fn(&mut FrameChecker) -> Vec<u8>;
    let cases: [(&str, Counter, BuildFrame); 8] = [
        (
            "truncated",
            |c| c.frames_truncated,
            |c| sealed(c, MessageRole::OneWay)[..20].to_vec(),
        ),
        (
            "header cut",
            |c| c.frames_truncated,
            |c| sealed(c, MessageRole::OneWay)[..5].to_vec(),
        ),
        ("oversized", |c| c.frames_oversized, |_| vec![0xff; 100]),
        ("empty", |c| c.frames_malformed, |_| vec![0; 8]),
        (
            "altered",
            |c| c.frames_bad_checksum,
            |c| {
                let mut frame = sealed(c, MessageRole::OneWay);
                *frame.last_mut().unwrap() ^= 1;
                frame
            },
        ),
        (
            "reordered",
            |c| c.frames_bad_checksum,
            |c| {
                let first = sealed(c, MessageRole::OneWay);
                [sealed(c, MessageRole::OneWay), first].concat()
            },
        ),
        (
            "answer to the acceptor",
            |c| c.frames_malformed,
            |c| sealed(c, MessageRole::Response),
        ),
        (
            "body longer than its frame",
            |c| c.frames_malformed,
            |c| {
                let mut frame = frame(MessageRole::OneWay, b"body");
                frame.truncate(frame.len() - 1);
                c.seal(&mut frame);
                frame
            },
        ),
    ];
    let ((one, at_one), (two, at_two)) = (bind_loopback(), bind_loopback());
    let (_unused, at_three) = bind_loopback();
    let one = start_on(one, config(1, 11, at_one, &[(2, at_two), (3, at_three)]));
    let two = start_on(two, config(2, 21, at_two, &[(1, at_one)]));
    two.connected_to(1).await;
    for (name, counter, build) in cases {
        let before = one.transport.counters();
        send_as_member(&one, build).await;
        eventually(name, || counter(&one.transport.counters()) == counter(&before) + 1).await;
        assert!(two.echo(1, "good").await.is_ok(), "after {name}");
    }
    let of_three = one
        .recorded
        .one_way_messages
        .lock()
        .unwrap()
        .iter()
        .filter(|(from, ..)| *from == 3)
        .count();
    assert_eq!(of_three, 0, "no message of a bad frame reaches the handler");
}

#[tokio::test]
async fn foreign_protocols_and_versions_are_rejected_with_reason() {
    let (one, two) = pair().await;
    let mut other_version = Vec::new();
    hello::put(
        &mut other_version,
        PROTOCOL_VERSION + 1,
        HandshakeTag::PeerHello,
        &[0; 60],
    );
    let mut too_long = Vec::new();
    hello::put(&mut too_long, PROTOCOL_VERSION, HandshakeTag::PeerHello, &[0; 1025]);
    let mut no_hello = Vec::new();
    hello::put(&mut no_hello, PROTOCOL_VERSION, HandshakeTag::PeerHello, b"?");
    let cases: [(HandshakeRejection, &[u8]); 6] = [
        (HandshakeRejection::Magic, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"),
        (
            HandshakeRejection::Magic,
            b"\x10\x10\x00\x04MQTT\x04\x02\x00\x3c\x00\x04abcd",
        ),
        (HandshakeRejection::Magic, &[0; 4096]),
        (HandshakeRejection::Version, &other_version),
        (HandshakeRejection::Malformed, &too_long),
        (HandshakeRejection::Malformed, &no_hello),
    ];
    for (reason, bytes) in cases {
        let before = one.transport.counters().refused_for(reason);
        send_raw(one.at, bytes).await;
        eventually(reason.name(), || {
            one.transport.counters().refused_for(reason) == before + 1
        })
        .await;
        assert!(two.echo(1, "good").await.is_ok());
    }
}

#[tokio::test]
async fn slow_handshake_times_out() {
    let (one, two) = pair().await;
    let mut slow = TcpStream::connect(one.at).await.unwrap();
    slow.write_all(b"HFPEER").await.unwrap();
    eventually("the handshake times out", || {
        one.transport.counters().handshakes_timed_out == 1
    })
    .await;
    assert_eq!(slow.read(&mut [0; 8]).await.unwrap(), 0);
    assert!(two.echo(1, "good").await.is_ok());
}

#[tokio::test]
async fn handshake_flood_is_limited_and_members_still_connect() {
    let ((one, at_one), (two, at_two)) = (bind_loopback(), bind_loopback());
    let peers = [(1, at_one), (2, at_two)];
    let one = start_on(one, config(1, 11, at_one, &peers));
    let mut crowd = Vec::new();
    for _ in 0..config::HANDSHAKES_MAX + 20 {
        crowd.push(TcpStream::connect(one.at).await.unwrap());
    }
    eventually("connections beyond the limit are closed", || {
        one.transport.counters().handshakes_crowded_out >= 20
    })
    .await;
    let two = start_on(two, config(2, 21, at_two, &peers));
    two.connected_to(1).await;
    assert!(two.echo(1, "good").await.is_ok());
    drop(crowd);
}

fn run<T>(future: impl std::future::Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
        .block_on(future)
}

/// Uses 128 cases unless `PROPTEST_CASES` is set, as `make fuzz` does.
fn proptest_cases() -> ProptestConfig {
    let is_overridden = std::env::var_os("PROPTEST_CASES").is_some();
    let cases = if is_overridden {
        ProptestConfig::default().cases
    } else {
        128
    };
    ProptestConfig::with_cases(cases)
}

proptest! {
    #![proptest_config(proptest_cases())]

    #[test]
    fn random_bytes_never_authenticate(good_start in 0usize..14, noise in prop::collection::vec(any::<u8>(), 0..400)) {
        let mut hello = Vec::new();
        hello::put(&mut hello, PROTOCOL_VERSION, HandshakeTag::PeerHello, &[0; 60]);
        hello.truncate(good_start);
        hello.extend_from_slice(&noise);
        let outcome = run(async {
            let (mut here, mut there) = tokio::io::duplex(8192);
            there.write_all(&hello).await.unwrap();
            there.shutdown().await.unwrap();
            let me = config(1, 1, "127.0.0.1:1".parse().unwrap(), &[]);
            let ledger = MemoryPeerLedger::default();
            let accepting = handshake::accept(&mut here, &me, |_| true, |_| true, &ledger, 0);
            tokio::time::timeout(Duration::from_secs(5), accepting).await
        });
        prop_assert!(outcome.expect("ends").is_err());
    }

    #[test]
    fn random_bytes_never_parse_as_frame(noise in prop::collection::vec(any::<u8>(), 1..400), len in prop::option::of(0u32..400)) {
        let mut bytes = noise.clone();
        if let (Some(len), true) = (len, bytes.len() >= 4) {
            bytes[..4].copy_from_slice(&len.to_le_bytes());
        }
        let mut reader = FrameReader::new(&bytes[..], FrameChecker::new([7; 16], FrameDirection::FromDialer), 1 << 20);
        prop_assert!(run(reader.next()).is_err());
    }
}

/// The same code runs on streams that are not sockets.
#[tokio::test]
async fn nodes_connect_over_pipes() {
    let net = Arc::new(pipes::PipeNetwork::default());
    let at = |n: u16| std::net::SocketAddr::from(([127, 0, 0, 1], n));
    let ledger = || Arc::new(MemoryPeerLedger::default());
    let one = start_with(net.clone(), config(1, 11, at(1), &[(2, at(2))]), ledger());
    let two = start_with(net.clone(), config(2, 21, at(2), &[(1, at(1))]), ledger());
    one.connected_to(2).await;
    two.connected_to(1).await;
    assert_eq!(
        one.echo(2, "through a pipe").await,
        Ok(Bytes::from_static(b"through a pipe"))
    );
}

mod pipes {
    use std::collections::BTreeMap;
    use std::io;
    use std::net::SocketAddr;
    use std::sync::Mutex;

    use actor_types::id::NodeId;
    use futures::future::BoxFuture;
    use futures::FutureExt;
    use tokio::sync::mpsc;

    use crate::{AcceptedStream, ByteStream, PeerConnector, PeerListener};

    type Stream = Box<dyn ByteStream>;

    #[derive(Default)]
    pub struct PipeNetwork(Mutex<BTreeMap<SocketAddr, mpsc::UnboundedSender<Stream>>>);

    struct PipeListener(mpsc::UnboundedReceiver<Stream>);

    impl PeerConnector for PipeNetwork {
        fn dial(&self, _: NodeId, address: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
            let (here, there) = tokio::io::duplex(1 << 16);
            let listener = self.0.lock().unwrap().get(&address).cloned();
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            let outcome = listener
                .ok_or_else(refused)
                .and_then(|l| l.send(Box::new(there)).map_err(|_| refused()));
            async move { outcome.map(|()| Box::new(here) as Stream) }.boxed()
        }

        fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn PeerListener>> {
            let (sender, receiver) = mpsc::unbounded_channel();
            self.0.lock().unwrap().insert(address, sender);
            Ok(Box::new(PipeListener(receiver)))
        }
    }

    impl PeerListener for PipeListener {
        fn accept(&mut self) -> BoxFuture<'_, io::Result<AcceptedStream>> {
            async {
                let stream = self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?;
                Ok(AcceptedStream {
                    stream,
                    certified: None,
                })
            }
            .boxed()
        }
    }
}
