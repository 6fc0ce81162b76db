//! The `[[fleet]]` tables: devices, their protocols and their credentials.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ScopedThresholds;
use crate::payloads::SimPayloadFormat;
use crate::scenario::limits::{DEVICES_MAX, OFFLINE_QUEUE_MAX, PAYLOAD_BYTES_MAX, WINDOW_MAX};
use crate::scenario::HumanDuration;
use crate::trace::TraceTimeFormat;

/// A group of devices with the same profile.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Fleet")]
pub struct ScenarioFleet {
    pub name: String,
    pub profile: String,
    /// Number of devices. 1..=1000000 across all fleets.
    #[schemars(range(min = 1, max = DEVICES_MAX))]
    pub count: u32,
    /// Device ID pattern. `${n}` is the device number, and `${n:5}` pads it with zeros. Default: the fleet's name
    /// followed by `-${n}`.
    #[serde(default)]
    pub id: Option<String>,
    /// The first device number.
    #[serde(default = "one_u32")]
    pub first: u32,
    /// Protocols with their weights: `{ mqtt5 = 3, mqtt311 = 1, http = 1 }`.
    #[serde(default = "mqtt5_only")]
    pub protocols: BTreeMap<DeviceProtocol, u32>,
    /// Zero-based indexes into the target's endpoint lists that these devices use. Default: all. Each device starts at
    /// its own endpoint and moves to the next after a failure.
    #[serde(default)]
    pub endpoints: Vec<usize>,
    /// Tenant of the fleet's devices; overrides the target's. Devices send `DEVICE@TENANT` as the user name. If
    /// `username` is set, it must include the tenant.
    #[serde(default)]
    pub tenant: Option<String>,
    /// MQTT user name. `${device}` is substituted.
    #[serde(default)]
    pub username: Option<String>,
    #[serde(default)]
    #[schemars(extend("writeOnly" = true))]
    pub password: Option<String>,
    /// Name of the environment variable that contains the password. `${device}` in its value is substituted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_env: Option<String>,
    /// Name of the environment variable that contains the user name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username_env: Option<String>,
    /// Per-device credentials, instead of a shared password.
    #[serde(default)]
    pub credentials: Option<CredentialsSpec>,
    /// Messages per second for the entire fleet at factor 1. Overrides the profile's intervals.
    #[serde(default)]
    pub rate: Option<f64>,
    /// Time between a device's messages. Overrides the profile.
    #[serde(default)]
    pub interval: Option<HumanDuration>,
    /// Size in bytes to which payloads are padded. Overrides the profile. 0..=262144.
    #[serde(default)]
    #[schemars(range(max = PAYLOAD_BYTES_MAX))]
    pub payload_bytes: Option<u32>,
    /// Payload template of all streams. Overrides the profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The encoding of the payloads, also of a replayed trace. Overrides the profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<SimPayloadFormat>,
    /// The content type of the messages. Overrides the profile. Default: that of the format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// For `protobuf`: a file written by `protoc --include_imports --descriptor_set_out`, relative to the scenario.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-path" = true))]
    pub descriptor: Option<String>,
    /// For `protobuf`: the message type, if the descriptor set has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// MQTT topic of all streams. Overrides the profile and the target. `${device}`, `${fleet}`, `${stream}`,
    /// `${client_id}` and `${username}` are substituted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// MQTT QoS: 0, 1 or 2. Overrides the profile.
    #[serde(default)]
    pub qos: Option<u8>,
    /// Publish with the MQTT retain flag. Overrides the profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retain: Option<bool>,
    /// Topic filters to which each device subscribes, with the placeholders of `topic` except `${stream}`. Up to 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subscribe: Vec<String>,
    /// QoS of the subscriptions: 0, 1 or 2. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscribe_qos: Option<u8>,
    /// Whether every connection starts a new session. Default: false, except for MQTT 3.1.1 devices on another broker
    /// that use neither QoS 2 nor subscriptions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_start: Option<bool>,
    /// Maximum unacknowledged publishes per device. 1..=1024, and at most what the server allows.
    #[serde(default = "window")]
    #[schemars(range(min = 1, max = WINDOW_MAX))]
    pub window: u16,
    /// How to handle a message that becomes due while the window is full.
    #[serde(default)]
    pub overflow: WindowOverflow,
    /// With `overflow = "drop"`: how long a message waits for window capacity before it is dropped. 0s..=1h.
    #[serde(default)]
    pub stale_after: Option<HumanDuration>,
    /// Whether messages carry IDs, so that retransmissions are stored only once. Overrides the profile.
    #[serde(default)]
    pub message_ids: Option<bool>,
    /// Number of messages queued while offline. On overflow, the oldest are dropped and counted. Overrides the profile.
    #[serde(default)]
    #[schemars(range(max = OFFLINE_QUEUE_MAX))]
    pub offline_queue: Option<u32>,
    /// MQTT keep-alive interval. 2s..=18h.
    #[serde(default = "keep_alive")]
    pub keep_alive: HumanDuration,
    /// How long the server keeps the session of a disconnected device. With MQTT 3.1.1, only `0s` has an effect.
    #[serde(default = "session_expiry")]
    pub session_expiry: HumanDuration,
    /// Time after the start of the run at which the fleet's devices begin connecting, at the connect rate. Default:
    /// together with the other fleets.
    #[serde(default)]
    pub joins: Option<HumanDuration>,
    /// Time after the start of the run at which the devices disconnect. Default: at the end of the run.
    #[serde(default)]
    pub leaves: Option<HumanDuration>,
    /// Replays a recorded CSV trace (`device,time,payload`) instead of the profile's streams. The path is relative to
    /// the scenario file.
    #[serde(default)]
    pub replay: Option<ReplaySpec>,
    /// Thresholds for this fleet, in addition to those of the entire run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thresholds: Option<ScopedThresholds>,
}

