//! Publishes evenly spaced QoS 1 messages in an open loop, from devices that take turns.
//!
//! The generator shares its cores with the servers. Unlike the simulator, it therefore keeps no history and no state
//! per device, and acknowledgements do not wake it: a message costs one write and one read. It never reconnects.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::process::ProcessHandle;
use futures::{StreamExt, TryStreamExt};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use node_cost::measures::PAYLOAD_BYTES;
use node_formats::latency::histogram;
use node_formats::numbers::LatencyPercentiles;
use simulator::clients::mqtt::SimMqttClient;
use simulator::clients::within;
use simulator::drive::packet::{self, SimPublishHeader};
use simulator::protocol::{SimConnectOptions, SimMqttVersion};

use super::sample::FleetSample;

/// Devices are named `{prefix}-{number}`, from 1.
pub const DEVICE_PREFIX: &str = "bench";
pub const GATEWAY_PREFIX: &str = "gateway";

/// Below the listen backlog of every compared system.
const CONCURRENT_CONNECTS: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a device's interval at the lowest rate, so that no pings are needed.
const KEEP_ALIVE_SECS: u16 = 600;
/// The shortest sleep limits the wake-ups at high rates. The longest is the resolution of the latencies.
const SLEEP_MIN: Duration = Duration::from_micros(100);
const SLEEP_MAX: Duration = Duration::from_millis(1);
/// Messages sent before acknowledgements are read again, when the generator is behind its schedule.
const BURST_MAX: u64 = 256;
const PUBACK_BYTES: usize = 4;

#[derive(Clone, Copy, Debug)]
pub struct PacedSenders {
    pub devices: u32,
    /// The devices are assigned to the gateways in turn. `None` gives each device a connection.
    pub gateways: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
pub struct PacedSchedule {
    /// Total messages per second.
    pub rate: u32,
    pub warm_up: Duration,
    pub measured: Duration,
    /// The longest wait for acknowledgements after the measurement.
    pub drain: Duration,
}

impl PacedSchedule {
    fn due(&self, message: u64) -> Duration {
        Duration::from_secs(message) / self.rate
    }

    fn messages_before(&self, time: Duration) -> u64 {
        (time * self.rate).as_secs_f64().ceil() as u64
    }
}

pub struct PacedGenerator {
    poll: Poll,
    connections: Vec<PacedConnection>,
    devices: u32,
    sent: u64,
    topic: Vec<u8>,
    payload: Vec<u8>,
    packet: Vec<u8>,
}

impl PacedGenerator {
    /// Connects with MQTT 3.1.1, because NATS supports no other version.
    pub fn connect(
        endpoints: &[SocketAddr],
        senders: PacedSenders,
        interrupt: &Interrupt,
    ) -> Result<Self, HarnessError> {
        let (prefix, count) = match senders.gateways {
            Some(gateways) => (GATEWAY_PREFIX, gateways),
            None => (DEVICE_PREFIX, senders.devices),
        };
        let poll = Poll::new().map_err(failed)?;
        let registry = poll.registry();
        let opening = (0..count as usize).map(|index| async move {
            interrupt.check()?;
            let id = format!("{prefix}-{}", index + 1);
            let opened = PacedConnection::open(endpoints[index % endpoints.len()], &id).await;
            let mut connection = opened.map_err(|error| HarnessError::new(format!("failed to connect {id}"), error))?;
            registry
                .register(&mut connection.stream, Token(index), Interest::READABLE)
                .map_err(failed)?;
            Ok::<_, HarnessError>(connection)
        });
        let opened = futures::stream::iter(opening).buffered(CONCURRENT_CONNECTS);
        let runtime = simulator::run::api::runtime().map_err(failed)?;
        let connections = runtime.block_on(opened.try_collect::<Vec<_>>())?;
        Ok(Self {
            poll,
            connections,
            devices: senders.devices,
            sent: 0,
            topic: Vec::new(),
            payload: Vec::new(),
            packet: Vec::new(),
        })
    }

