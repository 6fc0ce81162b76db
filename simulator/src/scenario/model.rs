//! What a scenario file may say. One type per table; every key has a default or is required.
//!
//! Times are *scenario time*: with `compression = 60`, an hour of it passes in a minute. Only the
//! deadlines under `[run]` are real time. Ranges are checked in `check`, because serde cannot say
//! which limit a number breaks.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::limits::{DEVICES_MAX, FLEETS_MAX, JOBS_MAX, OFFLINE_QUEUE_MAX, PAYLOAD_BYTES_MAX, PHASES_MAX, WINDOW_MAX};
use super::span::HumanDuration;
use crate::profiles::DeviceProfile;
use crate::trace::TraceTimeFormat;

/// A fleet and its load over time, and what must hold in the end.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Scenario")]
pub struct LoadScenario {
    /// Shown in every report.
    pub name: String,
    #[serde(default, alias = "title")]
    #[schemars(extend("aliases" = ["title"]))]
    pub description: String,
    /// Same seed and scenario: same devices, payloads and intended times.
    #[serde(default = "one")]
    pub seed: u64,
    /// How much faster scenario time passes than real time. 1..=100000.
    #[serde(default = "unit")]
    pub compression: f64,
    #[serde(default)]
    pub target: ScenarioTarget,
    #[serde(default)]
    pub run: GeneratorSettings,
    /// Profiles of your own, or changed ones, by name; `sim profiles` lists those that ship.
    #[serde(default)]
    pub profile: BTreeMap<String, DeviceProfile>,
    #[serde(default)]
    #[schemars(length(max = FLEETS_MAX))]
    pub fleet: Vec<ScenarioFleet>,
    #[serde(default)]
    #[schemars(length(max = PHASES_MAX))]
    pub phase: Vec<LoadPhase>,
    #[serde(default)]
    pub operator: OperatorSettings,
    #[serde(default)]
    #[schemars(length(max = JOBS_MAX))]
    pub job: Vec<ScenarioJob>,
    #[serde(default)]
    pub thresholds: RunThresholds,
    #[serde(default)]
    pub audit: ScenarioAudit,
    #[serde(default)]
    pub history: HistoryRetention,
}

impl LoadScenario {
    /// The tenant of a fleet's devices; `None`: the cluster's default.
    pub fn tenant<'a>(&'a self, fleet: &'a ScenarioFleet) -> Option<&'a str> {
        fleet.tenant.as_deref().or(self.target.tenant.as_deref())
    }
}

/// What the fleet talks to.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Target")]
pub struct ScenarioTarget {
    /// `holdfast`, or `mqtt` for any broker: telemetry only, no audit.
    #[serde(default)]
    pub kind: TargetKind,
    /// Path of a `cluster.json`; fills the lists and the token below where they are empty.
    #[serde(default)]
    pub cluster: Option<String>,
    /// TLS. Where this table is, even an empty one, a `cluster.json` gives its TLS listeners and their
    /// roots, and an endpoint without a scheme speaks TLS.
    #[serde(default)]
    pub tls: Option<ScenarioTls>,
    /// MQTT over TCP or TLS: `host:port`, `mqtt://host:port` or `mqtts://host:port`.
    #[serde(default)]
    pub mqtt: Vec<String>,
    /// MQTT over WebSocket: `host:port`, `ws://…` or `wss://…`.
    #[serde(default)]
    pub ws: Vec<String>,
    /// HTTP API: ingest, operator and audit. `host:port`, `http://…` or `https://…`.
    #[serde(default)]
    pub http: Vec<String>,
    /// The operator's bearer token. Better: `token_env`.
    #[serde(default)]
    pub token: Option<String>,
    /// Name of the environment variable that holds the token.
    #[serde(default)]
    pub token_env: Option<String>,
    /// Tenant of the fleets that name none; default: the cluster's `default`.
    #[serde(default)]
    pub tenant: Option<String>,
    /// Topic of telemetry where `kind` is `mqtt`; `${device}` and `${stream}` are replaced.
    #[serde(default = "broker_topic")]
    pub topic: String,
}

/// Whom TLS clients trust, and what they remember.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Tls")]
pub struct ScenarioTls {
    /// PEM file of the roots that may vouch for servers, relative to the scenario. Default: the
    /// `ca` of the `cluster.json`; where there is none, this is required.
    pub roots_file: Option<String>,
    /// The name that is asked for and that certificates must have. Default: the host of each endpoint.
    pub server_name: Option<String>,
    /// Whether a device that comes back resumes its session, where the server gives tickets.
    pub resume: bool,
    /// Takes any certificate by anybody: whoever is on the way can read and change everything,
    /// tokens included. For a server whose certificate nobody can check.
    pub insecure_accept_any_certificate: bool,
}

