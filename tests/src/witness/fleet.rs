//! Starts, monitors and stops the reference fleet: many MQTT devices on a few threads.
//!
//! The configuration limits the number of devices and of recorded acknowledgements. The final drain has a deadline.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use actors::id::{DeviceId, DeviceKey, ShardMap, TenantId};
use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::{watch, Semaphore};
use tokio::task::LocalSet;

use super::client::{WitnessDevice, WitnessDeviceParams, WitnessPhase};
use super::ledger::WitnessLedger;
use super::link::WitnessWorker;
use super::progress::WitnessProgress;
use super::protocol::{MQTT_311, MQTT_5};
use super::session::{WitnessProfile, WitnessSession, WINDOW_MAX};

/// Maximum devices per fleet; each uses one socket.
pub const DEVICES_MAX: usize = 100_000;
/// Maximum recorded latency in µs; longer latencies are clamped.
const LATENCY_MAX_US: u64 = 300_000_000;
const READ_BUFFER_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum WitnessLoad {
    /// Each device keeps `window` publishes outstanding.
    Closed { window: u16 },
    /// Each device publishes every `interval` at its own phase, independent of responses, with up to `window`
    /// outstanding. The latency of a delayed message is measured from its scheduled time.
    Open { interval: Duration, window: u16 },
    /// Like [`WitnessLoad::Open`], but without a queue: a message that is due while the window is full is dropped and
    /// counted in [`WitnessProgress::dropped`]. Used for overload tests.
    Shed { interval: Duration, window: u16 },
}

impl WitnessLoad {
    /// Open-loop load of `per_second` messages, spread over `devices`.
    pub fn open(per_second: f64, devices: usize, window: u16) -> Self {
        let interval = Duration::from_secs_f64(devices as f64 / per_second.max(0.001));
        Self::Open { interval, window }
    }

    /// Like [`WitnessLoad::open`], but drops messages while the window is full.
    pub fn shed(per_second: f64, devices: usize, window: u16) -> Self {
        let interval = Duration::from_secs_f64(devices as f64 / per_second.max(0.001));
        Self::Shed { interval, window }
    }

    pub(crate) fn window(&self) -> u16 {
        match self {
            WitnessLoad::Closed { window } | WitnessLoad::Open { window, .. } | WitnessLoad::Shed { window, .. } => {
                *window
            }
        }
    }

    pub(crate) fn sheds(&self) -> bool {
        matches!(self, WitnessLoad::Shed { .. })
    }

    pub(crate) fn interval(&self) -> Option<Duration> {
        match self {
            WitnessLoad::Open { interval, .. } | WitnessLoad::Shed { interval, .. } => Some(*interval),
            _ => None,
        }
    }
}

/// Timeouts and intervals shared by all devices.
#[derive(Clone, Debug)]
pub struct WitnessTiming {
    /// TCP connect, CONNECT and CONNACK together. Default 5 s.
    pub connect_timeout: Duration,
    /// The device closes the connection after waiting this long for a response. Default 3 s.
    pub ack_timeout: Duration,
    /// First back-off after a failed connect; doubles. Default 20 ms.
    pub backoff: Duration,
    /// Default 1 s.
    pub backoff_max: Duration,
    /// Default 60 s; a ping is sent after half of this time without a write.
    pub keep_alive_secs: u16,
    /// Default 1 h.
    pub session_expiry_secs: u32,
    /// Time between two twin reports of a device; `None`: telemetry only.
    pub twin_interval: Option<Duration>,
    /// Default: no limit.
    pub messages_per_device_max: u32,
}

impl WitnessTiming {
    pub(crate) fn ping_interval(&self) -> Duration {
        Duration::from_secs(u64::from(self.keep_alive_secs.max(2))) / 2
    }
}

impl Default for WitnessTiming {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            ack_timeout: Duration::from_secs(3),
            backoff: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            keep_alive_secs: 60,
            session_expiry_secs: 3600,
            twin_interval: None,
            messages_per_device_max: u32::MAX,
        }
    }
}

