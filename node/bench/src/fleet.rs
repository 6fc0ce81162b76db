//! A simulated fleet for benchmarks. Devices connect first and then publish until they are stopped. Results are
//! computed from the fleet's history (see `recorded`).
//!
//! The live counters lag by 200 ms and are used only to detect when a phase is complete.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use simulator::drive::clock::unix_us;
use simulator::drive::sources::SourceAddresses;
use simulator::drive::stats::{LoadCounters, LoadStats};
use simulator::drive::{preflight, DriveMode, Endpoints, FleetWorker, RunClock, WorkerSpec};
use simulator::plan::LoadPlan;
use simulator::scenario;
use tempfile::TempDir;

use crate::log_progress;
use crate::recorded::{first_acknowledged_us, FleetRecording};

/// Default connection rate per second.
const CONNECT_RATE: u32 = 1_000;
/// Extra time for connecting on a busy machine before the devices publish.
const CONNECT_MARGIN: Duration = Duration::from_secs(2);
const CONNECT_DEADLINE: Duration = Duration::from_secs(60);
/// Scenario duration. It is never reached, because the fleet is stopped explicitly.
const SCENARIO_DURATION: &str = "12h";

/// How the devices publish.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum BenchLoad {
    /// Connected but not publishing.
    Idle,
    /// Closed loop: each device keeps `window` publishes in flight. Measures capacity, not latency.
    Closed { window: u16 },
    /// Open loop: the fleet sends `per_second` messages on a fixed schedule, regardless of responses.
    Open { per_second: f64, window: u16 },
    /// Like `Open`, but messages that wait more than `stale_ms` for the window are dropped and counted. Used for
    /// overload.
    Shed {
        per_second: f64,
        window: u16,
        stale_ms: u32,
    },
    /// Each device drops its connection about 10 ms after CONNACK, without DISCONNECT, and reconnects immediately.
    Churn,
}

/// The content of the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BenchPayload {
    /// One reading, padded with a repeated character.
    Padded,
    /// A timestamp, six changing readings and three constants: about 250 bytes before padding.
    Json,
    /// Random bytes in Base64.
    Incompressible,
}

impl BenchPayload {
    /// The `payload` key of a stream, followed by its variables.
    fn scenario(self, bytes: u32) -> String {
        let (template, walks) = match self {
            Self::Padded => (r#"{"d":"${device}","n":${n},"v":${v:3},"p":"${pad}"}"#, "v"),
            Self::Json => (
                concat!(
                    r#"{"device_id":"${device}","time":"${time}","sequence":${n},"temperature":${a:2},"#,
                    r#""humidity":${b:1},"pressure":${c:2},"vibration":${d:4},"voltage":${e:3},"current":${f:3},"#,
                    r#""status":"running","firmware":"2.14.1","site":"plant-north${pad}"}"#,
                ),
                "abcdef",
            ),
            Self::Incompressible => {
                return format!(
                    "payload = '${{r}}'\n[profile.bench.var.r]\nkind = \"base64\"\nbytes = {}\n",
                    bytes / 4 * 3
                );
            }
        };
        let walk = |name| format!("[profile.bench.var.{name}]\nkind = \"walk\"\nstart = 50\nspread = 25\nstep = 1\n");
        format!(
            "payload = '{template}'\n{}",
            walks.chars().map(walk).collect::<String>()
        )
    }
}

/// TLS settings of a fleet.
#[derive(Clone, Debug)]
pub struct FleetTlsSettings {
    pub roots: PathBuf,
    /// Whether devices resume TLS sessions.
    pub resume: bool,
}

#[derive(Clone, Debug)]
pub struct FleetSpec {
    pub endpoints: Vec<SocketAddr>,
    /// `None`: without TLS.
    pub secure: Option<FleetTlsSettings>,
    /// Whether the endpoints are Holdfast nodes; other brokers receive only telemetry.
    pub is_holdfast: bool,
    pub devices: u32,
    /// Device i is named `{prefix}-{i}`, from 1.
    pub prefix: String,
    pub run: u32,
    pub load: BenchLoad,
    pub payload: BenchPayload,
    pub payload_bytes: u32,
    /// Whether half of the devices use MQTT 5 instead of 3.1.1.
    pub uses_mqtt5: bool,
    pub threads: u32,
    pub message_ids: bool,
    /// Each device sends the next twin report as soon as the previous one is acknowledged.
    pub reports: bool,
    /// Devices answer method calls immediately by echoing the payload.
    pub methods: bool,
    pub ack_timeout: Duration,
    pub connect_timeout: Duration,
    /// Connections opened per second.
    pub connect_rate: u32,
    /// When the devices start publishing; `None` means after the time allowed for connecting.
    pub publish_at: Option<Instant>,
}

impl FleetSpec {
    pub fn new(endpoints: Vec<SocketAddr>, prefix: &str, devices: u32, load: BenchLoad) -> Self {
        Self {
            endpoints,
            secure: None,
            is_holdfast: true,
            devices,
            prefix: prefix.to_owned(),
            run: 1,
            load,
            payload: BenchPayload::Padded,
            payload_bytes: 256,
            uses_mqtt5: true,
            threads: 1,
            message_ids: false,
            reports: false,
            methods: false,
            ack_timeout: Duration::from_secs(20),
            connect_timeout: Duration::from_secs(5),
            connect_rate: CONNECT_RATE,
            publish_at: None,
        }
    }

