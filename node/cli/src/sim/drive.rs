//! `sim run`: runs a scenario and prints the verdict.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;

use chaos::signals::Signals;
use clap::Args;
use node_api::drills::RunKind;
use node_runs::DrillRunStore;
use simulator::drive::clock::unix_us;
use simulator::drive::endpoints::EndpointsError;
use simulator::report::conclude::{conclude, AuditMode};
use simulator::report::SimulatorReport;
use simulator::run::api::SimApiError;
use simulator::run::directory::{RunDir, RunFile};
use simulator::run::{self, RunControl, RunObserver, SimRunError, SimRunOptions};
use simulator::scenario::{self, LoadedScenario};

use super::devices::{self, DeviceProvisioner};
use super::screen::SimulatorDisplay;
use super::{plan, verdict, ScenarioOverrideArgs};
use crate::agent::AgentsArg;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

/// The summaries of the errors for a fleet that is too large, which a capacity search treats as its limit.
pub const OVER_QUOTA: &str = "failed to start the run within the tenant's quota";
pub const OVER_MACHINE_LIMITS: &str = "this machine has insufficient resources for the fleet";

#[derive(Args, Clone, Debug)]
pub struct SimRunArgs {
    /// Scenario file; optional with --devices, --rate or --duration; with --resume, the directory of an interrupted run
    #[arg(value_name = "SCENARIO")]
    scenario: Option<PathBuf>,
    /// Directory for the history and reports; created if missing, and must not contain a run [default: ./sim-NAME-N]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Resume an interrupted run for its remaining time, in the same directory
    #[arg(long, requires = "scenario")]
    resume: bool,
    /// Keep the devices and the temporary tenant of the run, until `sim clean`; implied by --no-audit
    #[arg(long)]
    keep_devices: bool,
    /// Number that identifies this run in message ids [default: random]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    run_id: Option<u32>,
    #[command(flatten)]
    agents: AgentsArg,
    #[command(flatten)]
    changes: ScenarioOverrideArgs,
}

pub fn run(args: &SimRunArgs, output: OutputMode) -> Result<u8, CliError> {
    let (loaded, out) = prepare(args)?;
    let mut runner = ScenarioRunner::new(&loaded, &args.agents, output);
    runner.run_id = args.run_id;
    runner.provisioner.options.resume = args.resume;
    runner.provisioner.options.keep = args.keep_devices || args.changes.no_audit;
    let _registration = loaded.scenario.target.cluster.as_ref().and_then(|cluster| {
        DrillRunStore::register(Path::new(cluster), RunKind::LoadTest, &loaded.scenario.name, &out)
    });
    let report = runner.run(loaded, &out)?;
    verdict::print(&report, &out, output);
    let is_disk_error = report
        .run
        .incomplete
        .is_some_and(|reason| reason.contains("failed to write") || reason.contains("No space left"));
    Ok(match report.verdict.exit_code() {
        75 if is_disk_error => Exit::Disk as u8,
        code => code,
    })
}

/// Executes the run of `sim run`, or each step of `sim capacity`.
pub struct ScenarioRunner {
    agents: AgentsArg,
    output: OutputMode,
    provisioner: DeviceProvisioner,
    run_id: Option<u32>,
    /// Created for the first load.
    screen: Option<SimulatorDisplay>,
}

impl ScenarioRunner {
    pub fn new(loaded: &LoadedScenario, agents: &AgentsArg, output: OutputMode) -> Self {
        plan::warn_about(loaded);
        if let Some(warning) = node_base::version::build_warning() {
            plan::note(warning);
        }
        Self {
            agents: agents.clone(),
            output,
            provisioner: DeviceProvisioner::default(),
            run_id: None,
            screen: None,
        }
    }

    /// Whether a stop signal was received.
    pub fn is_stopped(&self) -> bool {
        self.screen
            .as_ref()
            .is_some_and(|screen| screen.control() != RunControl::Continue)
    }

