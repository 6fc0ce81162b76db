//! `simulate`: runs whole clusters in one thread, with clocks, network, disks and randomness derived from a seed. See
//! `docs/internals/simulation.md`.

mod coverage;
mod faults;
mod link;
mod machine;
mod node;
mod runner;
mod schedule;
mod scheduler;
mod seeds;
mod trace;
mod uplink;
mod verdict;
mod workloads;
mod world;

use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use tracing::level_filters::LevelFilter;

use runner::child::{self, RunOptions};
use runner::{Batch, NamedSchedule};
use schedule::Schedule;

/// Exit code for invalid arguments and for failures of the runner itself. A failed schedule exits with 1.
const EXIT_ERROR: u8 = 2;

/// Runs simulated clusters under faults and checks their guarantees
#[derive(Parser)]
#[command(name = "simulate")]
struct Arguments {
    /// Seeds and ranges of seeds, such as 7,100-200
    #[arg(long, value_delimiter = ',', value_parser = parse_seeds)]
    #[arg(required_unless_present_any = ["schedule", "run_stdin"])]
    seeds: Vec<RangeInclusive<u64>>,
    /// Runs the schedule in a JSON file
    #[arg(long, value_name = "FILE")]
    schedule: Vec<PathBuf>,
    /// Runs each file once per seed in this range, instead of with its own seed
    #[arg(long, value_name = "SEEDS", value_parser = parse_seeds, requires = "schedule")]
    reseed: Option<RangeInclusive<u64>>,
    /// Writes each failing schedule to this directory
    #[arg(long, value_name = "DIR")]
    save: Option<PathBuf>,
    /// Draws schedules with two linked clusters and a witness
    #[arg(long)]
    stamps: bool,
    /// Draws schedules with a cluster and an edge
    #[arg(long, conflicts_with = "stamps")]
    edge: bool,
    /// Enables a planted bug
    #[arg(long, value_name = "NAME")]
    plant: Option<String>,
    /// Prints the log of all nodes and clients to standard error: warn, info, debug or trace
    #[arg(long, value_name = "LEVEL")]
    trace: Option<LevelFilter>,
    /// Prints the number of runs that reached each counter and log message
    #[arg(long)]
    coverage: bool,
    /// Prints the schedules instead of running them
    #[arg(long)]
    print: bool,
    /// Stops at the first failure
    #[arg(long)]
    fail_fast: bool,
    /// Does not shrink failing schedules
    #[arg(long)]
    no_shrink: bool,
    /// Number of parallel runs [default: the number of CPUs]
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    #[arg(long = child::FLAG, hide = true)]
    run_stdin: bool,
}

fn parse_seeds(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("expected a number, or an ascending range such as 1-200".into()),
    }
}

fn read_schedule(file: &Path) -> io::Result<NamedSchedule> {
    let parsed = std::fs::read_to_string(file).and_then(|text| {
        let schedule: Schedule = serde_json::from_str(text.trim_start_matches('\u{feff}'))?;
        schedule.validate().map_err(io::Error::other)?;
        Ok(schedule)
    });
    Ok(NamedSchedule {
        schedule: parsed.map_err(|error| io::Error::other(format!("failed to read {}: {error}", file.display())))?,
        replay: format!("SCHEDULE='{}'", file.display()),
    })
}

/// Yields the schedule once per seed.
fn reseed(named: NamedSchedule, seeds: Option<RangeInclusive<u64>>) -> impl Iterator<Item = NamedSchedule> {
    let own = named.schedule.seed;
    seeds.unwrap_or(own..=own).map(move |seed| {
        let mut copy = named.clone();
        if seed != own {
            copy.schedule.seed = seed;
            copy.replay += &format!(" ARGS=--reseed={seed}");
        }
        copy
    })
}

/// Returns whether all schedules passed.
fn run(arguments: Arguments) -> io::Result<bool> {
    if arguments.run_stdin {
        return child::main().map(|()| true);
    }
    child::select_planted_bug(arguments.plant.as_deref()).map_err(io::Error::other)?;
    let files = arguments.schedule.iter().map(|file| read_schedule(file));
    let files: Vec<NamedSchedule> = files.collect::<io::Result<_>>()?;
    let (draw, option): (fn(u64) -> Schedule, _) = match (arguments.stamps, arguments.edge) {
        (true, _) => (Schedule::draw_stamps, " ARGS=--stamps"),
        (_, true) => (Schedule::draw_edge, " ARGS=--edge"),
        _ => (Schedule::draw, ""),
    };
    let drawn = arguments.seeds.into_iter().flatten().map(|seed| NamedSchedule {
        schedule: draw(seed),
        replay: format!("SEEDS={seed}{option}"),
    });
    let files = files
        .into_iter()
        .flat_map(|named| reseed(named, arguments.reseed.clone()));
    let schedules = files.chain(drawn);
    if arguments.print {
        for named in schedules {
            writeln!(io::stdout(), "{}", named.schedule)?;
        }
        return Ok(true);
    }
    let is_tracing = arguments.trace.is_some();
    let jobs = arguments.jobs.map_or_else(std::thread::available_parallelism, Ok)?;
    let batch = Batch {
        options: RunOptions {
            plant: arguments.plant,
            trace: arguments.trace.map(|level| level.to_string()),
        },
        // Parallel traces would interleave.
        jobs: if is_tracing { 1 } else { jobs.get() },
        shrinks: !arguments.no_shrink && !is_tracing,
        stops_at_failure: arguments.fail_fast,
        prints_coverage: arguments.coverage,
        failure_directory: arguments.save,
    };
    batch.run(schedules)
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::from(EXIT_ERROR),
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(EXIT_ERROR)
        }
    }
}
