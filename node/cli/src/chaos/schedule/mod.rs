//! `chaos schedule`: runs drills in turn during stated hours, unless the cluster is unhealthy or is being upgraded.

mod timetable;

use std::path::PathBuf;
use std::process::Command;

use actors::time::Timestamp;
use chaos::schedule::history::{self, ScheduleEntry};
use chaos::schedule::readiness::cluster_skip_reason;
use chaos::schedule::scheduler::{self, DrillScheduler, ScheduleHost, ScheduleOptions};
use chaos::timestamps::now;
use clap::Args;
use node_base::program::current_binary;
use node_base::rfc3339;

use super::run::ChaosRunArgs;
use super::{agents, environment, kubernetes, plan, DrillTargetArgs};
use crate::agent::status::AgentStatusReport;
use crate::failure::CliError;
use crate::output::{self, OutputMode};
use timetable::{Timetable, TimetableArgs};

#[derive(Args, Clone, Debug)]
pub struct ChaosScheduleArgs {
    /// Drill files or names of built-in drills; each run takes the next one
    #[arg(value_name = "DRILL", required = true)]
    drills: Vec<PathBuf>,
    #[command(flatten)]
    reach: DrillTargetArgs,
    #[command(flatten)]
    timetable: TimetableArgs,
    /// Run or skip one drill, then exit; for cron or a Kubernetes CronJob
    #[arg(long)]
    once: bool,
    /// Exit after the first drill that does not pass
    #[arg(long)]
    stop_on_failure: bool,
    /// Shorten each drill: the fault phase lasts 12 s
    #[arg(long)]
    brief: bool,
    /// Directory for history.json and the results of each run
    #[arg(long, value_name = "DIR", default_value = "chaos-schedule")]
    out: PathBuf,
    /// Number of runs, and of skips, to retain (1..1000)
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    keep: u16,
}

pub fn schedule(args: &ChaosScheduleArgs, output: OutputMode) -> Result<u8, CliError> {
    let options = ScheduleOptions {
        drills: &args.drills,
        out: &args.out,
        keep: args.keep.into(),
        stop_on_failure: args.stop_on_failure,
    };
    if let Some(run) = scheduler::attach_to_parent()? {
        let out = history::run_dir(&args.out, run);
        let run_args = ChaosRunArgs::scheduled(options.drill(run), &args.reach, args.brief, out);
        return super::run::run(&run_args, OutputMode::Table);
    }
    let timetable = Timetable::new(&args.timetable, args.once, now())?;
    for drill in &args.drills {
        plan::load(drill)?;
    }
    let host = CliScheduleHost {
        target: &args.reach,
        timetable,
        output,
    };
    let mut scheduler = DrillScheduler::open(options, &host)?;
    if args.once {
        scheduler.run_once()
    } else {
        scheduler.repeat()
    }
}

struct CliScheduleHost<'a> {
    target: &'a DrillTargetArgs,
    timetable: Timetable,
    output: OutputMode,
}

impl ScheduleHost for CliScheduleHost<'_> {
    fn timestamp(&self) -> String {
        rfc3339::text(now())
    }

    fn wait_reason(&self, last_start: Option<Timestamp>) -> Option<String> {
        self.timetable.wait_reason(now(), last_start)
    }

    fn skip_reason(&self) -> Result<Option<String>, CliError> {
        // A temporary cluster is always ready.
        let Some(site) = environment::site(self.target)? else {
            return Ok(None);
        };
        cluster_skip_reason(site, |site| {
            kubernetes::attach(self.target, Some(site), &[])?;
            agents::check(&self.target.agents, Some(site), &[])?;
            let is_free = AgentStatusReport::query(&self.target.agents)?.is_free_of_faults();
            Ok((!is_free).then(|| "an agent has an active drill or fault".into()))
        })
    }

    fn command(&self) -> Command {
        let mut command = Command::new(current_binary());
        command.args(std::env::args_os().skip(1));
        command
    }

    fn report(&self, entry: &ScheduleEntry) {
        output::line(&match self.output {
            OutputMode::Json => serde_json::json!(entry).to_string(),
            OutputMode::Table => format!("{} {}: {}: {}", entry.at, entry.drill, entry.outcome, entry.reason),
        });
    }
}