impl Default for ScenarioTls {
    fn default() -> Self {
        Self {
            roots_file: None,
            server_name: None,
            resume: true,
            insecure_accept_any_certificate: false,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TargetKind {
    #[default]
    Holdfast,
    Mqtt,
}

/// How the fleet is driven. These times are real time.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Run")]
pub struct GeneratorSettings {
    /// `open`: every send has its intended time. `closed`: each device keeps its window full,
    /// which hides stalls and is labelled as such.
    #[serde(rename = "loop")]
    pub mode: LoopMode,
    /// Processes that share the fleet. 1..=64.
    pub workers: u16,
    /// Threads of each process. 1..=64.
    pub threads: u16,
    /// Connections opened a second, over all workers, outside ramps and storms.
    pub connect_rate: f64,
    /// TCP connect, CONNECT and CONNACK together.
    pub connect_timeout: HumanDuration,
    /// Silence on something awaited, after which a connection is given up and the rest sent again.
    pub ack_timeout: HumanDuration,
    /// Full-jitter back-off: each wait is a random part of this, doubled per failure …
    pub backoff: HumanDuration,
    /// … up to this.
    pub backoff_max: HumanDuration,
    /// How long unanswered operations may take after the last phase.
    pub drain: HumanDuration,
    /// Source addresses to connect from, in turn: addresses, ranges such as `127.0.1.0/24`, or the
    /// names of interfaces, which stand for their IPv4 addresses.
    pub source_addresses: Vec<String>,
    /// Serves `/metrics` of the simulator here, e.g. `127.0.0.1:9464`.
    pub metrics: Option<String>,
    /// How often `/metrics` of every node is read.
    pub scrape_interval: HumanDuration,
    /// Scenario time from which devices with `[connectivity]` stay online. Default: they never do.
    pub outages_until: Option<HumanDuration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LoopMode {
    #[default]
    Open,
    Closed,
}

impl LoopMode {
    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Closed => "closed",
        }
    }
}

impl Default for GeneratorSettings {
    fn default() -> Self {
        Self {
            mode: LoopMode::Open,
            workers: 1,
            threads: 1,
            connect_rate: 500.0,
            connect_timeout: HumanDuration::secs(5),
            ack_timeout: HumanDuration::secs(10),
            backoff: HumanDuration::millis(100),
            backoff_max: HumanDuration::secs(10),
            drain: HumanDuration::secs(20),
            source_addresses: Vec::new(),
            metrics: None,
            scrape_interval: HumanDuration::secs(5),
            outages_until: None,
        }
    }
}

/// Many devices of one profile.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Fleet")]
pub struct ScenarioFleet {
    pub name: String,
    pub profile: String,
    /// 1..=1000000 over all fleets.
    #[schemars(range(min = 1, max = DEVICES_MAX))]
    pub count: u32,
    /// Device ids; `${n}` is the number, `${n:5}` padded with zeros. Default: the fleet's name.
    #[serde(default)]
    pub id: Option<String>,
    /// The first number.
    #[serde(default = "one_u32")]
    pub first: u32,
    /// How they speak, with weights: `{ mqtt5 = 3, mqtt311 = 1, http = 1 }`.
    #[serde(default = "mqtt5_only")]
    pub protocols: BTreeMap<DeviceProtocol, u32>,
    /// Places in the target's lists, from 0, that these devices use; default all. A device begins at
    /// its own and goes round when it fails.
    #[serde(default)]
    pub endpoints: Vec<usize>,
    /// Tenant of its devices, instead of the target's. They say `DEVICE@TENANT` as user name; where
    /// `username` is given that has to tell it.
    #[serde(default)]
    pub tenant: Option<String>,
    /// `${device}` is replaced.
    #[serde(default)]
    pub username: Option<String>,
    #[serde(default)]
    pub password: Option<String>,
    /// What the devices prove who they are with, instead of a password that is the same for all.
    #[serde(default)]
    pub credentials: Option<CredentialsSpec>,
    /// Messages a second over the whole fleet at factor 1; instead of the profile's intervals.
    #[serde(default)]
    pub rate: Option<f64>,
    /// Between two messages of a device; instead of the profile's.
    #[serde(default)]
    pub interval: Option<HumanDuration>,
    /// Payloads are padded to this. Instead of the profile's size. 0..=262144.
    #[serde(default)]
    #[schemars(range(max = PAYLOAD_BYTES_MAX))]
    pub payload_bytes: Option<u32>,
    /// 0 or 1; instead of the profile's.
    #[serde(default)]
    pub qos: Option<u8>,
    /// Unacknowledged publishes of a device. 1..=1024, and what the server allows.
    #[serde(default = "window")]
    #[schemars(range(min = 1, max = WINDOW_MAX))]
    pub window: u16,
    /// What becomes of a message that falls due while the window is full.
    #[serde(default)]
    pub overflow: WindowOverflow,
    /// With `overflow = "drop"`: how long a message waits for room before it is dropped. 0s..=1h.
    #[serde(default)]
    pub stale_after: Option<HumanDuration>,
    /// Whether messages carry ids, so that repetitions are stored once. Instead of the profile's.
    #[serde(default)]
    pub message_ids: Option<bool>,
    /// Messages kept while offline; beyond, the oldest are dropped and counted. Instead of the profile's.
    #[serde(default)]
    #[schemars(range(max = OFFLINE_QUEUE_MAX))]
    pub offline_queue: Option<u32>,
    /// 2s..=18h.
    #[serde(default = "keep_alive")]
    pub keep_alive: HumanDuration,
    #[serde(default = "session_expiry")]
    pub session_expiry: HumanDuration,
    /// When its devices connect, from the beginning of the run, at the connect rate. Default: with
    /// the others.
    #[serde(default)]
    pub joins: Option<HumanDuration>,
    /// When they say goodbye, from the beginning of the run. Default: at its end.
    #[serde(default)]
    pub leaves: Option<HumanDuration>,
    /// CSV of a recorded trace: `device,time,payload`; instead of the profile's streams. Relative
    /// to the scenario file.
    #[serde(default)]
    pub replay: Option<ReplaySpec>,
    /// What this fleet is held to by itself, beside the thresholds of the whole run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thresholds: Option<ScopedThresholds>,
}

/// Where the secrets of a fleet's devices come from: one of `group_key_file`, `group_key_env`,
/// `keys_file` and `certificates`. Paths are relative to the scenario; a file with secrets that
/// others may read is refused.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CredentialsSpec {
    /// File with the base64 of a key; each device's own is HMAC-SHA256 of its id by this one, in
    /// base64, as in enrollment groups.
    pub group_key_file: Option<String>,
    /// The same, from an environment variable.
    pub group_key_env: Option<String>,
    /// CSV with the columns `device` and `key`, keys in base64.
    pub keys_file: Option<String>,
    /// Directory with `device-ID.pem` and `device-ID.key`, as `holdfast cert issue --device` makes
    /// them. Needs TLS.
    pub certificates: Option<String>,
    /// How a key is presented.
    #[serde(rename = "as")]
    pub present: KeyPresentation,
    /// How long a token counts from when the device connects. 1m..=366d.
    pub token_lifetime: HumanDuration,
    /// Before the run, registers every device and tells the cluster its key or certificate over HTTP.
    pub register: bool,
}

impl Default for CredentialsSpec {
    fn default() -> Self {
        Self {
            group_key_file: None,
            group_key_env: None,
            keys_file: None,
            certificates: None,
            present: KeyPresentation::Token,
            token_lifetime: HumanDuration::secs(3_600),
            register: false,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Present")]
pub enum KeyPresentation {
    /// A shared access signature that the key has signed.
    #[default]
    Token,
    /// The key itself as password.
    Key,
}

/// A device's way with more than the server takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Overflow")]
pub enum WindowOverflow {
    /// It is sent as soon as there is room, and its latency counts from when it was due. After a
    /// refusal the device pauses.
    #[default]
    Wait,
    /// It is dropped and counted, at once or `stale_after` later; refusals change nothing. For load
    /// beyond what a server takes.
    Drop,
}

/// A recorded trace and how fast it is played.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Replay")]
pub struct ReplaySpec {
    pub file: String,
    /// Unit or form of the times, where the trace leaves it open.
    #[serde(default)]
    pub time: Option<TraceTimeFormat>,
    /// 2 plays twice as fast. 0.001..=100000.
    #[serde(default = "unit")]
    pub speed: f64,
    /// Begin again at the end.
    #[serde(default)]
    pub repeat: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Protocol")]
pub enum DeviceProtocol {
    Mqtt5,
    Mqtt311,
    Mqtt5Ws,
    Mqtt311Ws,
    Http,
}

impl DeviceProtocol {
    pub const ALL: [DeviceProtocol; 5] = [Self::Mqtt5, Self::Mqtt311, Self::Mqtt5Ws, Self::Mqtt311Ws, Self::Http];

    pub fn name(self) -> &'static str {
        match self {
            Self::Mqtt5 => "mqtt5",
            Self::Mqtt311 => "mqtt311",
            Self::Mqtt5Ws => "mqtt5-ws",
            Self::Mqtt311Ws => "mqtt311-ws",
            Self::Http => "http",
        }
    }

    /// The target's list of endpoints for it.
    pub fn list(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Mqtt5Ws | Self::Mqtt311Ws => "ws",
            Self::Mqtt5 | Self::Mqtt311 => "mqtt",
        }
    }

    pub fn is_ws(self) -> bool {
        matches!(self, Self::Mqtt5Ws | Self::Mqtt311Ws)
    }

    pub fn is_v5(self) -> bool {
        matches!(self, Self::Mqtt5 | Self::Mqtt5Ws)
    }
}

/// A stretch of the run. Factors multiply the rate of every fleet that is not aligned to a clock.
/// Which of the optional keys belong to which kind is said beside them.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Phase")]
pub struct LoadPhase {
    pub kind: LoadPhaseKind,
    #[serde(alias = "for")]
    #[schemars(extend("aliases" = ["for"]))]
    pub duration: HumanDuration,
    /// Shown in reports; default: the kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// ramp: factor at the beginning (0).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<f64>,
    /// ramp: factor at the end (1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<f64>,
    /// steady, reconnect-storm: factor throughout (1); burst: within a burst (required).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub factor: Option<f64>,
    /// burst: how long each lasts (required).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub length: Option<HumanDuration>,
    /// burst: from one to the next (required).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<HumanDuration>,
    /// diurnal: the lowest factor (0.2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub low: Option<f64>,
    /// diurnal: the highest factor (1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub high: Option<f64>,
    /// diurnal: from peak to peak (24h).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<HumanDuration>,
    /// diurnal: when the first peak is, from the beginning of the phase (18h).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak: Option<HumanDuration>,
    /// reconnect-storm: share of the devices that lose their connections (1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<f64>,
    /// reconnect-storm: within which time they lose them (0s).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over: Option<HumanDuration>,
    /// What the messages that fall due in this phase are held to, beside the thresholds of the whole run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thresholds: Option<ScopedThresholds>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "PhaseWord")]
pub enum LoadPhaseKind {
    /// The factor goes evenly from one value to another; devices that are not connected yet
    /// connect evenly over it.
    Ramp,
    Steady,
    /// `factor` for `length`, every `every`; 1 between.
    Burst,
    /// A day's curve between `low` and `high`.
    Diurnal,
    /// A share of the devices loses its connections without a farewell.
    ReconnectStorm,
    /// Nothing new is sent.
    Drain,
}

impl LoadPhaseKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ramp => "ramp",
            Self::Steady => "steady",
            Self::Burst => "burst",
            Self::Diurnal => "diurnal",
            Self::ReconnectStorm => "reconnect-storm",
            Self::Drain => "drain",
        }
    }
}

impl LoadPhase {
    pub fn title(&self) -> &str {
        self.name.as_deref().unwrap_or(self.kind.name())
    }
}

/// What an operator does meanwhile over HTTP, a second, over all fleets that obey.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Operator")]
pub struct OperatorSettings {
    /// Changes of desired properties.
    pub desired_rate: f64,
    /// Reads of twins, at any node.
    pub read_rate: f64,
    /// Method calls.
    pub method_rate: f64,
    /// Devices whose desired `firmware` is changed, once each, spread over the run. Share, 0..=1.
    pub firmware_share: f64,
}

/// A job that the operator begins. Beside these keys it has those of a file for `holdfast job run`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Job")]
pub struct ScenarioJob {
    /// When it begins, from the beginning of the run.
    pub at: HumanDuration,
    /// For the devices of this fleet. Default: for all of the run; `where` or `devices` say it otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<String>,
    /// Fleets on whose every device the job must be done; otherwise the audit fails.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub must_finish: Vec<String>,
    #[serde(flatten)]
    pub order: serde_json::Map<String, serde_json::Value>,
}

/// What decides pass or fail; what is left out is not judged.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Thresholds")]
pub struct RunThresholds {
    /// Latency of telemetry from its intended time; what was never sent or answered counts with the time that
    /// it waited.
    #[serde(alias = "latency_p50_max")]
    #[schemars(extend("aliases" = ["latency_p50_max"]))]
    pub latency_p50: Option<HumanDuration>,
    #[serde(alias = "latency_p99_max")]
    #[schemars(extend("aliases" = ["latency_p99_max"]))]
    pub latency_p99: Option<HumanDuration>,
    #[serde(alias = "latency_p999_max")]
    #[schemars(extend("aliases" = ["latency_p999_max"]))]
    pub latency_p999: Option<HumanDuration>,
    pub latency_max: Option<HumanDuration>,
    /// Acknowledged messages a second, mean over the phases that send.
    pub throughput_min: Option<f64>,
    /// Share of telemetry that was refused.
    pub refused_share_max: Option<f64>,
    /// Share of telemetry that was never answered, or waited for the server and was never sent.
    pub unknown_share_max: Option<f64>,
    /// Share of devices that were connected when sending ended.
    pub connected_share_min: Option<f64>,
    /// Connections lost that no phase or profile asked for.
    pub disconnects_max: Option<u64>,
    /// The 99th percentile of the generator's own delay.
    #[serde(alias = "send_lag_p99_max")]
    #[schemars(extend("aliases" = ["send_lag_p99_max"]))]
    pub send_lag_p99: Option<HumanDuration>,
    /// Growth of resident memory of any node, MiB an hour, where the confidence allows a verdict.
    pub memory_growth_max: Option<f64>,
    /// Those of these limits that end the run as soon as they are broken. Judged once a second over everything so
    /// far, from `abort_after` on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abort_on: Vec<AbortOn>,
    /// Real time.
    pub abort_after: Option<HumanDuration>,
}

/// What a fleet or a phase may be held to by itself; the keys mean what they mean for the whole run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Limits")]
pub struct ScopedThresholds {
    #[serde(alias = "latency_p50_max")]
    #[schemars(extend("aliases" = ["latency_p50_max"]))]
    pub latency_p50: Option<HumanDuration>,
    #[serde(alias = "latency_p99_max")]
    #[schemars(extend("aliases" = ["latency_p99_max"]))]
    pub latency_p99: Option<HumanDuration>,
    #[serde(alias = "latency_p999_max")]
    #[schemars(extend("aliases" = ["latency_p999_max"]))]
    pub latency_p999: Option<HumanDuration>,
    pub latency_max: Option<HumanDuration>,
    pub throughput_min: Option<f64>,
    pub refused_share_max: Option<f64>,
    pub unknown_share_max: Option<f64>,
}

impl RunThresholds {
    /// Those that a fleet or a phase may have as well.
    pub fn limits(&self) -> ScopedThresholds {
        ScopedThresholds {
            latency_p50: self.latency_p50,
            latency_p99: self.latency_p99,
            latency_p999: self.latency_p999,
            latency_max: self.latency_max,
            throughput_min: self.throughput_min,
            refused_share_max: self.refused_share_max,
            unknown_share_max: self.unknown_share_max,
        }
    }
}

/// A limit that can be judged while the run goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AbortOn {
    LatencyP50,
    LatencyP99,
    LatencyP999,
    LatencyMax,
    RefusedShareMax,
    DisconnectsMax,
}

