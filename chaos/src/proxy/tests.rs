//! Tests that each toxic takes effect and that traffic recovers once it is cleared.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use super::*;

/// Starts an echo server.
fn echo() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            std::thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(got @ 1..) = stream.read(&mut buffer) {
                    if stream.write_all(&buffer[..got]).is_err() {
                        return;
                    }
                }
            });
        }
    });
    address
}

struct ProxyFixture {
    proxies: Proxies,
    listen: SocketAddr,
}

impl ProxyFixture {
    fn new() -> Self {
        let proxies = Proxies::new().unwrap();
        let listen = proxies.open(1, &echo().to_string(), None).unwrap();
        Self { proxies, listen }
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.listen).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        stream
    }

    /// Sends `bytes` and returns the round-trip time and the echo.
    fn round_trip(&self, stream: &mut TcpStream, bytes: &[u8]) -> std::io::Result<(Duration, Vec<u8>)> {
        let started = Instant::now();
        stream.write_all(bytes)?;
        let mut echoed = vec![0; bytes.len()];
        stream.read_exact(&mut echoed)?;
        Ok((started.elapsed(), echoed))
    }
}

const PACKET: &[u8] = &[0x30, 4, 1, 2, 3, 4];

#[test]
fn delay_toxics_apply_and_clear() {
    for toxic in [
        Toxic::Latency { ms: 150, jitter_ms: 0 },
        Toxic::Loss { percent: 100, ms: 150 },
        Toxic::Bandwidth { bytes_per_second: 20 },
        Toxic::SlowReader { bytes_per_second: 20 },
    ] {
        let fixture = ProxyFixture::new();
        let mut stream = fixture.connect();
        assert!(fixture.proxies.set(1, "x", toxic, None));
        let (slow, echoed) = fixture.round_trip(&mut stream, PACKET).unwrap();
        assert_eq!(echoed, PACKET, "{toxic:?} must not modify data");
        assert!(slow >= Duration::from_millis(100), "{toxic:?}: {slow:?}");
        assert!(fixture.proxies.hits("x") > 0, "{toxic:?} recorded no hits");
        fixture.proxies.clear("x");
        assert_eq!(fixture.round_trip(&mut stream, PACKET).unwrap().1, PACKET, "{toxic:?}");
    }
}

/// A connection that lost bytes is reset when the fault heals, and a new connection works.
#[test]
fn connection_with_lost_bytes_is_reset() {
    for toxic in [Toxic::BlackHole, Toxic::HalfOpen] {
        let fixture = ProxyFixture::new();
        let mut stream = fixture.connect();
        fixture.round_trip(&mut stream, PACKET).unwrap();
        fixture.proxies.set(1, "x", toxic, None);
        stream.write_all(PACKET).unwrap();
        test_wait::until(&format!("{toxic:?} discards data"), Duration::from_secs(20), || {
            fixture.proxies.hits("x") > 0
        });
        fixture.proxies.clear("x");
        let mut rest = Vec::new();
        let ended = stream.read_to_end(&mut rest);
        assert!(rest.is_empty(), "{toxic:?}: {rest:?}");
        assert!(
            !matches!(&ended, Err(error) if error.kind() == ErrorKind::WouldBlock),
            "{toxic:?}: {ended:?}"
        );
        assert_eq!(fixture.round_trip(&mut fixture.connect(), PACKET).unwrap().1, PACKET);
    }
}

#[test]
fn reset_truncates_a_packet() {
    let fixture = ProxyFixture::new();
    let mut stream = fixture.connect();
    fixture.round_trip(&mut stream, PACKET).unwrap();
    fixture.proxies.set(1, "x", Toxic::Reset { percent: 100 }, None);
    stream.write_all(PACKET).unwrap();
    let mut rest = Vec::new();
    let _ = stream.read_to_end(&mut rest);
    assert!(rest.len() < PACKET.len(), "{rest:?}");
    fixture.proxies.clear("x");
    assert_eq!(fixture.round_trip(&mut fixture.connect(), PACKET).unwrap().1, PACKET);
}

#[test]
fn corruption_affects_only_first_byte() {
    let fixture = ProxyFixture::new();
    fixture.proxies.set(1, "x", Toxic::Corrupt { percent: 100 }, None);
    let (_, echoed) = fixture.round_trip(&mut fixture.connect(), PACKET).unwrap();
    assert_eq!((echoed[0], &echoed[1..]), (0x0F, &PACKET[1..]));
    assert!(fixture.proxies.hits("x") > 0);
}

/// Only the client that matches the filter is delayed.
#[test]
fn tenant_filter_leaves_other_tenants_unaffected() {
    let fixture = ProxyFixture::new();
    let connect = |id: &str, tenant: &str| {
        let username = format!("{id}@{tenant}");
        let text = |text: &str| [&(text.len() as u16).to_be_bytes()[..], text.as_bytes()].concat();
        let body = [text("MQTT"), vec![4, 0x82, 0, 30], text(id), text(&username)].concat();
        let mut stream = fixture.connect();
        fixture
            .round_trip(&mut stream, &[vec![0x10, body.len() as u8], body].concat())
            .unwrap();
        stream
    };
    let (mut acme, mut other) = (connect("a", "acme"), connect("b", "other"));
    let toxic = Toxic::Latency { ms: 400, jitter_ms: 0 };
    assert!(fixture
        .proxies
        .set(1, "x", toxic, Some(DeviceFilter::Tenant("acme".into()))));
    assert!(fixture
        .proxies
        .set(1, "y", toxic, Some(DeviceFilter::Fleet("nobody".into()))));
    assert!(fixture.round_trip(&mut acme, PACKET).unwrap().0 >= Duration::from_millis(300));
    let before = fixture.proxies.hits("x");
    fixture.round_trip(&mut other, PACKET).unwrap();
    assert_eq!(
        fixture.proxies.hits("x"),
        before,
        "the other tenant must not be affected"
    );
    assert_eq!(fixture.proxies.hits("y"), 0, "no client belongs to this fleet");
}
