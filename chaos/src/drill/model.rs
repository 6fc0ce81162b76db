//! What a drill file may say. One type per table; every key has a default or is required.
//!
//! The workload is a scenario of the simulator without its name, seed, target and phases, which
//! the drill supplies. Ranges are checked in `check`. What scenarios have as well may be called as it is
//! there.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use simulator::scenario::HumanDuration;

/// Load, faults over time, and what must hold.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    pub name: String,
    #[serde(alias = "description")]
    #[schemars(extend("aliases" = ["description"]))]
    pub title: String,
    /// What it teaches, in a sentence or two.
    #[serde(default)]
    pub teaches: String,
    /// Same seed, same faults at the same times, same load.
    #[serde(default = "one")]
    pub seed: u64,
    /// With more devices than this, by `--devices`, each sends so much less often that all together send no more.
    #[serde(default)]
    pub slower_beyond: Option<u32>,
    #[serde(default)]
    pub cluster: DrillClusterSpec,
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub workload: toml::Table,
    /// A rule that watches the drill's devices, with the keys of a file for `holdfast rule put`; whether each crossing
    /// was one alarm is judged, and so are its patches of tags and its notices to `webhook = "drill"`.
    #[serde(default)]
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    pub rule: Option<toml::Table>,
    #[serde(default)]
    pub phases: DrillPhases,
    #[serde(default)]
    pub fault: Vec<ScheduledFault>,
    #[serde(default)]
    pub nemesis: Option<Nemesis>,
    #[serde(default)]
    pub thresholds: DrillThresholds,
    #[serde(default)]
    pub abort: Option<AbortConditions>,
    #[serde(default)]
    pub checks: CheckSettings,
    #[serde(default)]
    pub expect: DrillExpectation,
}

/// The cluster that `chaos run` starts where it is given none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "ClusterWish")]
pub struct DrillClusterSpec {
    /// 1..=9.
    pub nodes: u16,
    /// 1..=256.
    pub shards: u16,
    /// How many zones its nodes are dealt to in turn; one each by default. 1..=9.
    pub zones: Option<u16>,
    /// Its nodes run under the library that knows what was synced: for power cuts. Slower.
    pub power: bool,
    /// By how many milliseconds the clocks of nodes are off from their very first start on, by node id.
    /// With it, also empty, its nodes run under the library that `clock.at_start` takes.
    pub clocks: Option<std::collections::BTreeMap<String, i64>>,
    /// It writes a backup beside itself, so that it may be lost: for `cluster.lost`.
    pub backup: bool,
    /// A small file system of its own, in MiB, where root can mount one: for full disks. 256..=16384.
    pub disk_mib: Option<u64>,
    /// A network namespace of its own, in which each node has an address: for faults of packets.
    /// Where root can make one.
    pub network: bool,
    /// Variables for the nodes: `HOLDFAST_SECTION_KEY`.
    pub env: std::collections::BTreeMap<String, String>,
}

impl Default for DrillClusterSpec {
    fn default() -> Self {
        Self {
            nodes: 3,
            shards: 16,
            zones: None,
            power: false,
            clocks: None,
            backup: false,
            disk_mib: None,
            network: false,
            env: Default::default(),
        }
    }
}

/// How long each phase lasts. Their order is fixed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Phases")]
pub struct DrillPhases {
    /// Devices connect. 1s..=1h.
    pub ramp: HumanDuration,
    /// The hypothesis is tested before anything is broken. 1s..=1h.
    pub steady: HumanDuration,
    /// 1s..=24h.
    pub faults: HumanDuration,
    /// Within this after the last heal everything serves again. 1s..=1h.
    pub settle: HumanDuration,
}

impl Default for DrillPhases {
    fn default() -> Self {
        Self {
            ramp: HumanDuration::secs(5),
            steady: HumanDuration::secs(8),
            faults: HumanDuration::secs(30),
            settle: HumanDuration::secs(90),
        }
    }
}

