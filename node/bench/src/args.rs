//! Command-line options of `holdfast bench`.

use std::path::PathBuf;
use std::time::Duration;

use chaos::harness::parse_duration;
use chaos::local_cluster::LocalClusterOptions;
use clap::{Args, ValueEnum};

use crate::fleet_section::FleetSectionArgs;
use crate::systems::ComparedSystem;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BenchSection {
    /// fsync rate and loopback round trips of this machine
    Limits,
    /// QoS 1 throughput, CPU, fsyncs and latency, compared with Mosquitto
    Ingest,
    /// CPU and disk writes per message over a minute, compared with an earlier release, Mosquitto and NATS JetStream;
    /// takes up to 25 minutes per repetition and runs only if selected
    Sustained,
    /// Many devices that each send rarely while messages expire, compared with an earlier release, Mosquitto and NATS
    /// JetStream; takes up to an hour per repetition and runs only if selected
    Fleet,
    /// Round trips of method calls
    Methods,
    /// Two and five times the cluster's capacity: goodput, rejections, latency, memory, recovery
    Overload,
    /// Bytes per connection and per device
    Memory,
    /// Write gap of each shard after kill -9 and after SIGSTOP of a leader
    Failover,
    /// Time until all shards serve again after kill -9 of all nodes
    Restart,
    /// Twin reports over MQTT: patches per second and CPU per patch
    Twin,
    /// The same load with few and with many registered devices; takes minutes and runs only on request
    Scale,
    /// Latency of cloud-to-device messages, from the API request to the device
    Messages,
    /// Latency of a tag query that matches one device in a thousand, and its effect on ingest
    #[value(alias = "questions")]
    Queries,
    /// Cost of a consumer that reads all telemetry, and its catch-up rate
    Consumers,
    /// Cost of evaluating rules on every message
    Rules,
    /// Cost of TLS: connects per second and CPU per connect, with and without session resumption, compared with
    /// Mosquitto; QoS 1 throughput with and without TLS
    Tls,
    /// CPU and memory of an idle node, and the cost of an isolated message
    #[value(alias = "quiet")]
    Idle,
    /// CPU cost of writing the Parquet archive
    Archive,
    /// Latency of connected devices while thousands of others disconnect and connect at once
    Storm,
    /// Resources of an idle edge, and how fast it uploads a backlog; runs only if selected
    Edge,
    /// CPU, memory and disk at rising rates, for `holdfast cost`; runs only if selected
    Capacity,
    /// CPU and disk cost of encryption at rest; runs only if selected
    Encryption,
    /// Cost of CBOR, Protobuf, models and anomaly detection; runs only if selected
    Payloads,
    /// CPU per message through a profile, compared with a native message; runs only if selected
    Profiles,
    /// CPU cost and lag of replicating to a second stamp that is 150 ms away
    Replication,
    /// Sockets, memory and query requests per node in a cluster of many nodes; runs only on request
    Nodes,
    /// Archive size, worker memory, query times compared with DuckDB, and the effect of queries on ingest; takes
    /// minutes and runs only on request
    Sql,
}

