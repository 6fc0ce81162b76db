//! The `[run]` table: settings of the load generator.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::scenario::HumanDuration;

/// Settings of the load generator. These times are real time.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Run")]
pub struct GeneratorSettings {
    /// `open`: every message has an intended send time. `closed`: each device keeps its window full, which hides server
    /// stalls; reports label this mode.
    #[serde(rename = "loop")]
    pub mode: LoopMode,
    /// Number of processes that share the fleet. 1..=64.
    pub workers: u16,
    /// Threads per process. 1..=64.
    pub threads: u16,
    /// Connections opened per second across all workers, outside ramps and storms.
    pub connect_rate: f64,
    /// Timeout for TCP connect, CONNECT and CONNACK combined.
    pub connect_timeout: HumanDuration,
    /// Time without an expected response after which the device reconnects and resends unacknowledged messages.
    pub ack_timeout: HumanDuration,
    /// Initial limit of the reconnect backoff. Each wait is random up to the limit, which doubles after each failure.
    pub backoff: HumanDuration,
    /// Maximum limit of the reconnect backoff.
    pub backoff_max: HumanDuration,
    /// How long to wait for unanswered operations after the last phase.
    pub drain: HumanDuration,
    /// Source addresses to connect from, used round-robin: addresses, ranges such as `127.0.1.0/24`, or interface
    /// names, which expand to their IPv4 addresses.
    pub source_addresses: Vec<String>,
    /// Address at which the simulator serves its `/metrics`, e.g. `127.0.0.1:9464`.
    pub metrics: Option<String>,
    /// Interval for scraping each node's `/metrics`.
    pub scrape_interval: HumanDuration,
    /// Scenario time from which devices with `[connectivity]` stay online. Default: outages continue until the end.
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