/// Reading the cluster back.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Audit")]
pub struct ScenarioAudit {
    pub enabled: bool,
    /// Samples during the run; `0s`: none.
    pub sample_interval: HumanDuration,
    /// Devices per sample. 1..=1000.
    pub sample_devices: u32,
    /// For one request over all nodes.
    pub read_deadline: HumanDuration,
    /// How long a desired change may take to reach a connected device.
    pub desired_deadline: HumanDuration,
}

impl Default for ScenarioAudit {
    fn default() -> Self {
        Self {
            enabled: true,
            sample_interval: HumanDuration::secs(0),
            sample_devices: 20,
            read_deadline: HumanDuration::secs(30),
            desired_deadline: HumanDuration::secs(10),
        }
    }
}

/// What is kept of the history while the run goes on.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "HistoryKeep")]
pub struct HistoryRetention {
    /// Bytes on disk, e.g. `10000000000`; beyond, the oldest segments are deleted and not audited.
    /// Default: everything is kept.
    pub bytes_max: Option<u64>,
}

fn one() -> u64 {
    1
}
fn one_u32() -> u32 {
    1
}
fn unit() -> f64 {
    1.0
}
fn window() -> u16 {
    16
}
fn keep_alive() -> HumanDuration {
    HumanDuration::secs(60)
}
fn session_expiry() -> HumanDuration {
    HumanDuration::secs(3_600)
}
fn broker_topic() -> String {
    "devices/${device}/telemetry".into()
}
fn mqtt5_only() -> BTreeMap<DeviceProtocol, u32> {
    BTreeMap::from([(DeviceProtocol::Mqtt5, 1)])
}
