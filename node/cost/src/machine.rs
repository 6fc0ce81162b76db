//! What a machine achieves, from the JSON report of `holdfast bench`.

use serde::{Deserialize, Serialize};

/// The names under which the benchmark reports the values of a [`MachineProfile`].
pub mod measures {
    /// Each load has the measures `capacity, LOAD: rate`, `CPU` and `memory`. The last load is the maximum.
    pub const LOADS: [&str; 6] = ["idle", "very light", "light", "medium", "heavy", "maximum"];
    pub const TELEMETRY_ROW: &str = "capacity: stored telemetry per message and replica";
    pub const FEED_ROW: &str = "capacity: stored feed per message and replica";
    /// The size of the measured messages, and the number of devices that send them.
    pub const PAYLOAD_BYTES: u32 = 256;
    pub const DEVICES: u32 = 1_000;

    pub fn of_load(load: &str, quantity: &str) -> String {
        format!("capacity, {load}: {quantity}")
    }
}

/// Three nodes at one message rate.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct LoadPoint {
    pub messages_per_sec: f64,
    /// Of all three nodes.
    pub cpu_cores: f64,
    pub memory_bytes_per_node: f64,
}

#[derive(Clone, Debug, Serialize)]
pub struct MachineProfile {
    /// From idle to the maximum rate with one message in flight per device.
    pub(crate) loads: Vec<LoadPoint>,
    pub(crate) telemetry_row_bytes: f64,
    pub(crate) feed_row_bytes: f64,
}

#[derive(Deserialize)]
struct BenchFile {
    measures: Vec<BenchMedian>,
}

#[derive(Deserialize)]
struct BenchMedian {
    name: String,
    who: String,
    median: f64,
}

impl MachineProfile {
    /// The built-in profile, used when no benchmark report is given.
    pub fn reference() -> Self {
        let loads = [
            (0.0, 0.03, 97.0),
            (100.0, 0.24, 106.0),
            (500.0, 0.66, 123.0),
            (2_000.0, 1.24, 154.0),
            (8_000.0, 1.48, 180.0),
            (29_400.0, 1.5, 204.0),
        ];
        let point = |(messages_per_sec, cpu_cores, megabytes): (f64, f64, f64)| LoadPoint {
            messages_per_sec,
            cpu_cores,
            memory_bytes_per_node: megabytes * 1e6,
        };
        Self {
            loads: loads.map(point).into(),
            telemetry_row_bytes: 37.0,
            feed_row_bytes: 12.0,
        }
    }

    /// With only the section `ingest`, the reference machine is scaled to its speed.
    pub fn from_bench(json: &str, warnings: &mut Vec<String>) -> Result<Self, String> {
        let file: BenchFile = serde_json::from_str(json).map_err(|error| error.to_string())?;
        let ours = file.measures.iter().filter(|it| it.who == "holdfast");
        let median = |name: &str, min: f64| match ours.clone().find(|it| it.name.ends_with(name)) {
            Some(it) if (min..1e12).contains(&it.median) => Ok(it.median),
            Some(it) => Err(format!("the measure {:?} is out of range", it.name)),
            None => Err(format!("the measure {name:?} is missing")),
        };
        let has_capacity = ours.clone().any(|it| it.name.starts_with("capacity"));
        if let (false, Ok(ms_per_1k)) = (has_capacity, median("devices, window 1: server CPU", 0.001)) {
            warnings.push(
                "the benchmark lacks the section capacity, so memory and disk are those of a reference machine"
                    .to_owned(),
            );
            let mut profile = Self::reference();
            let speed = profile.cpu_secs_per_message() / (ms_per_1k / 1e6);
            profile
                .loads
                .iter_mut()
                .for_each(|point| point.messages_per_sec *= speed);
            return Ok(profile);
        }
        let mut loads = Vec::<LoadPoint>::new();
        for load in measures::LOADS {
            let value = |quantity, min| {
                median(
                    &measures::of_load(load, quantity),
                    if loads.is_empty() { 0.0 } else { min },
                )
            };
            let point = LoadPoint {
                messages_per_sec: value("rate", 1.0)?,
                cpu_cores: value("CPU", 1e-6)?,
                memory_bytes_per_node: value("memory", 1.0)?,
            };
            // A slow machine reaches its maximum before the last load.
            loads.retain(|lower| lower.messages_per_sec < point.messages_per_sec);
            loads.push(point);
        }
        Ok(Self {
            loads,
            telemetry_row_bytes: median(measures::TELEMETRY_ROW, 0.0)?,
            feed_row_bytes: median(measures::FEED_ROW, 0.0)?,
        })
    }

    /// At the maximum rate. At lower rates, batches are smaller and a message costs far more.
    pub(crate) fn cpu_secs_per_message(&self) -> f64 {
        let maximum = self.loads[self.loads.len() - 1];
        maximum.cpu_cores / maximum.messages_per_sec
    }

    pub(crate) fn at_rate(&self, rate: f64) -> LoadPoint {
        let Some(&[low, high]) = self.loads.windows(2).find(|pair| rate <= pair[1].messages_per_sec) else {
            return LoadPoint {
                messages_per_sec: rate,
                cpu_cores: rate * self.cpu_secs_per_message(),
                ..self.loads[self.loads.len() - 1]
            };
        };
        let part = match low.messages_per_sec {
            0.0 => rate / high.messages_per_sec,
            from => ((rate / from).ln() / (high.messages_per_sec / from).ln()).max(0.0),
        };
        let between = |low: f64, high: f64| low + part * (high - low);
        LoadPoint {
            messages_per_sec: rate,
            cpu_cores: between(low.cpu_cores, high.cpu_cores),
            memory_bytes_per_node: between(low.memory_bytes_per_node, high.memory_bytes_per_node),
        }
    }
}
