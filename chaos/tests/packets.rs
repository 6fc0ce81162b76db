#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // This test uses real sockets.
//! Tests that packet faults take effect, affect only their targets, and end on cleanup.
//!
//! The test re-executes itself in its own network namespace. That requires root, iproute2 and nftables; without
//! them it prints a message and is skipped.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use chaos::fault_step::{InjectionOutcome, PacketDirection, PacketEffect, PacketRules, TrafficPeer};
use chaos::target_cluster::{TargetCluster, TargetNode};
use socket2::{Domain, Socket, Type};

const INSIDE: &str = "HOLDFAST_TEST_NETWORK";
const PORT: u16 = 1_883;

fn address(node: u64) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, node as u8)
}

fn site() -> TargetCluster {
    let node = |id| TargetNode {
        ws: None,
        id,
        http: format!("{}:80", address(id)),
        mqtt: format!("{}:{PORT}", address(id)),
        zone: String::new(),
    };
    TargetCluster {
        program: "/bin/true".into(),
        old_binary: None,
        ca: None,
        kubernetes: None,
        dir: None,
        env: Vec::new(),
        token: String::new(),
        nodes: vec![node(1), node(2), node(3)],
        mirror: None,
        clocks: None,
        backup_dir: None,
        disk: None,
        has_network: true,
        managed: None,
        cluster: String::new(),
        test_run: None,
    }
}

/// Starts an echo server for the node.
fn echo(node: u64) {
    let listener = TcpListener::bind((address(node), PORT)).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || {
                let (mut from, mut to) = (stream.try_clone().unwrap(), stream);
                std::io::copy(&mut from, &mut to)
            });
        }
    });
}

fn connect(from: Ipv4Addr, to: u64) -> std::io::Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((from, 0)).into())?;
    let to = SocketAddr::from((address(to), PORT));
    socket.connect_timeout(&to.into(), Duration::from_secs(2))?;
    socket.set_read_timeout(Some(Duration::from_secs(60)))?;
    Ok(socket.into())
}

/// Round-trip time for `bytes` bytes.
fn round_trip(stream: &mut TcpStream, bytes: usize) -> std::io::Result<Duration> {
    let started = Instant::now();
    let mut writing = stream.try_clone()?;
    let written = std::thread::spawn(move || writing.write_all(&vec![7; bytes]));
    stream.read_exact(&mut vec![0; bytes])?;
    written.join().unwrap()?;
    Ok(started.elapsed())
}

/// Applies `effect` to node 1 while `check` runs. Returns `None` if the kernel lacks netem.
fn with_fault<T>(
    traffic: (TrafficPeer, PacketDirection),
    effect: PacketEffect,
    check: impl FnOnce() -> T,
) -> Option<T> {
    let site = site();
    let rules = PacketRules::plan(&site, 1, "7-packet.test-1", traffic, effect).unwrap();
    let found = match rules.install(&site, 1, traffic, effect) {
        InjectionOutcome::Installed(_) => Some(check()),
        InjectionOutcome::Skipped(reason) if reason.contains("no netem") => None,
        other => panic!("{effect:?}: {other:?}"),
    };
    rules.remove().unwrap();
    rules.remove().expect("cleanup is idempotent");
    found
}

fn run_in_namespace() {
    (1..=3).for_each(echo);
    let client = Ipv4Addr::LOCALHOST;
    let assert_reachable = |from| round_trip(&mut connect(from, 1).unwrap(), 100).unwrap();
    assert_reachable(address(2));
    let peers = (TrafficPeer::Peers, PacketDirection::Both);

    with_fault(peers, PacketEffect::Lost { percent: 100 }, || {
        let lost = connect(address(2), 1).unwrap_err();
        assert_eq!(lost.kind(), ErrorKind::TimedOut, "{lost}");
        round_trip(&mut connect(address(3), 2).unwrap(), 100).expect("traffic between other nodes is unaffected");
        assert_reachable(client);
    });
    assert_reachable(address(2));

    let one = (TrafficPeer::Peer(2), PacketDirection::In);
    with_fault(one, PacketEffect::Refused { percent: 100 }, || {
        let refused = connect(address(2), 1).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "{refused}");
        assert_reachable(address(3));
    });
    assert_reachable(address(2));

    let clients = (TrafficPeer::Clients, PacketDirection::Both);
    with_fault(clients, PacketEffect::Lost { percent: 100 }, || {
        assert!(connect(client, 1).is_err());
        assert_reachable(address(2));
        round_trip(&mut connect(client, 2).unwrap(), 100).expect("clients of other nodes are unaffected");
    });
    assert_reachable(client);

    // Data beyond the burst is delayed; a loaded host only makes it slower.
    let slow = PacketEffect::Paced {
        bytes_per_second: 200_000,
    };
    let took = with_fault(peers, slow, || {
        round_trip(&mut connect(address(2), 1).unwrap(), 600_000).unwrap()
    });
    assert!(took.unwrap() >= Duration::from_millis(1_500), "{took:?}");

    let late = PacketEffect::Late { ms: 150, jitter_ms: 0 };
    match with_fault(peers, late, || assert_reachable(address(2))) {
        Some(took) => assert!(took >= Duration::from_millis(250), "{took:?}"),
        None => eprintln!("not tested: this kernel has no netem"),
    }
    assert_reachable(address(2));
}

#[test]
fn packet_faults_affect_only_their_targets_until_removed() {
    if std::env::var_os(INSIDE).is_some() {
        return run_in_namespace();
    }
    let probe = "ip link set lo up && nft list tables && tc qdisc show dev lo";
    let tried = Command::new("unshare")
        .args(["--net", "--", "sh", "-c", probe])
        .output();
    if !tried.as_ref().is_ok_and(|output| output.status.success()) {
        return eprintln!("not tested: requires root, iproute2 and nftables: {tried:?}");
    }
    let reexec = "ip link set lo up && exec \"$0\" \"$@\"";
    let ran = Command::new("unshare")
        .args(["--net", "--", "sh", "-c", reexec])
        .arg(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "packet_faults_affect_only_their_targets_until_removed",
            "--nocapture",
        ])
        .env(INSIDE, "1")
        .output()
        .unwrap();
    let combined_output = [ran.stdout, ran.stderr].concat();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&combined_output));
}
