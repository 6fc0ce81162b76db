//! The drill file format, with one type per TOML table. Every key has a default or is required.
//!
//! The workload is a simulator scenario without its name, seed, target and phases, which the drill supplies. Ranges are
//! validated in `check`. Keys that scenarios also have accept the scenario's name as an alias.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use simulator::scenario::HumanDuration;

use super::workload::DrillWorkload;
use crate::probe::model::{ExpectedAlert, ProbeSpec};

/// A drill: a workload, a schedule of faults, and the conditions that must hold.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    pub name: String,
    #[serde(alias = "description")]
    #[schemars(extend("aliases" = ["description"]))]
    pub title: String,
    /// What the drill demonstrates, in one or two sentences.
    #[serde(default)]
    pub teaches: String,
    /// Random seed. The same seed produces the same load and the same faults at the same times.
    #[serde(default = "one")]
    pub seed: u64,
    /// If `--devices` exceeds this count, each device's send rate is reduced so that the total rate does not increase.
    #[serde(default)]
    pub slower_beyond: Option<u32>,
    #[serde(default)]
    pub cluster: DrillClusterSpec,
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub workload: DrillWorkload,
    /// A rule to evaluate on the drill's devices, in the file format of `holdfast rule put`. The drill verifies that
    /// each threshold crossing raises exactly one alarm, and checks the rule's tag patches and its notifications to
    /// `webhook = "drill"`.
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
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub probe: Vec<ProbeSpec>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expect_alert: Vec<ExpectedAlert>,
    /// The absolute path of the drill file.
    #[serde(skip)]
    pub file: std::path::PathBuf,
    /// The absolute directory of the drill file, in which commands run and relative paths start.
    #[serde(skip)]
    pub dir: std::path::PathBuf,
    /// Keys and options that were changed, or found to have no effect, while the drill was loaded.
    #[serde(skip)]
    pub warnings: Vec<String>,
}