#[derive(Clone, Debug)]
pub struct FleetConfig {
    /// MQTT listeners; device i starts at endpoint i mod their number and rotates on failure.
    pub endpoints: Vec<SocketAddr>,
    /// 1..=100,000.
    pub devices: usize,
    /// Device i is named `{prefix}-{i}`, from 1.
    pub device_prefix: String,
    /// Distinguishes this run's messages from those of earlier runs on the same devices.
    pub run: u32,
    pub load: WitnessLoad,
    pub timing: WitnessTiming,
    /// Payloads are padded to this size, but never truncated.
    pub payload_bytes: usize,
    /// Fraction of devices that use MQTT 5, in 0..=1; the rest use 3.1.1.
    pub v5_share: f64,
    /// Whether MQTT 5 publishes carry a message id.
    pub message_ids: bool,
    /// 1..=64. The load generator runs on the same machine as the cluster.
    pub threads: usize,
    /// Shard count of the cluster, used to measure acknowledgement gaps per shard; 0 disables this.
    pub shards: u16,
    /// Whether to record each acknowledgement. If false, the ledger has only counts and gaps and cannot be checked.
    pub record: bool,
    /// Maximum recorded acknowledgements across all devices (16 bytes each). Devices stop publishing at the limit.
    pub acks_max: usize,
    pub seed: u64,
}

