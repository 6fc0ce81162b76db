//! The file format of device profiles. The state machines in the sibling modules implement the behavior.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::payloads::{Dist, PayloadVariable, SimPayloadFormat};
use crate::scenario::HumanDuration;

/// The behavior of one kind of device. Built-in profiles are TOML files; a scenario can define its own under
/// `[profile.NAME]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Profile")]
pub struct DeviceProfile {
    /// One-line description shown by `sim profiles`.
    pub title: String,
    /// The DTDL model ID that devices announce in their MQTT user name, such as `dtmi:acme:Pump;1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// The cluster's profile with which the devices are registered, such as `tasmota`. It maps the topics of the
    /// streams. These devices send only telemetry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mqtt_profile: Option<String>,
    /// MQTT QoS: 0, 1 or 2.
    #[serde(default = "one")]
    pub qos: u8,
    /// Whether messages carry IDs, so that retransmissions are stored only once. Without IDs, possible duplicates are
    /// counted separately.
    #[serde(default = "yes")]
    pub message_ids: bool,
    /// Number of messages queued while offline and sent in order after reconnecting. On overflow, the oldest are
    /// dropped and counted. With 0, messages due while offline are dropped. 0..=1000000.
    #[serde(default = "thousand")]
    pub offline_queue: u32,
    /// Whether `${time}` starts at the real start of the run instead of 1 January 2026. Needed for rules that use
    /// event time. Payloads then differ between runs.
    #[serde(default)]
    pub real_time: bool,
    /// Payload variables, by name.
    #[serde(default, rename = "var")]
    pub variables: BTreeMap<String, PayloadVariable>,
    /// The device's telemetry streams. Up to 8.
    #[serde(default)]
    pub stream: Vec<StreamProfile>,
    /// Alternating online and offline periods.
    #[serde(default)]
    pub connectivity: Option<ConnectivityProfile>,
    /// Twin behavior: what the device reports and which desired properties it applies.
    #[serde(default)]
    pub twin: Option<TwinProfile>,
    /// Responds to method calls.
    #[serde(default)]
    pub methods: Option<MethodProfile>,
    /// Receives and acknowledges cloud-to-device messages.
    #[serde(default)]
    pub messages: bool,
    /// Updates its firmware when the desired property `firmware` requests another version.
    #[serde(default)]
    pub firmware: Option<FirmwareProfile>,
    /// Acts as a gateway for child devices.
    #[serde(default)]
    pub gateway: Option<GatewayProfile>,
    /// Deliberate misbehavior.
    #[serde(default)]
    pub misbehave: Option<MisbehaviorProfile>,
}

