//! What a machine achieves, from the JSON report of `holdfast bench`.

use serde::{Deserialize, Serialize};

use crate::sizing::CONNECTED_DEVICE_BYTES_PER_NODE;

/// The CPU time of the reference machine in a closed loop, in milliseconds per 1,000 messages.
const REFERENCE_WINDOW_1_MS_PER_1K: f64 = 44.0;

/// The names under which the benchmark reports the values of a [`MachineProfile`].
pub mod measures {
    /// Each load has the measures `capacity, LOAD: rate`, `CPU` and `memory`. The last load is the maximum.
    pub const LOADS: [&str; 6] = ["idle", "very light", "light", "medium", "heavy", "maximum"];
    pub const TELEMETRY_ROW: &str = "capacity: stored telemetry per message and replica";
    pub const FEED_ROW: &str = "capacity: stored feed per message and replica";
    /// The size of the measured messages, and the number of devices that send them.
    pub const PAYLOAD_BYTES: u32 = 256;
    pub const DEVICES: u32 = 1_000;

    /// The section `fleet` reports `fleet, LOAD, EXPIRY: QUANTITY`, where the load is a rate or `maximum`.
    pub const EXPIRY_BY_AGE: &str = "expiry by age";
    pub const FLEET_THROUGHPUT: &str = "throughput";
    pub const FLEET_CPU: &str = "server CPU";
    pub const FLEET_MEMORY: &str = "memory";
    pub const FLEET_DEVICES: &str = "fleet: connected devices";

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
    /// From idle to the maximum rate. Memory includes [`measures::DEVICES`] connected devices.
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

impl BenchFile {
    fn has_section(&self, section: &str) -> bool {
        self.measures.iter().any(|it| it.name.starts_with(section))
    }

    fn median(&self, name: &str, min: f64) -> Result<f64, String> {
        match self.measures.iter().find(|it| it.name.ends_with(name)) {
            Some(it) if (min..1e12).contains(&it.median) => Ok(it.median),
            Some(it) => Err(format!("the measure {:?} is out of range", it.name)),
            None => Err(format!("the measure {name:?} is missing")),
        }
    }

    /// The loads of the section `fleet` while messages expire by age, rising to its maximum.
    fn fleet_loads(&self) -> Result<Vec<LoadPoint>, String> {
        let extra_devices = self.median(measures::FLEET_DEVICES, 1.0)? - f64::from(measures::DEVICES);
        let suffix = |quantity: &str| format!(", {}: {quantity}", measures::EXPIRY_BY_AGE);
        let point = |load: &str| -> Result<LoadPoint, String> {
            let value = |quantity: &str| self.median(&format!("{load}{}", suffix(quantity)), 0.001);
            let messages_per_sec = value(measures::FLEET_THROUGHPUT)?;
            Ok(LoadPoint {
                messages_per_sec,
                cpu_cores: messages_per_sec * value(measures::FLEET_CPU)? / 1e6,
                memory_bytes_per_node: value(measures::FLEET_MEMORY)? - extra_devices * CONNECTED_DEVICE_BYTES_PER_NODE,
            })
        };
        let maximum = point("fleet, maximum")?;
        let throughput = suffix(measures::FLEET_THROUGHPUT);
        let names = self
            .measures
            .iter()
            .filter_map(|it| it.name.strip_suffix(throughput.as_str()));
        let mut loads = names.map(point).collect::<Result<Vec<_>, _>>()?;
        loads.retain(|load| load.messages_per_sec < maximum.messages_per_sec);
        loads.sort_by(|a, b| a.messages_per_sec.total_cmp(&b.messages_per_sec));
        loads.push(maximum);
        Ok(loads)
    }
}

impl MachineProfile {
    /// The built-in profile, used when no benchmark report is given: the sections `capacity` and `fleet` on a
    /// 2.0 GHz Xeon, with the CPU time of expiry and of a long history.
    pub fn reference() -> Self {
        let loads = [
            (0.0, 0.025, 38.0),
            (100.0, 0.16, 47.0),
            (500.0, 0.24, 55.0),
            (1_000.0, 0.55, 76.0),
            (5_000.0, 0.86, 159.0),
            (8_000.0, 1.08, 211.0),
        ];
        let point = |(messages_per_sec, cpu_cores, megabytes): (f64, f64, f64)| LoadPoint {
            messages_per_sec,
            cpu_cores,
            memory_bytes_per_node: megabytes * 1e6,
        };
        Self {
            loads: loads.map(point).into(),
            telemetry_row_bytes: 42.0,
            feed_row_bytes: 31.0,
        }
    }

    /// The section `fleet` provides the loads from its lowest rate up, and `capacity` the lighter loads and the disk
    /// space. With only the section `ingest`, the reference machine is scaled to its speed.
    ///
    /// # Errors
    /// The text is not a report with one of these sections, or a section is incomplete.
    pub fn from_bench(json: &str, warnings: &mut Vec<String>) -> Result<Self, String> {
        let mut file: BenchFile = serde_json::from_str(json).map_err(|error| error.to_string())?;
        file.measures.retain(|it| it.who == "holdfast");
        if !file.has_section(measures::FLEET_DEVICES) {
            return Self::without_fleet(&file, warnings);
        }
        let fleet = file.fleet_loads()?;
        let mut profile = if file.has_section("capacity") {
            Self::without_fleet(&file, warnings)?
        } else {
            warnings.push(
                "the benchmark lacks the section capacity, so light loads and disk are those of a reference machine"
                    .to_owned(),
            );
            Self::reference()
        };
        let lowest = fleet[0];
        profile
            .loads
            .retain(|load| load.messages_per_sec < lowest.messages_per_sec && load.cpu_cores < lowest.cpu_cores);
        profile.loads.extend(fleet);
        Ok(profile)
    }

    fn without_fleet(file: &BenchFile, warnings: &mut Vec<String>) -> Result<Self, String> {
        let has_capacity = file.has_section("capacity");
        if let (false, Ok(ms_per_1k)) = (has_capacity, file.median("devices, window 1: server CPU", 0.001)) {
            warnings.push(
                "the benchmark lacks the section capacity, so memory and disk are those of a reference machine"
                    .to_owned(),
            );
            let mut profile = Self::reference();
            let speed = REFERENCE_WINDOW_1_MS_PER_1K / ms_per_1k;
            profile
                .loads
                .iter_mut()
                .for_each(|point| point.messages_per_sec *= speed);
            return Ok(profile);
        }
        let mut loads = Vec::<LoadPoint>::new();
        for load in measures::LOADS {
            let value = |quantity, min| {
                file.median(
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
            telemetry_row_bytes: file.median(measures::TELEMETRY_ROW, 0.0)?,
            feed_row_bytes: file.median(measures::FEED_ROW, 0.0)?,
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