impl Default for FleetConfig {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            devices: 100,
            device_prefix: "dev".into(),
            run: 1,
            load: WitnessLoad::Closed { window: 1 },
            timing: WitnessTiming::default(),
            payload_bytes: 256,
            v5_share: 0.5,
            message_ids: false,
            threads: 1,
            shards: 0,
            record: true,
            acks_max: 16_000_000,
            seed: 1,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum FleetError {
    #[error("invalid fleet {what} {value}; allowed: {allowed}")]
    OutOfRange {
        what: &'static str,
        value: String,
        allowed: &'static str,
    },
    #[error("invalid device name prefix {prefix:?}: {source}")]
    Name {
        prefix: String,
        source: actors::id::InvalidDeviceId,
    },
    #[error("failed to start fleet thread: {0}")]
    Thread(#[from] std::io::Error),
}

pub struct FleetReport {
    pub ledger: WitnessLedger,
    /// Latency of acknowledged telemetry over the last measurement, from intended send. Unit: µs.
    pub latency: Histogram<u64>,
}

/// A running fleet. Dropping it aborts the devices.
pub struct WitnessFleet {
    pub progress: Arc<WitnessProgress>,
    phase: watch::Sender<WitnessPhase>,
    threads: Vec<JoinHandle<std::io::Result<FleetReport>>>,
    devices: usize,
}

impl WitnessFleet {
    /// Starts the threads. Devices connect, then wait for [`WitnessFleet::publish`].
    pub fn start(config: FleetConfig) -> Result<WitnessFleet, FleetError> {
        check(&config)?;
        let progress = Arc::new(WitnessProgress::new(config.shards));
        let (phase, phase_rx) = watch::channel(WitnessPhase::Hold);
        let config = Arc::new(config);
        let mut threads = Vec::new();
        for worker in 0..config.threads {
            let (config, progress, phase_rx) = (config.clone(), progress.clone(), phase_rx.clone());
            let thread = std::thread::Builder::new().name(format!("fleet-{worker}"));
            threads.push(thread.spawn(move || run_worker(&config, worker, progress, phase_rx))?);
        }
        Ok(WitnessFleet {
            progress,
            phase,
            threads,
            devices: config.devices,
        })
    }

    pub fn devices(&self) -> usize {
        self.devices
    }

    /// Starts publishing.
    pub fn publish(&self) {
        self.phase.send_replace(WitnessPhase::Publish);
    }

    /// Blocks until `count` devices are connected. `false`: the deadline passed first.
    pub fn wait_connected(&self, count: usize, deadline: Duration) -> bool {
        let end = Instant::now() + deadline;
        while (WitnessProgress::read(&self.progress.connected) as usize) < count {
            if Instant::now() >= end {
                return false;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        true
    }

    /// Starts an empty latency histogram.
    pub fn measure(&self) {
        self.progress.measurement.fetch_add(1, Ordering::Relaxed);
    }

    /// Stops recording latencies; the histogram is kept for the report.
    pub fn end_measurement(&self) {
        self.progress.measurement.store(0, Ordering::Relaxed);
    }

    /// Stops publishing, waits up to `drain` for outstanding messages, and returns the report. Blocks the calling
    /// thread.
    ///
    /// # Errors
    /// Fails if a fleet thread failed, because the ledger would be incomplete.
    pub fn finish(mut self, drain: Duration) -> Result<FleetReport, FleetError> {
        self.phase.send_replace(WitnessPhase::Drain);
        let end = Instant::now() + drain;
        while Instant::now() < end && !self.threads.iter().all(JoinHandle::is_finished) {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.phase.send_replace(WitnessPhase::Abort);
        let mut report = FleetReport {
            ledger: WitnessLedger::default(),
            latency: histogram(),
        };
        for thread in self.threads.drain(..) {
            let part = thread.join().map_err(|_| std::io::Error::other("panicked"))??;
            report.ledger.devices.extend(part.ledger.devices);
            report
                .latency
                .add(&part.latency)
                .expect("all histograms of a fleet have the same bounds");
        }
        Ok(report)
    }
}

impl Drop for WitnessFleet {
    fn drop(&mut self) {
        self.phase.send_replace(WitnessPhase::Abort);
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("the bounds are constants in range")
}

fn check(config: &FleetConfig) -> Result<(), FleetError> {
    let range = |what, ok: bool, value: String, allowed| {
        if ok {
            Ok(())
        } else {
            Err(FleetError::OutOfRange { what, value, allowed })
        }
    };
    let devices = config.devices;
    range(
        "device count",
        (1..=DEVICES_MAX).contains(&devices),
        devices.to_string(),
        "1..=100,000",
    )?;
    range(
        "thread count",
        (1..=64).contains(&config.threads),
        config.threads.to_string(),
        "1..=64",
    )?;
    range("endpoint count", !config.endpoints.is_empty(), "0".into(), "1 or more")?;
    let window = config.load.window();
    range(
        "window",
        (1..=WINDOW_MAX).contains(&window),
        window.to_string(),
        "1..=1,024",
    )?;
    let payload = config.payload_bytes;
    range(
        "payload size",
        payload <= 256 * 1024,
        payload.to_string(),
        "0..=262,144 bytes",
    )?;
    range(
        "MQTT 5 fraction",
        (0.0..=1.0).contains(&config.v5_share),
        config.v5_share.to_string(),
        "0..=1",
    )?;
    DeviceId::parse(&name(config, devices)).map_err(|source| FleetError::Name {
        prefix: config.device_prefix.clone(),
        source,
    })?;
    Ok(())
}

fn name(config: &FleetConfig, number: usize) -> String {
    format!("{}-{number}", config.device_prefix)
}

/// Runs one worker thread with its own runtime, serving every `threads`-th device.
fn run_worker(
    config: &FleetConfig,
    worker: usize,
    progress: Arc<WitnessProgress>,
    phase: watch::Receiver<WitnessPhase>,
) -> std::io::Result<FleetReport> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let shared = Rc::new(WitnessWorker {
        endpoints: config.endpoints.clone(),
        load: config.load,
        timing: config.timing.clone(),
        record: config.record,
        progress,
        connecting: Semaphore::new(64),
        scratch: RefCell::new(vec![0; READ_BUFFER_BYTES]),
        latency: RefCell::new(histogram()),
        measurement: Cell::new(0),
    });
    let ledger = LocalSet::new().block_on(&runtime, async {
        let mut tasks = Vec::new();
        for number in (1 + worker..=config.devices).step_by(config.threads) {
            tasks.push(tokio::task::spawn_local(
                device(config, number, shared.clone(), phase.clone()).run(),
            ));
        }
        let mut ledger = WitnessLedger::default();
        for task in tasks {
            ledger.devices.push(task.await.map_err(std::io::Error::other)?);
        }
        Ok::<_, std::io::Error>(ledger)
    })?;
    let latency = shared.latency.borrow().clone();
    Ok(FleetReport { ledger, latency })
}

fn device(
    config: &FleetConfig,
    number: usize,
    worker: Rc<WitnessWorker>,
    phase: watch::Receiver<WitnessPhase>,
) -> WitnessDevice {
    let id = name(config, number);
    let shard = match DeviceId::parse(&id) {
        Ok(parsed) if config.shards > 0 => {
            ShardMap::new(config.shards)
                .shard_of(&DeviceKey::new(TenantId::DEFAULT, parsed))
                .0
        }
        _ => u16::MAX,
    };
    // The golden ratio spreads the versions evenly over devices, endpoints and shards.
    let fraction = (number as f64 * 0.618_033_988_749_895).fract();
    let version = if fraction < config.v5_share { MQTT_5 } else { MQTT_311 };
    let mut rng = SmallRng::seed_from_u64(config.seed ^ (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let twin_phase = rng.random_range(0.0..1.0);
    let session = WitnessSession::new(
        WitnessProfile::new(id, config.run, config.payload_bytes, config.message_ids),
        version,
    );
    let mut device = WitnessDevice::new(WitnessDeviceParams {
        endpoint: number % worker.endpoints.len(),
        lane: worker,
        session,
        shard,
        rng,
        phase,
        acks_max: (config.acks_max / config.devices).max(1),
    });
    let twin = config.timing.twin_interval;
    device.twin_due = twin.map(|interval| Instant::now() + interval.mul_f64(twin_phase));
    device
}