    fn screen(&mut self, loaded: &LoadedScenario) -> Result<&mut SimulatorDisplay, CliError> {
        if let Some(screen) = self.screen.take() {
            screen.restart();
            return Ok(self.screen.insert(screen));
        }
        let mut screen = SimulatorDisplay::new(self.provisioner.signals()?, self.output);
        if let Some(address) = &loaded.scenario.run.metrics {
            screen.expose(address)?;
        }
        Ok(self.screen.insert(screen))
    }

    /// Runs and audits a scenario, and writes its reports to `out`.
    pub fn run(&mut self, mut loaded: LoadedScenario, out: &Path) -> Result<SimulatorReport, CliError> {
        crate::suggested_commands::remember_load_test(&loaded.scenario.target, out);
        let agents = self.agents.for_load()?;
        let test_devices = self.provisioner.provision(&mut loaded, out)?;
        let program = node_base::program::current_binary();
        let options = SimRunOptions {
            out: out.to_owned(),
            run: self.run_id.unwrap_or_else(run_id),
            worker: vec![program.into(), "sim".into(), "worker".into()],
            version: node_base::version::report_label(),
            resume: self.provisioner.options.resume,
            agents,
        };
        let screen = self.screen(&loaded)?;
        let result = run::run(loaded, &options, screen);
        screen.clear();
        let file = result.map_err(|error| to_cli_error(error, out))?;
        if file.incomplete.is_some() {
            output::warn("the run is incomplete; evaluating the partial results");
        }
        let run_dir = out.to_owned();
        let concluded = screen.audit(move |read| conclude(&run_dir, AuditMode::Now, read));
        if let Some(mut test_devices) = test_devices {
            test_devices.is_audit_pending = matches!(concluded, None | Some(Ok((_, Some(_)))));
        }
        let concluded = concluded.unwrap_or_else(|| conclude(out, AuditMode::Cancelled, &AtomicU64::new(0)));
        let (mut report, problem) = concluded.map_err(|error| verdict::evaluation_error(&error))?;
        if let Some(problem) = problem {
            output::warn(&format!("the audit failed to complete: {problem}"));
        }
        // On a full disk, run.json may lack the reason.
        report.run.incomplete = file.incomplete.or(report.run.incomplete);
        Ok(report)
    }
}

fn prepare(args: &SimRunArgs) -> Result<(LoadedScenario, PathBuf), CliError> {
    if let Some(out) = args.scenario.clone().filter(|_| args.resume) {
        let mut overrides = args.changes.overrides();
        overrides.no_audit = false;
        if overrides != Default::default() || args.changes.url.is_some() || args.out.is_some() {
            output::warn("warning: --out and options that change the scenario have no effect with --resume");
        }
        args.changes.token.apply_to_run(&out)?;
        let loaded = scenario::load(&out.join("scenario.toml"));
        let loaded = loaded.map_err(|error| {
            let has_run = matches!(error, scenario::ScenarioLoadError::Invalid { .. });
            let summary = if has_run {
                "the run cannot be resumed"
            } else {
                "no run to resume"
            };
            CliError::new(Exit::BadInput, summary).because(error)
        })?;
        return Ok((loaded, out));
    }
    plan::require_load(args.scenario.is_some(), &args.changes)?;
    let loaded = plan::load(args.scenario.as_deref(), &args.changes)?;
    if args.scenario.is_none() || args.changes.devices.is_some() || args.changes.rate.is_some() {
        output::warn(&plan::describe_size(&loaded));
    }
    let out = args
        .out
        .clone()
        .unwrap_or_else(|| free_directory(&loaded.scenario.name));
    Ok((loaded, out))
}

/// Returns a name like `sim-a-mixed-fleet-3`, with the lowest unused number.
pub fn free_directory(name: &str) -> PathBuf {
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() {
            c.to_ascii_lowercase()
        } else {
            '-'
        }
    };
    let name: String = name.chars().map(plain).take(40).collect();
    let taken = |number: &u32| Path::new(&format!("sim-{name}-{number}")).exists();
    let number = (1..100_000).find(|number| !taken(number)).unwrap_or(100_000);
    PathBuf::from(format!("sim-{name}-{number}"))
}