/// The cluster that `chaos run` starts if no existing cluster is given.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "ClusterWish")]
pub struct DrillClusterSpec {
    /// Number of nodes. 1..=9.
    pub nodes: u16,
    /// Number of shards. 1..=256.
    pub shards: u16,
    /// Number of zones, assigned to the nodes round-robin. Default: one zone per node. 1..=9.
    pub zones: Option<u16>,
    /// Run the nodes with a preloaded library that tracks synced writes. Required for power cuts; slows the nodes down.
    pub power: bool,
    /// Clock offsets in milliseconds by node ID, applied from the first start. Setting this key, even to an empty
    /// table, preloads the library that `clock.at_start` requires.
    pub clocks: Option<std::collections::BTreeMap<String, i64>>,
    /// Write backups to a directory next to the cluster. Required for `cluster.lost`.
    pub backup: bool,
    /// Size in MiB of a dedicated file system for disk-full faults. Requires root. 256..=16384.
    pub disk_mib: Option<u64>,
    /// Run the cluster in its own network namespace, with one address per node. Required for packet faults; requires
    /// root.
    pub network: bool,
    /// Environment variables for the nodes, in the form `HOLDFAST_SECTION_KEY`.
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

/// Duration of each phase. The order of the phases is fixed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Phases")]
pub struct DrillPhases {
    /// Time for the devices to connect. 1s..=1h.
    pub ramp: HumanDuration,
    /// Time to verify the steady-state hypothesis before any fault is injected. 1s..=1h.
    pub steady: HumanDuration,
    /// Minimum duration of the fault phase, which lasts until the last scheduled fault has ended. 1s..=24h.
    pub faults: HumanDuration,
    /// Time within which the cluster must fully recover after the last fault is healed. 1s..=1h.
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

/// A fault scheduled at a fixed time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "FaultAt")]
pub struct ScheduledFault {
    /// Fault ID, as shown by `holdfast chaos list`.
    pub kind: String,
    /// Target: `busiest`, `idlest`, `random`, `all`, `minority`, `catalog`, `node:N`, `shard:N` or `zone:NAME`.
    #[serde(default = "random")]
    pub on: String,
    /// Start time, relative to the start of the fault phase.
    #[serde(default)]
    pub at: HumanDuration,
    /// Maximum random delay added to the start time, derived from the seed.
    #[serde(default)]
    pub spread: HumanDuration,
    #[serde(rename = "for", alias = "duration", default = "five")]
    #[schemars(extend("aliases" = ["duration"]))]
    pub length: HumanDuration,
    /// Total number of occurrences. 1..=1000.
    #[serde(default = "once")]
    pub repeat: u32,
    /// Interval between occurrences.
    #[serde(default = "ten", skip_serializing_if = "is_default_every")]
    #[schemars(extend("default" = "10s"))]
    pub every: HumanDuration,
    #[serde(default)]
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub with: toml::Table,
}

impl ScheduledFault {
    /// The latest time at which the last occurrence starts, relative to the start of the fault phase.
    pub(super) fn last_start(&self) -> std::time::Duration {
        self.at.0 + self.spread.0 + self.every.0.saturating_mul(self.repeat.saturating_sub(1))
    }
}

/// Randomly chosen faults, derived from the seed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Nemesis {
    /// Mean time between faults. 100ms..=1h.
    pub mean_between: HumanDuration,
    /// Mean duration of a fault; each lasts at least one second. 1s..=1h.
    #[serde(default = "five")]
    pub mean_length: HumanDuration,
    /// Maximum number of concurrent faults. 1..=16.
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
    /// Relative probability of this fault. Must be above 0.
    #[serde(default = "unit")]
    pub weight: f64,
    #[serde(default)]
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub with: toml::Table,
}

/// Thresholds that must be met before, during and after the faults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Thresholds")]
pub struct DrillThresholds {
    /// If these are not met, no fault is injected and the drill gives no verdict.
    pub before: Hypothesis,
    pub during: Hypothesis,
    /// Measured in the last seconds of the liveness phase.
    pub after: Hypothesis,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Hypothesis {
    /// Minimum fraction of the messages scheduled in the phase that are acknowledged within two seconds.
    pub availability_min: Option<f64>,
    /// Maximum p99 latency of the messages scheduled in the phase, measured from the intended send time.
    #[serde(alias = "latency_p99")]
    #[schemars(extend("aliases" = ["latency_p99"]))]
    pub latency_p99_max: Option<HumanDuration>,
    /// Maximum latency of any message scheduled in the phase, including reconnection.
    pub latency_max: Option<HumanDuration>,
    /// Minimum fraction of devices connected at the end of the phase and, during the faults, also on average.
    pub connected_share_min: Option<f64>,
}

/// Abort conditions. If one of these thresholds is violated for the duration `within`, all faults are healed
/// immediately and the drill ends early.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Abort")]
pub struct AbortConditions {
    /// Minimum acknowledgement rate, as a fraction of the rate in the steady phase.
    #[serde(default)]
    pub throughput_share_min: Option<f64>,
    /// Maximum p99 latency of due messages, including unanswered ones, measured from the intended send time.
    #[serde(default)]
    #[serde(alias = "latency_p99")]
    #[schemars(extend("aliases" = ["latency_p99"]))]
    pub latency_p99_max: Option<HumanDuration>,
    /// Minimum fraction of devices connected.
    #[serde(default)]
    pub connected_share_min: Option<f64>,
    /// How long a threshold must be violated before the drill aborts. 1s..=1h.
    pub within: HumanDuration,
}

/// The invariants to check, and their limits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Checks")]
pub struct CheckSettings {
    /// Names of the invariants to skip.
    pub without: Vec<String>,
    /// Give no verdict if any fault was skipped or had no effect.
    pub require_all_faults: bool,
    /// Maximum resident memory of any node, in MiB. Default: each node's own `limits.memory_bytes_max`.
    pub memory_mib_max: Option<u64>,
    /// Maximum disk writes of any local node from the first fault until service has resumed, in MB.
    pub written_mb_max: Option<u64>,
    /// Maximum number of elections, during one fault, in a shard whose leader no fault targets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub elections_max: Option<u32>,
    /// Maximum gap between acknowledgements on a shard that no fault affects.
    pub unaffected_gap_max: HumanDuration,
    /// Maximum duration of an operator request. The nodes' own deadline is 10 s, and the simulated operator times out
    /// after 15 s. 1s..=14s.
    pub request_max: HumanDuration,
    /// Maximum age of the acknowledged writes that may be lost with a cluster (the RPO): the backup's 15 s plus a
    /// margin for a busy host. 1s..=1h.
    pub lost_age_max: HumanDuration,
}

impl Default for CheckSettings {
    fn default() -> Self {
        Self {
            without: Vec::new(),
            require_all_faults: false,
            memory_mib_max: None,
            written_mb_max: None,
            elections_max: None,
            unaffected_gap_max: HumanDuration::secs(10),
            request_max: HumanDuration::secs(13),
            lost_age_max: HumanDuration::secs(20),
        }
    }
}

/// The drill author's expectation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Expect")]
pub struct DrillExpectation {
    /// Whether every shard is expected to keep a quorum throughout the drill. The drill fails if this is wrong.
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
/// A stored drill omits the default, which would otherwise be reported as a key without effect.
fn is_default_every(every: &HumanDuration) -> bool {
    *every == ten()
}

fn ten() -> HumanDuration {
    HumanDuration::secs(10)
}