/// A fault at a fixed time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "FaultAt")]
pub struct ScheduledFault {
    /// As in `holdfast chaos list`.
    pub kind: String,
    /// `busiest`, `idlest`, `random`, `all`, `minority`, `catalog`, `node:N`, `shard:N`, `zone:NAME`.
    #[serde(default = "random")]
    pub on: String,
    /// From the beginning of the phase of faults.
    pub at: HumanDuration,
    /// Up to this much later, drawn from the seed.
    #[serde(default)]
    pub spread: HumanDuration,
    #[serde(rename = "for", alias = "duration", default = "five")]
    #[schemars(extend("aliases" = ["duration"]))]
    pub length: HumanDuration,
    /// Times in all. 1..=1000.
    #[serde(default = "once")]
    pub repeat: u32,
    /// From one to the next.
    #[serde(default = "ten")]
    pub every: HumanDuration,
    #[serde(default)]
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub with: toml::Table,
}

/// Faults by chance, from the seed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Nemesis {
    /// Mean time from one fault to the next. 100ms..=1h.
    pub mean_between: HumanDuration,
    /// Mean length of a fault, at least a second. 1s..=1h.
    #[serde(default = "five")]
    pub mean_length: HumanDuration,
    /// How many at the same time, at most. 1..=16.
    #[serde(default = "once")]
    pub at_once: u32,
    pub fault: Vec<NemesisChoice>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Choice")]
pub struct NemesisChoice {
    pub kind: String,
    #[serde(default = "random")]
    pub on: String,
    /// How likely, beside the others. Above 0.
    #[serde(default = "unit")]
    pub weight: f64,
    #[serde(default)]
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub with: toml::Table,
}

/// The hypothesis, before, during and after the faults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Thresholds")]
pub struct DrillThresholds {
    /// Broken: no verdict, because the cluster was not well before anything was done to it.
    pub before: Hypothesis,
    pub during: Hypothesis,
    /// Measured in the last seconds of the phase of liveness.
    pub after: Hypothesis,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Hypothesis {
    /// Share of the messages intended then that were acknowledged within two seconds.
    pub availability_min: Option<f64>,
    /// Latency of acknowledged telemetry from its intended time.
    #[serde(alias = "latency_p99")]
    #[schemars(extend("aliases" = ["latency_p99"]))]
    pub latency_p99_max: Option<HumanDuration>,
    /// Share of the devices that is connected at the end of the phase.
    pub connected_share_min: Option<f64>,
}

/// When everything is healed at once and the drill ends early: one of these is broken …
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Abort")]
pub struct AbortConditions {
    /// Acknowledgements, as a share of what was acknowledged in the steady phase.
    #[serde(default)]
    pub throughput_share_min: Option<f64>,
    /// Latency of acknowledged telemetry from its intended time.
    #[serde(default)]
    #[serde(alias = "latency_p99")]
    #[schemars(extend("aliases" = ["latency_p99"]))]
    pub latency_p99_max: Option<HumanDuration>,
    /// Share of the devices that is connected.
    #[serde(default)]
    pub connected_share_min: Option<f64>,
    /// … for this long. 1s..=1h.
    pub within: HumanDuration,
}

/// Which invariants are judged, and their bounds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Checks")]
pub struct CheckSettings {
    /// Invariants that this drill does not judge, by name.
    pub without: Vec<String>,
    /// Resident memory of any node, MiB.
    pub memory_mib_max: u64,
    /// A shard that no fault touched is never without an acknowledgement for longer.
    pub unaffected_gap_max: HumanDuration,
    /// No request of the operator's takes longer. The nodes' own deadline is 10 s; at 15 s the operator
    /// gives up. 1s..=14s.
    pub request_max: HumanDuration,
    /// What went with a lost cluster was acknowledged at most so long before: the 15 s of the backup, and some for
    /// a busy machine. 1s..=1h.
    pub lost_age_max: HumanDuration,
}

impl Default for CheckSettings {
    fn default() -> Self {
        Self {
            without: Vec::new(),
            memory_mib_max: 2_048,
            unaffected_gap_max: HumanDuration::secs(10),
            request_max: HumanDuration::secs(13),
            lost_age_max: HumanDuration::secs(20),
        }
    }
}

/// What whoever wrote the drill expects; told beside what is predicted and measured.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Expect")]
pub struct DrillExpectation {
    /// Whether a majority of every shard's replicas is whole throughout.
    pub majority_survives: Option<bool>,
    pub text: String,
}

fn one() -> u64 {
    1
}
fn once() -> u32 {
    1
}
fn unit() -> f64 {
    1.0
}
fn random() -> String {
    "random".into()
}
fn five() -> HumanDuration {
    HumanDuration::secs(5)
}
fn ten() -> HumanDuration {
    HumanDuration::secs(10)
}
