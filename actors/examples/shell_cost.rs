//! Benchmarks the actor layer: resident bytes per active and per passivated device, and CPU time per message.
//!
//! Prints one JSON line. Run it with `cargo run --release -p actors --example shell_cost [DEVICES]` (default 100,000).
//! The journal completes writes immediately and the store synthesizes its devices, so only the actor layer is measured.
//! `core_ns` is the same work without actors.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::{env, fs, io};

use actors::device::{
    answer, apply, decide, Command, DeviceState, Fence, OpenSession, Policy, PublishDelivery, TelemetryMessage,
    WriteOrigin,
};
use actors::id::{DeviceId, DeviceKey, GatewayId, TenantId};
use actors::ports::{CallReply, DeviceStateSource, EventJournal, ReplyTo, Submission, Ticket};
use actors::shell::{local_set_spawner, DeviceActorEnv, HostLimits, HostParts, LivePolicy, ShardHost};
use actors::time::{Clock, Timestamp};

const NOW: Timestamp = Timestamp(1_800_000_000_000);
const IDLE_MS: u64 = 1_000;
/// Number of messages delivered before the actors run, like a gateway's batch.
const BATCH: u64 = 256;
/// Number of times all devices are passivated and replaced by new ones between two memory samples.
const PASSIVE_ROUNDS: u64 = 4;
const PAGE_BYTES: u64 = 4096;

struct ImmediateJournal(Cell<u64>);

impl EventJournal for ImmediateJournal {
    fn submit(&self, item: Submission) -> Ticket {
        self.0.set(self.0.get() + 1);
        let answer = item.outcome.expect("all benchmark commands are accepted");
        item.reply.send(Ok(CallReply { answer, receipt: None }));
        Ticket(self.0.get())
    }

    fn settled(&self) -> Ticket {
        Ticket(self.0.get())
    }
}

/// A store in which every device is registered, connected and has not sent anything.
struct ConnectedDeviceStore(DeviceState);

impl DeviceStateSource for ConnectedDeviceStore {
    fn load(&self, _: &DeviceKey) -> io::Result<DeviceState> {
        Ok(self.0.clone())
    }
}

struct FixedClock;

impl Clock for FixedClock {
    fn now(&self) -> Timestamp {
        NOW
    }

    fn monotonic_ms(&self) -> u64 {
        0
    }
}

struct ShellBenchmark {
    host: ShardHost,
    replies: Arc<AtomicU64>,
    sent: u64,
    first_device: u64,
    now_ms: u64,
}

fn main() -> io::Result<()> {
    let devices = env::args().nth(1).and_then(|n| n.parse().ok()).unwrap_or(100_000);
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, measure(devices))
}

async fn measure(devices: u64) -> io::Result<()> {
    let mut bench = ShellBenchmark::new(devices);
    // Warm up, so that batch buffers and runtime queues are not attributed to devices.
    bench.telemetry(BATCH, 1..=1).await?;
    bench.passivate_all().await?;

    let start = resident_bytes()?;
    bench.telemetry(devices, 1..=8).await?;
    let active = resident_bytes()?;
    bench.telemetry(devices, 9..=40).await?;
    let full = resident_bytes()?;

    let cpu = cpu_ns()?;
    let sent = bench.sent;
    bench.telemetry(devices, 41..=60).await?;
    let message_ns = (cpu_ns()? - cpu) / (bench.sent - sent);

    // The allocator retains freed memory. If new devices fit into it, passivation leaked nothing.
    let mut resident = [0; 2];
    for resident in &mut resident {
        for _ in 0..PASSIVE_ROUNDS {
            bench.passivate_all().await?;
            bench.first_device += devices;
            bench.telemetry(devices, 1..=8).await?;
        }
        *resident = resident_bytes()?;
    }

    let per_device = |from: u64, to: u64| to.saturating_sub(from) / devices;
    println!(
        "{{\"bench\":\"shell_cost\",\"devices\":{devices},\"state_bytes\":{},\"active_bytes\":{},\
         \"active_bytes_window_full\":{},\"passive_bytes\":{},\"message_ns\":{message_ns},\"core_ns\":{}}}",
        size_of::<DeviceState>(),
        per_device(start, active),
        per_device(start, full),
        per_device(resident[0], resident[1]) / PASSIVE_ROUNDS,
        core_ns(20 * devices)?,
    );
    Ok(())
}