    /// Latencies cover every message that was due during the measurement. An unanswered one counts with its age.
    ///
    /// # Errors
    /// A connection failed, or no message was acknowledged during the measurement.
    pub fn publish(
        &mut self,
        schedule: PacedSchedule,
        servers: &[ProcessHandle],
        interrupt: &Interrupt,
    ) -> Result<FleetSample, HarnessError> {
        let end = schedule.warm_up + schedule.measured;
        let first = schedule.messages_before(schedule.warm_up);
        let total = schedule.messages_before(end);
        let mut latency = histogram();
        let mut record = |message: u64, now: Duration| {
            if message >= first {
                latency.saturating_record((now.saturating_sub(schedule.due(message)).as_micros() as u64).max(1));
            }
        };
        let mut events = Events::with_capacity(1_024);
        let mut next = 0;
        let mut acked = 0;
        let mut before = None;
        let mut after = None;
        let started = Instant::now();
        let (from, to) = loop {
            interrupt.check()?;
            let now = started.elapsed();
            if now >= schedule.warm_up {
                let from = *before.get_or_insert_with(|| PacedProgress::read(now, acked, servers));
                if now >= end {
                    let to = *after.get_or_insert_with(|| PacedProgress::read(now, acked, servers));
                    if acked == total || now >= end + schedule.drain {
                        break (from, to);
                    }
                }
            }
            let due = schedule.messages_before(now).min(total);
            let burst_end = due.min(next + BURST_MAX);
            while next < burst_end {
                self.send(next).map_err(failed)?;
                next += 1;
            }
            match self.poll.poll(&mut events, Some(Duration::ZERO)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                polled => polled.map_err(failed)?,
            }
            for event in &events {
                let received = self.connections[event.token().0].receive(|message| {
                    acked += 1;
                    record(message, started.elapsed());
                });
                received.map_err(failed)?;
            }
            if next == due {
                let wait = schedule.due(next).saturating_sub(started.elapsed());
                std::thread::sleep(wait.clamp(SLEEP_MIN, SLEEP_MAX));
            }
        };
        let in_flight = self.connections.iter_mut().flat_map(|it| it.in_flight.drain(..));
        for message in in_flight.map(|(_, message)| message).chain(next..total) {
            record(message, started.elapsed());
        }
        if !servers.iter().all(ProcessHandle::is_alive) {
            return Err(HarnessError::Failed("a server process exited".into()));
        }
        if to.acked == from.acked {
            return Err(HarnessError::Failed("no message was acknowledged".into()));
        }
        let count = (to.acked - from.acked) as f64;
        let percentiles = LatencyPercentiles::from(&latency);
        let resident: u64 = servers.iter().filter_map(ProcessHandle::resident_bytes).sum();
        Ok(FleetSample {
            offered: f64::from(schedule.rate),
            throughput: count / to.time.saturating_sub(from.time).as_secs_f64(),
            cpu_us: to.cpu.saturating_sub(from.cpu).as_secs_f64() * 1e6 / count,
            p50_ms: percentiles.p50,
            p99_ms: percentiles.p99,
            unanswered: (total - acked) as f64,
            memory_bytes: resident as f64 / servers.len() as f64,
            ..FleetSample::MISSING
        })
    }

    /// Publishes for the device whose turn it is.
    fn send(&mut self, message: u64) -> io::Result<()> {
        let device = (self.sent % u64::from(self.devices)) as usize;
        self.sent += 1;
        self.topic.clear();
        write!(self.topic, "devices/{DEVICE_PREFIX}-{}/telemetry", device + 1)?;
        write_readings(self.sent, &mut self.payload)?;
        let index = device % self.connections.len();
        let connection = &mut self.connections[index];
        connection.packet_id = connection.packet_id % u16::MAX + 1;
        connection.in_flight.push_back((connection.packet_id, message));
        let header = SimPublishHeader {
            v5: false,
            packet_id: Some(connection.packet_id),
            topic: &self.topic,
            properties: &[],
        };
        self.packet.clear();
        packet::publish(&header, &self.payload, &mut self.packet);
        match connection.stream.write_all(&self.packet) {
            // The socket buffers hold hundreds of messages.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(io::Error::other("the server has stopped reading a connection"))
            }
            written => written,
        }
    }
}

/// The totals at the start or the end of a measurement.
#[derive(Clone, Copy)]
struct PacedProgress {
    time: Duration,
    acked: u64,
    cpu: Duration,
}

impl PacedProgress {
    fn read(time: Duration, acked: u64, servers: &[ProcessHandle]) -> Self {
        let cpu = servers.iter().filter_map(ProcessHandle::cpu_time).sum();
        Self { time, acked, cpu }
    }
}

struct PacedConnection {
    stream: TcpStream,
    packet_id: u16,
    /// Packet ids, and the numbers of their messages in the schedule.
    in_flight: VecDeque<(u16, u64)>,
    input: Vec<u8>,
}

