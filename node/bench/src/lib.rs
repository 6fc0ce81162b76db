//! `holdfast bench`: measures Holdfast on this machine, and compares it with the machine's limits and with Mosquitto
//! under the same load in the same run.
//!
//! The load generator runs in this process on a few threads and shares the machine with the servers. Compare server CPU
//! per message across machines, and messages per second only within one run. Every section is limited in count and
//! time. Results are shown with their targets, if any; a missed target does not fail the run.
//!
//! `holdfast demo` uses the same temporary cluster ([`local_cluster`]).
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // benchmarks use the real clock

mod archive;
mod args;
mod bulk;
mod capacity;
mod comparison;
mod consumers;
mod edge;
mod encryption;
mod failover;
mod fleet;
mod fleet_section;
mod idle;
mod ingest;
mod kafka_consumer;
mod limits;
mod memory;
mod messages;
mod methods;
mod mosquitto;
mod nats;
mod nodes;
mod overload;
mod payloads;
mod profiles;
mod queries;
mod recorded;
mod replication;
mod report;
mod restart;
mod rules;
mod sampling;
mod scale;
mod sql;
mod storm;
mod sustained;
mod systems;
mod tls;
mod twin;
mod workers;

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt, EXIT_HARNESS};
use chaos::local_cluster::LocalCluster;
use SectionRunner::{Cluster, Launcher, MutableCluster};

use args::BenchSection;
use report::BenchReport;

pub use args::{parse_aged_size, BenchArgs};

/// How the results are printed.
#[derive(Clone, Copy, Debug)]
pub enum BenchOutput {
    Table,
    Json,
}

/// Runs the benchmark, prints the results and returns the exit code: 0 on success, 1 if an acknowledged message was
/// lost or the audit found another violation, 75 if a measurement failed.
pub async fn run(args: BenchArgs, output: BenchOutput, launcher: &'static dyn ClusterLauncher) -> u8 {
    let result = match Interrupt::install() {
        Ok(interrupt) => tokio::task::spawn_blocking(move || bench(&args, output, launcher, &interrupt)).await,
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
fn bench(
    args: &BenchArgs,
    output: BenchOutput,
    launcher: &'static dyn ClusterLauncher,
    interrupt: &Interrupt,
) -> Result<u8, HarnessError> {
    raise_file_limit();
    let mut report = BenchReport::default();
    if launcher.is_development_build() {
        report.warn_of_development_build("this binary");
    }
    let parent = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    if is_in_memory(&parent) {
        let dir = parent.display();
        report.warn(format!(
            "{dir} is an in-memory file system, where syncs are free; use --dir"
        ));
    }
    let measured = sections(args, launcher, &mut report, interrupt);
    match output {
        BenchOutput::Table => report.print_table(),
        BenchOutput::Json => report.print_json()?,
    }
    measured?;
    Ok(report.exit_code())
}

/// The function of a section, by what it needs: a new cluster, or the launcher to start its own.
enum SectionRunner {
    Cluster(fn(&BenchArgs, &LocalCluster, &mut BenchReport, &Interrupt) -> Result<(), HarnessError>),
    MutableCluster(fn(&BenchArgs, &mut LocalCluster, &mut BenchReport, &Interrupt) -> Result<(), HarnessError>),
    Launcher(fn(&BenchArgs, &'static dyn ClusterLauncher, &mut BenchReport, &Interrupt) -> Result<(), HarnessError>),
}

/// The sections that follow the machine limits, in order.
const SECTIONS: &[(BenchSection, SectionRunner)] = &[
    (BenchSection::Ingest, Cluster(ingest::measure)),
    (BenchSection::Sustained, Launcher(sustained::measure)),
    (BenchSection::Fleet, Launcher(fleet_section::measure)),
    (BenchSection::Twin, Cluster(twin::measure)),
    (BenchSection::Methods, Cluster(methods::measure)),
    (BenchSection::Overload, Cluster(overload::measure)),
    (BenchSection::Failover, MutableCluster(failover::measure)),
    (BenchSection::Memory, Launcher(memory::measure)),
    (BenchSection::Restart, Launcher(restart::measure)),
    (BenchSection::Scale, Launcher(scale::measure)),
    (BenchSection::Messages, Cluster(messages::measure)),
    (BenchSection::Queries, Cluster(queries::measure)),
    (BenchSection::Consumers, Cluster(consumers::measure)),
    (BenchSection::Rules, Cluster(rules::measure)),
    (BenchSection::Tls, Cluster(tls::measure)),
    (BenchSection::Idle, Launcher(idle::measure)),
    (BenchSection::Archive, Launcher(archive::measure)),
    (BenchSection::Storm, Cluster(storm::measure)),
    (BenchSection::Replication, Launcher(replication::measure)),
    (BenchSection::Capacity, Launcher(capacity::measure)),
    (BenchSection::Encryption, Launcher(encryption::measure)),
    (BenchSection::Payloads, Launcher(payloads::measure)),
    (BenchSection::Profiles, Cluster(profiles::measure)),
    (BenchSection::Edge, Launcher(edge::measure)),
    (BenchSection::Nodes, Launcher(nodes::measure)),
    (BenchSection::Sql, Launcher(sql::measure)),
];

fn sections(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let start_cluster = || LocalCluster::up(launcher, args.plan(), interrupt);
    if args.is_selected(BenchSection::Limits) {
        log_progress("machine limits");
        limits::measure(args, report, interrupt)?;
    }
    for (_, measure) in SECTIONS.iter().filter(|(section, _)| args.is_selected(*section)) {
        match measure {
            Cluster(measure) => measure(args, &start_cluster()?, report, interrupt)?,
            MutableCluster(measure) => measure(args, &mut start_cluster()?, report, interrupt)?,
            Launcher(measure) => measure(args, launcher, report, interrupt)?,
        }
    }
    Ok(())
}

fn is_in_memory(dir: &std::path::Path) -> bool {
    nix::sys::statfs::statfs(dir).is_ok_and(|fs| fs.filesystem_type() == nix::sys::statfs::TMPFS_MAGIC)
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