/// Measure speed, memory, failover and restart on this machine
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  holdfast bench\n  holdfast bench --section ingest --repetitions 5 --output json\n  \
         holdfast bench --section restart --restart-devices 200000 --restart-bytes 5GB\n  holdfast bench --section \
         scale --scale-devices 1000000 --scale-connected 18000\n\n\
         Takes about twenty minutes with the defaults. Mosquitto is measured where /usr/sbin/mosquitto is \
         installed, NATS where nats-server 2.9 or newer is on the PATH, and DuckDB where python3 can import it."
)]
pub struct BenchArgs {
    /// Section to run; may be repeated [default: all but those that run only if selected]
    #[arg(long = "section", value_enum)]
    pub sections: Vec<BenchSection>,
    /// Directory for cluster data; choose the disk that you want to measure [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Start each cluster with this much history per node, such as 5GB
    #[arg(long, value_name = "SIZE", value_parser = parse_aged_size)]
    pub aged: Option<u64>,
    /// Repetitions of each ingest measurement; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=20))]
    pub repetitions: u32,
    /// Duration of each ingest measurement
    #[arg(long = "duration", alias = "time", value_name = "DURATION", default_value = "6s", value_parser = parse_duration)]
    pub time: Duration,
    /// Warm-up time before each ingest measurement
    #[arg(long, default_value = "2s", value_parser = parse_duration)]
    pub warm_up: Duration,
    /// Number of devices in the ingest measurements
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=15_000))]
    pub devices: u32,
    /// Bytes per message
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(64..=262_144))]
    pub payload: u32,
    /// Threads of the load generator
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub threads: u32,
    /// Duration of each throughput measurement in `sustained`
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub sustained_duration: Duration,
    /// System to compare with in `sustained` and `fleet`; may be repeated [default: all that are installed]
    #[arg(long, value_name = "SYSTEM", value_enum)]
    pub compare: Vec<ComparedSystem>,
    /// The holdfast binary of an earlier release, to compare with in `sustained` and `fleet`
    #[arg(long, value_name = "FILE", required_if_eq("compare", "baseline"))]
    pub baseline: Option<PathBuf>,
    /// Write the results of `sustained` as an SVG chart
    #[arg(long, value_name = "FILE")]
    pub chart: Option<PathBuf>,
    /// Devices that reconnect at once in `storm`
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(100..=45_000))]
    pub storm_devices: u32,
    /// Messages that the edge buffers in `edge`
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(10_000..=10_000_000))]
    pub edge_backlog: u64,
    /// Size of the cluster in `nodes`
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(3..=64))]
    pub cluster_nodes: u16,
    /// Number of idle connections (each needs a file descriptor here and in a node)
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u32).range(100..=45_000))]
    pub idle_connections: u32,
    /// Number of devices to register when measuring memory per device
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1_000..=1_000_000))]
    pub registered_devices: u32,
    /// Repetitions of kill -9 and of SIGSTOP
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=50))]
    pub failover_repetitions: u32,
    /// Registered devices before the restart
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub restart_devices: u32,
    /// Telemetry stored before the restart, such as 200MB or 5GB
    #[arg(long, default_value = "200MB", value_parser = parse_size)]
    pub restart_bytes: u64,
    /// Devices to register for `scale`
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1_000..=10_000_000))]
    pub scale_devices: u32,
    /// Connected, publishing devices for `scale` (each needs a file descriptor here and in a node)
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1_000..=45_000))]
    pub scale_connected: u32,
    /// Devices to register for `queries`
    #[arg(long = "query-devices", alias = "question-devices", value_name = "N", default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1_000..=10_000_000))]
    pub question_devices: u32,
    /// Total messages per second for `scale`
    #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    pub scale_rate: u32,
    /// Messages to archive and query for `sql`
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u32).range(1_000..=100_000_000))]
    pub sql_rows: u32,
    #[command(flatten)]
    pub fleet_section: Box<FleetSectionArgs>,
}

impl BenchArgs {
    pub(crate) fn is_selected(&self, section: BenchSection) -> bool {
        if self.sections.is_empty() {
            !matches!(
                section,
                BenchSection::Scale
                    | BenchSection::Sustained
                    | BenchSection::Fleet
                    | BenchSection::Nodes
                    | BenchSection::Edge
                    | BenchSection::Capacity
                    | BenchSection::Encryption
                    | BenchSection::Payloads
                    | BenchSection::Profiles
                    | BenchSection::Sql
            )
        } else {
            self.sections.contains(&section)
        }
    }

    pub(crate) fn plan(&self) -> LocalClusterOptions {
        LocalClusterOptions {
            nodes: 3,
            aged: self.aged,
            parent: self.dir.clone(),
            ..LocalClusterOptions::default()
        }
    }
}

/// Parses `200MB`, `1.5 gb`, `5GiB` or plain bytes.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let (digits, unit) = text.split_at(text.trim_end_matches(|c: char| c.is_ascii_alphabetic()).len());
    let number: f64 = digits
        .trim()
        .parse()
        .map_err(|_| "use a number and a unit, such as 200MB or 1.5GB")?;
    let factor: u32 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kb" => 1_000,
        "m" | "mb" => 1_000_000,
        "g" | "gb" => 1_000_000_000,
        "ki" | "kib" => 1 << 10,
        "mi" | "mib" => 1 << 20,
        "gi" | "gib" => 1 << 30,
        _ => return Err(format!("{unit:?} is not a unit; use B, KB, MB, GB, KiB, MiB or GiB")),
    };
    match (number * f64::from(factor)).round() as u64 {
        size @ 1..=100_000_000_000 => Ok(size),
        _ => Err("must be more than 0 and at most 100GB".into()),
    }
}

/// Parses the history per node of an aged cluster.
pub fn parse_aged_size(text: &str) -> Result<u64, String> {
    match parse_size(text)? {
        size @ 1_000_000.. => Ok(size),
        _ => Err("must be at least 1MB; add a unit, as in 5GB".into()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_with_their_unit() {
        for (text, size) in [
            ("200MB", 200_000_000),
            ("5GB", 5_000_000_000),
            ("1", 1),
            ("64KB", 64_000),
            ("7B", 7),
            ("1.5 gb\r", 1_500_000_000),
            ("5GiB", 5 << 30),
        ] {
            assert_eq!(parse_size(text), Ok(size), "{text}");
        }
        for bad in ["", "MB", "0", "5TB", "-1", "101GB", "1,5GB"] {
            assert!(parse_size(bad).is_err(), "{bad}");
        }
    }
}