/// Random run id that differs even for runs started at the same time. Runs that share an id would have their messages
/// counted as duplicates.
fn run_id() -> u32 {
    // `RandomState` is seeded by the operating system.
    let random = RandomState::new().hash_one(unix_us());
    (random as u32).max(1)
}

pub(super) fn to_cli_error(error: SimRunError, out: &Path) -> CliError {
    match &error {
        SimRunError::Endpoints(EndpointsError::Untrusted(_)) => {
            CliError::new(Exit::Unavailable, "failed to start the run")
                .because(&error)
                .advise(
                    "specify the trusted root certificates with --ca-file or target.tls.roots_file, and connect to a \
                 name that is in the server certificates",
                )
        }
        SimRunError::Endpoints(EndpointsError::Trust(_)) => {
            CliError::new(Exit::BadInput, "failed to start the run").because(&error)
        }
        SimRunError::Endpoints(_) => CliError::new(Exit::Unavailable, "failed to start the run")
            .because(&error)
            .advise("start the cluster or broker, and check [target], --dir or --mqtt"),
        SimRunError::Provision(SimApiError::NoTenant(tenant)) => {
            CliError::new(Exit::BadInput, "failed to start the run")
                .because(&error)
                .advise(format!(
                    "create it: holdfast tenant create {tenant}; or specify another tenant"
                ))
        }
        SimRunError::Provision(error @ SimApiError::ForeignDevice(_)) => devices::foreign_device_error(error),
        SimRunError::Provision(SimApiError::Quota(_)) => CliError::new(Exit::BadInput, OVER_QUOTA)
            .because(&error)
            .advise("use fewer devices, or raise the quota with `holdfast tenant update NAME --max-devices N`"),
        SimRunError::Provision(error @ SimApiError::Interrupted) => {
            CliError::new(Exit::Harness, "failed to start the run").because(error)
        }
        SimRunError::Provision(_) => CliError::new(Exit::Unavailable, "failed to start the run")
            .because(&error)
            .advise("check the HTTP endpoints and the token in [target]"),
        SimRunError::Consumer(_) => CliError::new(Exit::Unavailable, "failed to start the run").because(&error),
        SimRunError::Preflight(_) => CliError::new(Exit::Harness, OVER_MACHINE_LIMITS).because(&error),
        SimRunError::Disk(source) if source.kind() == std::io::ErrorKind::AlreadyExists => {
            let earlier = RunDir(out.to_owned()).read_json::<RunFile>("run.json");
            let advice = if earlier.is_ok_and(|run| !run.is_complete() && !run.has_lost_agent()) {
                let dir = crate::shell::quote(out.display());
                format!("specify another --out, or resume the run: holdfast sim run {dir} --resume")
            } else {
                "specify another --out".to_owned()
            };
            CliError::new(Exit::BadInput, source.to_string()).advise(advice)
        }
        SimRunError::Disk(source) => {
            CliError::disk(format!("I/O error in the run directory {}", out.display()), source)
        }
        SimRunError::Agents(_) => {
            CliError::new(Exit::Unavailable, "an agent cannot run its share; no load was started").because(&error)
        }
        SimRunError::Start(_) => CliError::new(Exit::Harness, "failed to start the fleet").because(&error),
        SimRunError::NotResumable(_) | SimRunError::InvalidJob(..) => CliError::new(Exit::BadInput, error.to_string()),
        SimRunError::AlreadyFinished(_) => {
            CliError::new(Exit::BadInput, error.to_string()).advise("start a new run without --resume")
        }
    }
}

/// Runs part of a fleet, communicating with `sim run` over standard input and output.
pub fn worker() -> Result<u8, CliError> {
    // The coordinator handles terminal signals and instructs its workers.
    Signals::ignore()?;
    let input = std::io::BufReader::new(std::io::stdin());
    let served = run::process::serve(input, std::io::stdout());
    served.map_err(|error| CliError::new(Exit::Harness, "the simulator worker failed").because(error))?;
    Ok(Exit::Success as u8)
}