/// A stream of telemetry messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Stream")]
pub struct StreamProfile {
    /// Stream name. Empty for the default stream.
    #[serde(default)]
    pub name: String,
    /// Mean time between messages. At least 1ms.
    pub interval: HumanDuration,
    /// Distribution of the intervals.
    #[serde(default)]
    pub spread: IntervalSpread,
    /// Fraction of the interval by which `fixed` intervals vary, or over which aligned devices are spread. 0..=1.
    #[serde(default)]
    pub jitter: f64,
    /// Per-device intervals, assigned round-robin. Replaces `interval`.
    #[serde(default)]
    pub intervals: Vec<HumanDuration>,
    /// Send at multiples of the interval on the scenario clock, like meters that report on the hour. Phases do not
    /// change the rate, but a drain phase stops the stream.
    #[serde(default)]
    pub align: bool,
    /// Selects the interval by the state of a variable.
    #[serde(default)]
    pub by: Option<IntervalsByState>,
    /// Payload template: text with `${…}` placeholders.
    pub payload: String,
    /// The encoding of the payload. Default: `text`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<SimPayloadFormat>,
    /// The content type of the messages. Default: that of the format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// For `protobuf`: a file written by `protoc --include_imports --descriptor_set_out`, relative to the scenario.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-path" = true))]
    pub descriptor: Option<String>,
    /// For `protobuf`: the message type, if the descriptor set has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// MQTT topic; overrides the target's. `${device}`, `${fleet}`, `${stream}`, `${client_id}` and `${username}` are
    /// substituted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Publish with the MQTT retain flag.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retain: bool,
    /// Payload size in bytes that `${pad}` pads to.
    #[serde(default)]
    pub size: Option<Dist>,
    /// Publish every Nth message twice with the same ID. 0 disables this.
    #[serde(default)]
    pub duplicate_every: u32,
    /// Swap every Nth message with the next one. 0 disables this.
    #[serde(default)]
    pub reorder_every: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Spread")]
pub enum IntervalSpread {
    /// A fixed interval, varied by `jitter`.
    #[default]
    Fixed,
    /// Like `fixed`, but the devices start at evenly spread times instead of random ones, so that the fleet has its
    /// rate even in less than one interval.
    Even,
    /// A Poisson process.
    Exponential,
    /// Two thirds of the intervals are within a factor of two, and a few are much longer.
    Bursty,
}

/// Message intervals for each state of a variable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ByState")]
pub struct IntervalsByState {
    pub variable: String,
    pub intervals: BTreeMap<String, HumanDuration>,
}

/// Durations of online and offline periods, in seconds of scenario time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Connectivity")]
pub struct ConnectivityProfile {
    pub online_secs: Dist,
    pub offline_secs: Dist,
    /// Send DISCONNECT before going offline.
    #[serde(default)]
    pub graceful: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Twin")]
pub struct TwinProfile {
    /// Time between reports. A report waits for the response to the previous one. At least 1ms.
    #[serde(default)]
    pub report_interval: Option<HumanDuration>,
    /// Numeric desired properties that the device applies and reports back. `interval_secs` changes the send interval;
    /// the others drive `follow` variables.
    #[serde(default)]
    pub obey: Vec<String>,
    /// Whether every report includes all applied properties instead of only the changed ones.
    #[serde(default)]
    pub full_state: bool,
    /// Properties that each device reports once, after it first connects.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reported: BTreeMap<String, serde_json::Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Methods")]
pub struct MethodProfile {
    /// Response delay in seconds.
    #[serde(default)]
    pub delay_secs: Dist,
    /// Fraction of calls that get status 500.
    #[serde(default)]
    pub fail_share: f64,
    /// Fraction of calls that get no response.
    #[serde(default)]
    pub silent_share: f64,
}

/// Duration of each update step in seconds, and the fraction of updates that fail in each way.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Firmware")]
pub struct FirmwareProfile {
    #[serde(default = "factory")]
    pub factory: String,
    pub download_secs: Dist,
    pub install_secs: Dist,
    pub reboot_secs: Dist,
    /// Number of bytes actually downloaded from the start of the image. 0 disables the download. 0..=1048576.
    #[serde(default)]
    pub download_bytes: u32,
    /// Fraction of updates whose download fails.
    #[serde(default)]
    pub fail_download: f64,
    /// Fraction of updates whose image fails verification.
    #[serde(default)]
    pub fail_verify: f64,
    /// Fraction of updates whose installation fails.
    #[serde(default)]
    pub fail_install: f64,
    /// Fraction of updates after which the device reboots with the old version.
    #[serde(default)]
    pub fail_rollback: f64,
    /// Fraction of updates after which the device never reconnects.
    #[serde(default)]
    pub fail_brick: f64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Gateway")]
pub struct GatewayProfile {
    /// Number of children per gateway. 1..=1000.
    pub children: u32,
}

/// Fractions refer to the fleet's devices and are drawn independently.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Misbehave")]
pub struct MisbehaviorProfile {
    /// Fraction of devices that repeatedly drop their connection without DISCONNECT.
    pub flapping: f64,
    /// Mean time between connection drops of a flapping device.
    pub flap_every: Option<HumanDuration>,
    /// Fraction of devices whose clock is wrong.
    pub wrong_clock: f64,
    /// Offset of a wrong clock, in seconds.
    pub clock_skew_secs: Dist,
    /// Fraction of devices that share their ID with another client, so that the two disconnect each other.
    pub duplicate_id: f64,
    /// Fraction of devices that never acknowledge messages.
    pub never_acks: f64,
    /// Fraction of devices that periodically stop reading.
    pub slow_reader: f64,
    /// Length of a slow reader's pauses, and of the time between them.
    pub slow_for: Option<HumanDuration>,
    /// Fraction of devices that send malformed packets.
    pub malformed: f64,
    /// Mean time between malformed packets.
    pub malformed_every: Option<HumanDuration>,
    /// Fraction of devices that disconnect without DISCONNECT and never reconnect.
    pub gone: f64,
    /// Time after the first connection at which those devices disconnect.
    pub gone_after: Option<HumanDuration>,
}

fn one() -> u8 {
    1
}
fn yes() -> bool {
    true
}
fn thousand() -> u32 {
    1_000
}
fn factory() -> String {
    "1.0.0".into()
}