impl ScenarioFleet {
    /// A fleet whose other keys have their defaults.
    pub fn new(name: &str, profile: &str, count: u32) -> Self {
        let keys = serde_json::json!({ "name": name, "profile": profile, "count": count });
        serde_json::from_value(keys).expect("the other keys of a fleet have defaults")
    }

    /// Whether the scenario gives the devices no means of authentication.
    pub fn is_anonymous(&self) -> bool {
        let logins = [&self.password, &self.password_env, &self.username_env];
        self.credentials.is_none() && logins.into_iter().all(Option::is_none)
    }
}

/// The source of a fleet's device credentials: exactly one of `group_key_file`, `group_key_env`, `keys_file`,
/// `passwords_file` and `certificates`, or the last two together. Paths are relative to the scenario. Secret files that
/// other users can read are rejected.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CredentialsSpec {
    /// File with a base64 group key. Each device's key is the base64 HMAC-SHA256 of its ID under the group key, as in
    /// enrollment groups.
    #[schemars(extend("x-path" = true))]
    pub group_key_file: Option<String>,
    /// Environment variable with a base64 group key.
    pub group_key_env: Option<String>,
    /// CSV file with the columns `device` and `key`. Keys are base64.
    #[schemars(extend("x-path" = true))]
    pub keys_file: Option<String>,
    /// CSV file with the column `password` and at least one of `username`, `client_id` and `device`, or with `username`
    /// but no password. Without `device`, the rows are assigned in order.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-path" = true))]
    pub passwords_file: Option<String>,
    /// Directory with `device-ID.pem` and `device-ID.key`, as created by `holdfast cert issue --device`. Requires TLS.
    #[schemars(extend("x-path" = true))]
    pub certificates: Option<String>,
    /// How a device authenticates with its key.
    #[serde(rename = "as")]
    pub present: KeyPresentation,
    /// Lifetime of a token from the time the device connects. 1m..=366d.
    pub token_lifetime: HumanDuration,
    /// Register every device and its key or certificate over HTTP before the run.
    pub register: bool,
}

impl CredentialsSpec {
    /// Whether the devices derive their passwords from keys.
    pub fn has_keys(&self) -> bool {
        self.group_key_file.is_some() || self.group_key_env.is_some() || self.keys_file.is_some()
    }
}

impl Default for CredentialsSpec {
    fn default() -> Self {
        Self {
            group_key_file: None,
            group_key_env: None,
            keys_file: None,
            passwords_file: None,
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
    /// A shared access signature signed with the key.
    #[default]
    Token,
    /// The key itself as the password.
    Key,
}

/// How a device handles messages when its window is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Overflow")]
pub enum WindowOverflow {
    /// Send the message as soon as the window has capacity; its latency counts from its due time. The device pauses
    /// after a rejection.
    #[default]
    Wait,
    /// Drop and count the message, immediately or after `stale_after`. Rejections cause no pause. Use this for overload
    /// tests.
    Drop,
}

/// A recorded trace and its replay settings.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Replay")]
pub struct ReplaySpec {
    #[schemars(extend("x-path" = true))]
    pub file: String,
    /// Unit or format of the timestamps, if the trace is ambiguous.
    #[serde(default)]
    pub time: Option<TraceTimeFormat>,
    /// Replay speed: 2 is twice as fast. 0.001..=100000.
    #[serde(default = "super::unit")]
    pub speed: f64,
    /// Restart the trace when it ends.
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

    /// Name of the target's endpoint list for this protocol.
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

fn one_u32() -> u32 {
    1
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
fn mqtt5_only() -> BTreeMap<DeviceProtocol, u32> {
    BTreeMap::from([(DeviceProtocol::Mqtt5, 1)])
}