impl PacedConnection {
    async fn open(address: SocketAddr, id: &str) -> io::Result<Self> {
        let options = SimConnectOptions::new(id, KEEP_ALIVE_SECS);
        let client = within(
            CONNECT_TIMEOUT,
            SimMqttClient::open(address, SimMqttVersion::V311, &options),
        )
        .await?;
        Ok(Self {
            stream: TcpStream::from_std(client.stream.into_std()?),
            packet_id: 0,
            in_flight: VecDeque::new(),
            input: Vec::new(),
        })
    }

    /// Ignores late acknowledgements from an earlier schedule.
    fn receive(&mut self, mut acknowledge: impl FnMut(u64)) -> io::Result<()> {
        let mut buffer = [0; 256];
        loop {
            let count = match self.stream.read(&mut buffer) {
                Ok(0) => return Err(io::Error::other("the server closed a connection")),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                read => read?,
            };
            self.input.extend_from_slice(&buffer[..count]);
            if count < buffer.len() {
                break;
            }
        }
        for bytes in self.input.chunks_exact(PUBACK_BYTES) {
            let &[0x40, 2, high, low] = bytes else {
                return Err(io::Error::other("the server sent a packet other than PUBACK"));
            };
            let packet_id = u16::from_be_bytes([high, low]);
            let position = self.in_flight.iter().position(|(id, _)| *id == packet_id);
            if let Some((_, message)) = position.and_then(|at| self.in_flight.remove(at)) {
                acknowledge(message);
            }
        }
        let consumed = self.input.len() / PUBACK_BYTES * PUBACK_BYTES;
        self.input.drain(..consumed);
        Ok(())
    }
}

/// Replaces `payload` with JSON of [`PAYLOAD_BYTES`] that has eight pseudorandom readings.
fn write_readings(number: u64, payload: &mut Vec<u8>) -> io::Result<()> {
    payload.clear();
    write!(payload, r#"{{"sequence":{number}"#)?;
    let mut random = number;
    for name in [
        "temperature",
        "humidity",
        "pressure",
        "vibration",
        "voltage",
        "current",
        "flow",
        "level",
    ] {
        random = random.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        write!(payload, r#","{name}":{}"#, random % 1_000_000)?;
    }
    payload.extend_from_slice(br#","status":"running","firmware":"2.14.1","site":"plant-north"#);
    payload.resize(PAYLOAD_BYTES as usize - 2, b'x');
    payload.extend_from_slice(b"\"}");
    Ok(())
}

fn failed(error: io::Error) -> HarnessError {
    HarnessError::new("the load generator failed", error)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn payloads_are_json_of_a_fixed_size() {
        let mut payload = Vec::new();
        for number in [1, 77, u64::MAX] {
            write_readings(number, &mut payload).unwrap();
            assert_eq!(payload.len(), PAYLOAD_BYTES as usize);
            assert_eq!(
                serde_json::from_slice::<serde_json::Value>(&payload).unwrap()["sequence"],
                number
            );
        }
    }

    /// Sends 100 messages in a second to a server that responds only once.
    fn publish_to_stalling_server(response: &'static [u8]) -> Result<FleetSample, HarnessError> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for bytes in [[0x20, 2, 0, 0].as_slice(), response] {
                assert!(stream.read(&mut [0; 512]).unwrap() > 0);
                stream.write_all(bytes).unwrap();
            }
            io::copy(&mut stream, &mut io::sink())
        });
        let senders = PacedSenders {
            devices: 1,
            gateways: None,
        };
        let schedule = PacedSchedule {
            rate: 100,
            warm_up: Duration::ZERO,
            measured: Duration::from_secs(1),
            drain: Duration::ZERO,
        };
        let interrupt = Interrupt::default();
        PacedGenerator::connect(&[address], senders, &interrupt)?.publish(schedule, &[], &interrupt)
    }

    #[test]
    fn a_run_without_acknowledgements_fails() {
        let error = publish_to_stalling_server(&[]).unwrap_err();
        assert_eq!(error.to_string(), "no message was acknowledged");
    }

    #[test]
    fn unanswered_messages_count_with_their_age() {
        let sample = publish_to_stalling_server(&[0x40, 2, 0, 1]).unwrap();
        assert_eq!(sample.unanswered, 99.0);
        assert!(sample.p99_ms > 900.0 && !sample.kept_up(), "{sample:?}");
    }
}
