//! `holdfast bench`: measures Holdfast on this machine, and compares it with the machine's limits and with Mosquitto
//! under the same load in the same run.
//!
//! The load generator runs in this process on a few threads and shares the machine with the servers. Compare server CPU
//! per message across machines, and messages per second only within one run. Every section is limited in count and
//! time. Results are shown with their targets, if any; a missed target does not fail the run.

mod comparison;
mod consumers;
mod failover;
mod fleet;
mod idle;
mod ingest;
mod kafka_consumer;
mod limits;
mod memory;
mod messages;
mod methods;
mod mosquitto;
mod overload;
mod queries;
mod recorded;
mod report;
mod restart;
mod rules;
mod scale;
mod tls;
mod twin;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::local::{HarnessError, Interrupt, LocalCluster, LocalClusterOptions};
use super::output::OutputMode;
use report::BenchReport;

/// The harness failed; the result says nothing about the product.
const EXIT_HARNESS: u8 = 75;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BenchSection {
    /// fsync rate and loopback round trips of this machine
    Limits,
    /// QoS 1 throughput, CPU, fsyncs and latency, compared with Mosquitto
    Ingest,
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
}

/// Measure speed, memory, failover and restart on this machine
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "Example:\n  holdfast bench\n  holdfast bench --section ingest --repetitions 5 --output json\n  \
         holdfast bench --section restart --restart-devices 200000 --restart-bytes 5GB\n  holdfast bench --section \
         scale --scale-devices 1000000 --scale-connected 18000\n\n\
         Takes about twenty minutes with the defaults. Mosquitto is measured where /usr/sbin/mosquitto is \
         installed."
)]
pub struct BenchArgs {
    /// Section to run; may be repeated [default: all but scale]
    #[arg(long = "section", value_enum)]
    pub sections: Vec<BenchSection>,
    /// Directory for cluster data; choose the disk that you want to measure [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Repetitions of each ingest measurement; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=20))]
    pub repetitions: u32,
    /// Duration of each ingest measurement
    #[arg(long = "duration", alias = "time", value_name = "DURATION", default_value = "6s", value_parser = super::demo::duration)]
    pub time: Duration,
    /// Warm-up time before each ingest measurement
    #[arg(long, default_value = "2s", value_parser = super::demo::duration)]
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
    #[arg(long, default_value = "200MB", value_parser = bytes)]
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
}

impl BenchArgs {
    fn is_selected(&self, section: BenchSection) -> bool {
        match self.sections.is_empty() {
            true => section != BenchSection::Scale,
            false => self.sections.contains(&section),
        }
    }

    fn plan(&self) -> LocalClusterOptions {
        LocalClusterOptions {
            nodes: 3,
            parent: self.dir.clone(),
            ..LocalClusterOptions::default()
        }
    }
}

/// `200MB`, `5GB`, `64KB` (powers of ten), or plain bytes; up to 100 GB.
fn bytes(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: u64 = digits
        .parse()
        .map_err(|_| "use a number and a unit, such as 200MB".to_owned())?;
    let factor = match &text[digits.len()..] {
        "" | "B" => 1,
        "KB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        unit => return Err(format!("{unit:?} is not a unit; use B, KB, MB or GB")),
    };
    let size = number.saturating_mul(factor);
    match (1..=100_000_000_000).contains(&size) {
        true => Ok(size),
        false => Err("must be between 1B and 100GB".into()),
    }
}

/// Runs the benchmark, prints the results and returns the exit code: 0 on success, 1 if an acknowledged message was
/// lost, 75 if a measurement failed.
pub async fn run(args: BenchArgs, output: OutputMode) -> u8 {
    let result = match Interrupt::install() {
        Ok(interrupt) => tokio::task::spawn_blocking(move || bench(&args, output, &interrupt)).await,
        Err(error) => Ok(Err(error)),
    };
    match result {
        Ok(Ok(code)) => code,
        Ok(Err(error)) => {
            eprintln!("the benchmark failed: {error}");
            EXIT_HARNESS
        }
        Err(error) => {
            eprintln!("the benchmark task failed: {error}");
            EXIT_HARNESS
        }
    }
}

/// Runs the sections in order. Completed results are printed even if a later section fails.
fn bench(args: &BenchArgs, output: OutputMode, interrupt: &Interrupt) -> Result<u8, HarnessError> {
    raise_file_limit();
    let mut report = BenchReport::default();
    let measured = sections(args, &mut report, interrupt);
    match output {
        OutputMode::Table => report.print_table(),
        OutputMode::Json => report.print_json()?,
    }
    measured?;
    Ok(report.exit_code())
}

fn sections(args: &BenchArgs, report: &mut BenchReport, interrupt: &Interrupt) -> Result<(), HarnessError> {
    if args.is_selected(BenchSection::Limits) {
        log_progress("machine limits");
        limits::measure(args, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Ingest) {
        let cluster = LocalCluster::up(args.plan(), interrupt)?;
        ingest::measure(args, &cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Twin) {
        let cluster = LocalCluster::up(args.plan(), interrupt)?;
        twin::measure(args, &cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Methods) {
        let cluster = LocalCluster::up(args.plan(), interrupt)?;
        methods::measure(args, &cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Overload) {
        let cluster = LocalCluster::up(args.plan(), interrupt)?;
        overload::measure(args, &cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Failover) {
        let mut cluster = LocalCluster::up(args.plan(), interrupt)?;
        failover::measure(args, &mut cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Memory) {
        memory::measure(args, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Restart) {
        restart::measure(args, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Scale) {
        scale::measure(args, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Messages) {
        let cluster = LocalCluster::up(args.plan(), interrupt)?;
        messages::measure(args, &cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Queries) {
        let cluster = LocalCluster::up(args.plan(), interrupt)?;
        queries::measure(args, &cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Consumers) {
        let cluster = LocalCluster::up(args.plan(), interrupt)?;
        consumers::measure(args, &cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Rules) {
        let cluster = LocalCluster::up(args.plan(), interrupt)?;
        rules::measure(args, &cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Tls) {
        let cluster = LocalCluster::up(args.plan(), interrupt)?;
        tls::measure(args, &cluster, report, interrupt)?;
    }
    if args.is_selected(BenchSection::Idle) {
        idle::measure(args, report, interrupt)?;
    }
    Ok(())
}

/// Prints progress to stderr, so that stdout contains only the results.
fn log_progress(text: &str) {
    eprintln!("bench: {text}");
}

/// Raises the open file limit for thousands of sockets. The nodes inherit it.
fn raise_file_limit() {
    use nix::sys::resource::{getrlimit, setrlimit, Resource};
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        if let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
            log_progress(&format!("failed to raise the open file limit: {error}"));
        }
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
        ] {
            assert_eq!(bytes(text), Ok(size), "{text}");
        }
        for bad in ["", "MB", "0", "5TB", "-1", "101GB", "1.5GB"] {
            assert!(bytes(bad).is_err(), "{bad}");
        }
    }
}
