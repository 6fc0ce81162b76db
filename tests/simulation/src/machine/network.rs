//! A simulated TCP network: ordered byte streams with latency, limited bandwidth, broken links, resets and timeouts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::Rng;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc::{unbounded_channel, UnboundedReceiver, UnboundedSender};

use super::time::{now_ms, sleep_ms};
use crate::{coverage, trace};

/// A node's id, or [`CLIENT_HOST`].
pub type HostId = u64;
/// The host on which the devices run.
pub const CLIENT_HOST: HostId = 0;

/// A sender gives up on a connection whose data is not delivered for this long, as with `TCP_USER_TIMEOUT`.
const USER_TIMEOUT_MS: u64 = 5_000;
/// Interval between attempts to connect to a host that does not respond.
const SYN_RETRY_MS: u64 = 1_000;
/// Bytes that may be written but not yet read, per direction.
const WINDOW_BYTES: usize = 256 << 10;
/// On a link with limited bandwidth, a large write arrives in parts of this size.
const PART_BYTES: usize = 8 << 10;

/// The faults that currently affect the network.
#[derive(Default)]
pub struct LinkFaults {
    /// Source and destination of each link that delivers nothing.
    pub blocked: BTreeSet<(HostId, HostId)>,
    /// Additional one-way latency between a node and its peers.
    pub latency_ms: BTreeMap<HostId, u64>,
}

enum Packet {
    Data(Bytes),
    Fin,
    Reset,
}

/// One end of a connection. The other end has the same index with the lowest bit flipped.
#[derive(Default)]
struct Socket {
    host: HostId,
    /// Packets to the other end, with their arrival times.
    outgoing: VecDeque<(u64, Packet)>,
    received: VecDeque<Bytes>,
    /// Bytes written to this socket that the other end has not read.
    unread_bytes: usize,
    has_received_fin: bool,
    error: Option<ErrorKind>,
    is_closed: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Socket {
    fn wake(&mut self) {
        self.reader
            .take()
            .into_iter()
            .chain(self.writer.take())
            .for_each(Waker::wake);
    }

    fn fail(&mut self, error: ErrorKind) {
        self.error.get_or_insert(error);
        self.outgoing.clear();
        self.wake();
    }
}

struct NetworkState {
    rng: SmallRng,
    latency_max_ms: u64,
    /// The bandwidth between two nodes in each direction, which their connections share.
    bytes_per_second: Option<u64>,
    /// When each link has sent what is queued for it, in µs.
    busy_until_us: BTreeMap<(HostId, HostId), u64>,
    faults: LinkFaults,
    powered_off: BTreeSet<HostId>,
    listeners: BTreeMap<(HostId, u16), UnboundedSender<TcpStream>>,
    sockets: Vec<Socket>,
    /// The sockets that have outgoing packets.
    sending: BTreeSet<usize>,
}

impl NetworkState {
    fn is_reachable(&self, from: HostId, to: HostId) -> bool {
        !self.powered_off.contains(&to) && !self.faults.blocked.contains(&(from, to))
    }

    fn draw_latency_ms(&mut self, from: HostId, to: HostId) -> u64 {
        let injected = |host| self.faults.latency_ms.get(&host).copied().unwrap_or(0);
        let injected = if from == CLIENT_HOST || to == CLIENT_HOST {
            0
        } else {
            injected(from).max(injected(to))
        };
        injected + self.rng.random_range(0..=self.latency_max_ms)
    }

    fn send(&mut self, socket: usize, packet: Packet) {
        let (from, to) = (self.sockets[socket].host, self.sockets[socket ^ 1].host);
        let latency_ms = self.draw_latency_ms(from, to);
        let outgoing = &mut self.sockets[socket].outgoing;
        match (packet, self.bytes_per_second) {
            (Packet::Data(bytes), Some(rate)) if from != CLIENT_HOST && to != CLIENT_HOST => {
                let sent_us = self.busy_until_us.entry((from, to)).or_default();
                for part in bytes.chunks(PART_BYTES) {
                    *sent_us = (*sent_us).max(now_ms() * 1_000) + part.len() as u64 * 1_000_000 / rate;
                    outgoing.push_back((*sent_us / 1_000 + latency_ms, Packet::Data(bytes.slice_ref(part))));
                }
            }
            (packet, _) => outgoing.push_back((now_ms() + latency_ms, packet)),
        }
        self.sending.insert(socket);
    }