    /// Time allowed for connecting, including a margin.
    pub fn connect_time(&self) -> Duration {
        Duration::from_secs_f64(f64::from(self.devices) / f64::from(self.connect_rate)) + CONNECT_MARGIN
    }

    fn scenario(&self, hold: Duration) -> String {
        let kind = if self.is_holdfast { "holdfast" } else { "mqtt" };
        let endpoints: Vec<String> = self.endpoints.iter().map(|e| format!("\"{e}\"")).collect();
        let (mode, window, more) = match self.load {
            BenchLoad::Idle | BenchLoad::Churn => ("open", 1, String::new()),
            BenchLoad::Closed { window } => ("closed", window, String::new()),
            BenchLoad::Open { per_second, window } => ("open", window, format!("rate = {per_second:.3}\n")),
            BenchLoad::Shed {
                per_second,
                window,
                stale_ms,
            } => (
                "open",
                window,
                format!(
                    "rate = {per_second:.3}\noverflow = \"drop\"\nstale_after = \"{stale_ms}ms\"\noffline_queue = 0\n"
                ),
            ),
        };
        let tls = match &self.secure {
            None => String::new(),
            Some(secure) => format!(
                "tls = {{ roots_file = '{}', resume = {} }}\n",
                secure.roots.display(),
                secure.resume
            ),
        };
        let mqtt5 = u8::from(self.uses_mqtt5);
        let mut text = format!(
            "name = \"bench\"\nseed = {}\n[target]\nkind = \"{kind}\"\nmqtt = [{}]\n{tls}[run]\nloop = \"{mode}\"\n\
             threads = {}\nconnect_rate = {}\nconnect_timeout = \"{}ms\"\nack_timeout = \"{}ms\"\nbackoff = \"20ms\"\n\
             backoff_max = \"1s\"\n[[fleet]]\nname = \"{}\"\nprofile = \"bench\"\ncount = {}\n\
             protocols = {{ mqtt5 = {mqtt5}, mqtt311 = 1 }}\nwindow = {window}\npayload_bytes = {}\n\
             clean_start = false\n{more}[[phase]]\nkind = \"drain\"\nname = \"connect\"\nduration = \"{}ms\"\n\
             [[phase]]\nkind = \"steady\"\nduration = \"{SCENARIO_DURATION}\"\n[profile.bench]\ntitle = \"bench\"\n\
             message_ids = {}\n",
            self.run,
            endpoints.join(", "),
            self.threads,
            self.connect_rate,
            self.connect_timeout.as_millis(),
            self.ack_timeout.as_millis(),
            self.prefix,
            self.devices,
            self.payload_bytes,
            hold.as_millis().max(1),
            self.message_ids,
        );
        if self.load == BenchLoad::Churn {
            text += "[profile.bench.misbehave]\nflapping = 1.0\nflap_every = \"10ms\"\n";
        } else if self.load != BenchLoad::Idle {
            text += "[[profile.bench.stream]]\ninterval = \"1s\"\n";
            text += &self.payload.scenario(self.payload_bytes);
        }
        if self.reports {
            text += "[profile.bench.twin]\nreport_interval = \"1ms\"\n";
        }
        if self.methods {
            text += "[profile.bench.methods]\ndelay_secs = 0\n";
        }
        text
    }
}

/// A running fleet. Dropping it stops the devices.
pub struct BenchFleet {
    worker: FleetWorker,
    clock: RunClock,
    devices: u32,
    publish_us: u64,
    total: RefCell<LoadStats>,
    plan: LoadPlan,
    dir: TempDir,
}

impl BenchFleet {
    /// Starts the worker threads, which connect the devices.
    pub fn start(spec: &FleetSpec) -> Result<Self, HarnessError> {
        let failed = |e: &dyn std::fmt::Display| HarnessError::new("the fleet", e);
        let hold = match spec.publish_at {
            Some(at) => at.saturating_duration_since(Instant::now()),
            None => spec.connect_time(),
        };
        let text = spec.scenario(hold);
        let loaded = scenario::parse(&PathBuf::from("bench.toml"), text).map_err(|e| failed(&e))?;
        let endpoints = Endpoints::resolve(&loaded).map_err(|e| failed(&e))?;
        let plan = LoadPlan::new(Arc::new(loaded));
        preflight::check(&plan, &endpoints, &SourceAddresses::default()).map_err(|e| failed(&e))?;
        let dir = tempfile::tempdir().map_err(|e| failed(&e))?;
        let begin_unix_us = unix_us();
        let worker = WorkerSpec {
            index: 0,
            of: 1,
            run: spec.run,
            begin_unix_us,
            resume_us: 0,
            endpoints,
            history_dir: dir.path().to_owned(),
            part: "bench".into(),
        };
        Ok(Self {
            worker: FleetWorker::start(&plan, &worker).map_err(|e| failed(&e))?,
            clock: RunClock::new(begin_unix_us, 1.0),
            devices: spec.devices,
            publish_us: u64::try_from(hold.as_micros()).unwrap_or(u64::MAX),
            total: RefCell::new(LoadStats::default()),
            plan,
            dir,
        })
    }