impl ShellBenchmark {
    fn new(devices: u64) -> Self {
        let host = ShardHost::new(HostParts {
            rules: Rc::new(DeviceActorEnv::new(LivePolicy::default(), Arc::new(FixedClock))),
            journal: Rc::new(ImmediateJournal(Cell::new(0))),
            store: Rc::new(ConnectedDeviceStore(connected())),
            spawn: local_set_spawner(),
            limits: HostLimits {
                active_max: usize::try_from(devices).expect("the device count fits in usize"),
                passivate_after_ms: IDLE_MS,
                ..HostLimits::default()
            },
        });
        Self {
            host,
            replies: Arc::default(),
            sent: 0,
            first_device: 0,
            now_ms: 0,
        }
    }

    /// Sends one telemetry message per device for each ordinal.
    async fn telemetry(&mut self, devices: u64, ordinals: std::ops::RangeInclusive<u64>) -> io::Result<()> {
        for ordinal in ordinals {
            for device in 0..devices {
                let replies = Arc::clone(&self.replies);
                let reply = ReplyTo::new(move |result| {
                    result.expect("no benchmark command is rejected");
                    replies.fetch_add(1, Ordering::Relaxed);
                });
                self.host
                    .deliver(key(self.first_device + device), telemetry(ordinal), reply)?;
                self.sent += 1;
                if self.sent.is_multiple_of(BATCH) || device + 1 == devices {
                    self.await_replies().await;
                }
            }
        }
        Ok(())
    }

    async fn await_replies(&self) {
        while self.replies.load(Ordering::Relaxed) < self.sent {
            tokio::task::yield_now().await;
        }
    }

    async fn passivate_all(&mut self) -> io::Result<()> {
        self.now_ms += IDLE_MS + 1;
        while self.host.counts().active > 0 {
            self.host.tick(self.now_ms)?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}

fn key(device: u64) -> DeviceKey {
    let id = DeviceId::parse(&format!("device-{device:08}")).expect("the device ID is valid");
    DeviceKey::new(TenantId::DEFAULT, id)
}

/// A QoS 1 publish without a message ID, the most common kind of message.
fn telemetry(ordinal: u64) -> Command {
    Command::RecordTelemetry {
        origin: WriteOrigin::Session {
            fence: Fence { generation: 1, ordinal },
            delivery: Some(PublishDelivery {
                packet_id: u16::try_from(ordinal).expect("ordinals fit in a packet ID"),
                dup: false,
                digest: ordinal.wrapping_mul(0x9E37_79B9_7F4A_7C15),
            }),
        },
        telemetry: TelemetryMessage {
            body: vec![b'x'; 256],
            ..TelemetryMessage::default()
        },
    }
}

fn connected() -> DeviceState {
    let mut state = DeviceState::default();
    let put = Command::register();
    let open = Command::OpenSession(Box::new(OpenSession {
        gateway: GatewayId { node: 1, boot: 1 },
        clean_start: true,
        expiry_secs: 3_600,
        keep_alive_secs: 60,
        protocol: 5,
        will: None,
        via: None,
        proof: actors::device::AuthProof::Nothing,
        connect_id: 0,
        model: None,
    }));
    for command in [put, open] {
        execute(&key(0), &mut state, &command);
    }
    state
}

fn execute(key: &DeviceKey, state: &mut DeviceState, command: &Command) {
    let events = decide(key, state, command, &Policy::default(), NOW).expect("the command is valid");
    for event in &events {
        apply(state, event, NOW).expect("a decided event can be applied");
    }
    std::hint::black_box(answer(&key.device, state, state, command, &events));
}

/// CPU time to create, decide and apply one telemetry command, without actors, host or reply.
fn core_ns(messages: u64) -> io::Result<u64> {
    let mut state = connected();
    let cpu = cpu_ns()?;
    for ordinal in 1..=messages {
        let mut command = telemetry(ordinal % 60_000);
        if let Command::RecordTelemetry {
            origin: WriteOrigin::Session { fence, .. },
            ..
        } = &mut command
        {
            fence.ordinal = ordinal;
        }
        execute(&key(ordinal), &mut state, &command);
    }
    Ok((cpu_ns()? - cpu) / messages)
}

fn resident_bytes() -> io::Result<u64> {
    number("/proc/self/statm", 1).map(|pages| pages * PAGE_BYTES)
}

/// CPU time of the current thread, the only one in the process.
fn cpu_ns() -> io::Result<u64> {
    number("/proc/thread-self/schedstat", 0)
}

fn number(file: &str, column: usize) -> io::Result<u64> {
    let text = fs::read_to_string(file)?;
    let word = text.split_whitespace().nth(column);
    word.and_then(|w| w.parse().ok())
        .ok_or_else(|| io::Error::other(format!("{file} has no number in column {column}")))
}