    fn close(&mut self, socket: usize, last_packet: Option<Packet>) {
        let was_closed = std::mem::replace(&mut self.sockets[socket].is_closed, true);
        if let (Some(packet), false) = (last_packet, was_closed) {
            self.send(socket, packet);
        }
    }

    fn deliver_from(&mut self, socket: usize, now: u64) {
        let (from, to) = (self.sockets[socket].host, self.sockets[socket ^ 1].host);
        while let Some((arrival_ms, packet)) = self.sockets[socket].outgoing.front() {
            if *arrival_ms > now {
                return;
            }
            if !self.is_reachable(from, to) {
                if now - arrival_ms >= USER_TIMEOUT_MS {
                    if matches!(packet, Packet::Data(_)) {
                        coverage::count("network: connection timed out");
                    }
                    self.sockets[socket].fail(ErrorKind::TimedOut);
                }
                return;
            }
            let (_, packet) = self.sockets[socket].outgoing.pop_front().expect("it has a front");
            self.receive(socket ^ 1, packet);
        }
    }

    fn receive(&mut self, socket: usize, packet: Packet) {
        let receiver = &mut self.sockets[socket];
        match packet {
            Packet::Data(_) if receiver.is_closed || receiver.error.is_some() => self.send(socket, Packet::Reset),
            Packet::Data(bytes) => {
                trace::hash(socket as u64, &bytes);
                receiver.received.push_back(bytes);
                receiver.reader.take().into_iter().for_each(Waker::wake);
            }
            Packet::Fin => {
                receiver.has_received_fin = true;
                receiver.wake();
            }
            Packet::Reset => receiver.fail(ErrorKind::ConnectionReset),
        }
    }
}

/// A handle to the network that all hosts share.
#[derive(Clone)]
pub struct Network(Arc<Mutex<NetworkState>>);

impl Network {
    /// Each packet is delayed by up to `latency_max_ms`, and then until the end of the scheduler's step.
    pub fn new(rng: SmallRng, latency_max_ms: u64) -> Self {
        Self(Arc::new(Mutex::new(NetworkState {
            rng,
            latency_max_ms,
            bytes_per_second: None,
            busy_until_us: BTreeMap::new(),
            faults: LinkFaults::default(),
            powered_off: BTreeSet::new(),
            listeners: BTreeMap::new(),
            sockets: Vec::new(),
            sending: BTreeSet::new(),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, NetworkState> {
        self.0.lock().expect("lock is not poisoned")
    }

    /// Delivers the packets that are due.
    pub fn deliver(&self) {
        let (mut state, now) = (self.lock(), now_ms());
        for socket in std::mem::take(&mut state.sending) {
            state.deliver_from(socket, now);
            if !state.sockets[socket].outgoing.is_empty() {
                state.sending.insert(socket);
            }
        }
    }

    pub fn limit_bandwidth(&self, bytes_per_second: u64) {
        self.lock().bytes_per_second = Some(bytes_per_second);
    }

    pub fn set_faults(&self, faults: LinkFaults) {
        self.lock().faults = faults;
    }

    /// Returns the queue of accepted connections.
    pub fn listen(&self, host: HostId, port: u16) -> UnboundedReceiver<TcpStream> {
        let (sender, accepted) = unbounded_channel();
        self.lock().listeners.insert((host, port), sender);
        accepted
    }

    /// Waits for as long as `to` does not respond.
    ///
    /// # Errors
    /// `ConnectionRefused` if no process listens on the port.
    pub async fn connect(&self, from: HostId, to: HostId, port: u16) -> io::Result<TcpStream> {
        loop {
            let round_trip_ms = 2 * self.lock().draw_latency_ms(from, to);
            sleep_ms(round_trip_ms.max(1)).await;
            let is_reachable = {
                let state = self.lock();
                state.is_reachable(from, to) && state.is_reachable(to, from)
            };
            if is_reachable {
                return self.establish(from, to, port);
            }
            sleep_ms(SYN_RETRY_MS).await;
        }
    }

    fn establish(&self, from: HostId, to: HostId, port: u16) -> io::Result<TcpStream> {
        let mut state = self.lock();
        let listener = state.listeners.get(&(to, port)).cloned();
        let listener = listener.ok_or(ErrorKind::ConnectionRefused)?;
        let [own, remote] = [from, to].map(|host| {
            state.sockets.push(Socket {
                host,
                ..Socket::default()
            });
            TcpStream {
                network: self.clone(),
                socket: state.sockets.len() - 1,
            }
        });
        drop(state);
        listener.send(remote).map_err(|_| ErrorKind::ConnectionRefused)?;
        Ok(own)
    }

    /// Closes the sockets of a process that has ended. After a power cut, their peers are not notified.
    pub fn end_process(&self, host: HostId, is_power_cut: bool) {
        let mut state = self.lock();
        // Dropped after the lock is released, because that closes the connections that were never accepted.
        let listeners: Vec<_> = state.listeners.extract_if(.., |(owner, _), _| *owner == host).collect();
        for socket in 0..state.sockets.len() {
            if state.sockets[socket].host == host {
                state.close(socket, (!is_power_cut).then_some(Packet::Fin));
            }
        }
        if is_power_cut {
            state.powered_off.insert(host);
        }
        drop(state);
        drop(listeners);
    }

    pub fn power_on(&self, host: HostId) {
        self.lock().powered_off.remove(&host);
    }

    /// Resets both ends of every connection of `host`, discarding the data in flight.
    pub fn reset_connections(&self, host: HostId) {
        for ends in self.lock().sockets.chunks_mut(2) {
            if ends.iter().any(|end| end.host == host) {
                ends.iter_mut().for_each(|end| end.fail(ErrorKind::ConnectionReset));
            }
        }
    }
}

/// One end of a simulated connection.
pub struct TcpStream {
    network: Network,
    socket: usize,
}

impl TcpStream {
    /// Closes the stream without notifying the other end, which is left half-open.
    pub fn abandon(self) {
        self.network.lock().close(self.socket, None);
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        self.network.lock().close(self.socket, Some(Packet::Fin));
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.network.lock();
        let socket = &mut state.sockets[self.socket];
        let mut count = 0;
        while let (Some(bytes), 1..) = (socket.received.front_mut(), into.remaining()) {
            let part = bytes.split_to(bytes.len().min(into.remaining()));
            into.put_slice(&part);
            count += part.len();
            if bytes.is_empty() {
                socket.received.pop_front();
            }
        }
        if count > 0 {
            let sender = &mut state.sockets[self.socket ^ 1];
            sender.unread_bytes -= count;
            sender.writer.take().into_iter().for_each(Waker::wake);
            return Poll::Ready(Ok(()));
        }
        if socket.has_received_fin || into.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        if let Some(error) = socket.error {
            return Poll::Ready(Err(error.into()));
        }
        socket.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.network.lock();
        let socket = &mut state.sockets[self.socket];
        if let Some(error) = socket.error.or(socket.is_closed.then_some(ErrorKind::BrokenPipe)) {
            return Poll::Ready(Err(error.into()));
        }
        let count = bytes.len().min(WINDOW_BYTES - socket.unread_bytes);
        if count == 0 && !bytes.is_empty() {
            socket.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        socket.unread_bytes += count;
        // Splitting a write exposes readers that assume whole frames.
        let split = if state.rng.random_ratio(1, 8) {
            state.rng.random_range(0..=count)
        } else {
            count
        };
        for part in [&bytes[..split], &bytes[split..count]] {
            if !part.is_empty() {
                state.send(self.socket, Packet::Data(Bytes::copy_from_slice(part)));
            }
        }
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.network.lock();
        if !state.sockets[self.socket].is_closed {
            state.send(self.socket, Packet::Fin);
        }
        Poll::Ready(Ok(()))
    }
}