    /// Wall-clock µs since the fleet started, as used in its history.
    pub fn now_us(&self) -> u64 {
        self.clock.now_us()
    }

    /// The live counters, which lag by 200 ms.
    pub fn counts(&self) -> LoadCounters {
        let mut total = self.total.borrow_mut();
        self.worker.take(&mut total);
        total.counts
    }

    /// Waits until every device is connected.
    pub fn wait_connected(&self, interrupt: &Interrupt) -> Result<(), HarnessError> {
        let end = Instant::now() + self.time_until_publish() + CONNECT_DEADLINE;
        loop {
            interrupt.sleep(Duration::from_millis(20))?;
            let connected = self.worker.take(&mut self.total.borrow_mut()).states.connected;
            if connected >= self.devices {
                return Ok(());
            }
            if Instant::now() > end {
                return Err(HarnessError::Failed(format!(
                    "only {connected} of {} devices connected",
                    self.devices
                )));
            }
        }
    }

    /// Waits until every device is connected and publishing.
    pub fn wait_publishing(&self, interrupt: &Interrupt) -> Result<(), HarnessError> {
        self.wait_connected(interrupt)?;
        if self.time_until_publish().is_zero() {
            log_progress("connecting took longer than planned; overdue messages are sent first");
        }
        interrupt.sleep(self.time_until_publish())
    }

    /// Waits until every device has been publishing for `time`.
    pub fn warm_up(&self, time: Duration, interrupt: &Interrupt) -> Result<(), HarnessError> {
        self.wait_publishing(interrupt)?;
        interrupt.sleep(time)
    }

    fn time_until_publish(&self) -> Duration {
        Duration::from_micros(self.publish_us.saturating_sub(self.now_us()))
    }

    /// Stops publishing, waits up to `drain` for in-flight messages, and returns the history.
    ///
    /// # Errors
    /// A worker thread failed, so the history would be incomplete.
    pub fn finish(self, drain: Duration) -> Result<FleetRecording, HarnessError> {
        let ended_us = self.now_us();
        self.worker.set_mode(DriveMode::Stop);
        let end = Instant::now() + drain;
        while Instant::now() < end && !self.worker.take(&mut self.total.borrow_mut()).is_finished {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.worker.set_mode(DriveMode::Abort);
        let Self { worker, plan, dir, .. } = self;
        worker.join().map_err(|e| HarnessError::new("the fleet", e))?;
        Ok(FleetRecording::new(ended_us, plan, dir))
    }

    /// The time by which each of `shards` shards had acknowledged a message, if all have. Wall-clock µs since the fleet
    /// started.
    pub fn every_shard_acknowledged_us(&self, shards: u16) -> Result<Option<u64>, HarnessError> {
        let times = first_acknowledged_us(self.dir.path(), &self.plan, shards)?;
        Ok(times
            .into_iter()
            .collect::<Option<Vec<u64>>>()
            .and_then(|times| times.into_iter().max()))
    }
}
