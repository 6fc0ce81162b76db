//! Executes a run: prepares, drives, monitors and stops the fleet. The `report` module evaluates the results.

pub mod api;
pub mod clean;
pub mod directory;
pub mod distributed;
pub mod interruption;
mod job_preflight;
pub mod job_status;
pub mod jobs;
mod operator;
mod operator_schedule;
pub mod process;
pub(crate) mod provision;
mod run_loop;
mod sampler;
pub mod window;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;

use crate::consumer::{ConsumerResults, ConsumerStartError, SimConsumers};
use crate::drive::endpoints::EndpointsError;
use crate::drive::fleet_faults::FleetFaultControl;
use crate::drive::preflight::{self, SimPreflightError};
use crate::drive::stats::{DeviceStateCounts, LoadStats};
use crate::drive::{clock, sources, DriveMode, Endpoints};
use crate::plan::LoadPlan;
use crate::scenario::{LoadedScenario, LoopMode, TargetKind};
use api::{SimApiClient, SimApiError};
use directory::{GeneratorMachine, RunDir, RunFile, RunNote};
use distributed::{LoadAgent, RemoteWorker};
use interruption::RunInterruptions;
use run_loop::RunLoop;

/// Timeout for querying a node's version, which is only used to compare runs.
const VERSION_DEADLINE: std::time::Duration = std::time::Duration::from_secs(2);

/// Settings of a run that are not part of the scenario.
pub struct SimRunOptions {
    pub out: PathBuf,
    /// Run ID used in message IDs.
    pub run: u32,
    /// Binary and arguments of a worker process, for scenarios with several workers.
    pub worker: Vec<OsString>,
    pub version: String,
    /// Resume the run in `out`.
    pub resume: bool,
    /// The hosts that generate the load; empty for a local run.
    pub agents: Vec<Arc<dyn LoadAgent>>,
}

#[derive(Debug, thiserror::Error)]
pub enum SimRunError {
    #[error(transparent)]
    Endpoints(#[from] EndpointsError),
    #[error(transparent)]
    Consumer(#[from] ConsumerStartError),
    #[error(transparent)]
    Preflight(#[from] SimPreflightError),
    #[error("failed to register the fleet: {0}")]
    Provision(SimApiError),
    #[error("job[{0}] is invalid: {1}")]
    InvalidJob(usize, String),
    /// An I/O error in the run directory.
    #[error("{0}")]
    Disk(io::Error),
    #[error("failed to start the fleet: {0}")]
    Start(io::Error),
    /// One line for each agent that cannot run its share.
    #[error("{0}")]
    Agents(String),
    #[error("nothing to resume: the run in {0} has finished")]
    AlreadyFinished(PathBuf),
    #[error("the run cannot be resumed: {0}")]
    NotResumable(&'static str),
}

/// The progress of a run, passed to the observer several times per second.
pub struct RunProgress<'a> {
    pub name: &'a str,
    pub elapsed_us: u64,
    pub planned_us: u64,
    pub phase: &'a str,
    pub mode: DriveMode,
    /// Why the run is incomplete, if it is.
    pub incomplete: Option<&'a str>,
    pub loop_mode: LoopMode,
    pub devices: u32,
    pub states: DeviceStateCounts,
    /// Statistics since the previous update.
    pub recent: &'a LoadStats,
    pub recent_us: u64,
    /// Statistics of the last few seconds, for displaying rates.
    pub trailing: &'a LoadStats,
    pub trailing_us: u64,
    pub total: &'a LoadStats,
    pub notes: &'a [RunNote],
    pub consumers: &'a [ConsumerResults],
    pub records: u64,
}

/// The caller's instruction to the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RunControl {
    Continue,
    /// Finish early and cleanly because the run has served its purpose.
    Finish,
    /// Send nothing new and wait for outstanding responses.
    Stop,
    /// Stop immediately without waiting.
    Abort,
}

/// Observes and controls a run.
pub trait RunObserver {
    fn prepared(&mut self, step: &str);
    fn update(&mut self, view: &RunProgress<'_>);
    /// Shows a persistent message.
    fn note(&mut self, text: &str);
    fn control(&self) -> RunControl;
    /// The control with which a drill holds back and cancels the faults of the fleet.
    fn fleet_faults(&self) -> Option<FleetFaultControl> {
        None
    }
    /// Returns external annotations added since the last call, such as injected faults.
    fn external_notes(&mut self) -> Vec<String> {
        Vec::new()
    }
}

/// Runs the scenario until it ends or the observer stops it. The results are in the run directory afterwards, even if
/// the run fails midway.
///
/// # Errors
/// Fails if the run cannot start; see [`SimRunError`].
pub fn run(
    mut loaded: LoadedScenario,
    options: &SimRunOptions,
    observer: &mut dyn RunObserver,
) -> Result<RunFile, SimRunError> {
    distributed::assign_workers(&mut loaded, options.agents.len());
    let mut plan = LoadPlan::new(Arc::new(loaded));
    plan.fleet_faults = observer.fleet_faults();

    let scenario = &plan.loaded.scenario;
    let endpoints = Endpoints::resolve(&plan.loaded)?;
    let sources = sources::of(&scenario.run.source_addresses, plan.roster.devices(), &endpoints).unwrap_or_default();
    if options.agents.is_empty() {
        preflight::check(&plan, &endpoints, &sources)?;
    }
    let unreachable = endpoints.unreachable(&plan.loaded)?;
    if !options.resume {
        job_preflight::check(&plan, &endpoints)?;
    }
    let remote = RemoteWorker::prepare_all(&options.agents, &plan, &endpoints).map_err(SimRunError::Agents)?;
    let dir = RunDir(options.out.clone());
    let mut previous = if options.resume {
        Some(dir.read_json::<RunFile>("run.json").map_err(SimRunError::Disk)?)
    } else {
        dir.create(&plan.loaded).map_err(SimRunError::Disk)?;
        None
    };
    if previous.as_ref().is_some_and(RunFile::is_complete) {
        return Err(SimRunError::AlreadyFinished(options.out.clone()));
    }
    if previous.as_ref().is_some_and(RunFile::has_lost_agent) {
        return Err(SimRunError::NotResumable(
            "the history of a lost agent is incomplete; start a new run",
        ));
    }
    if options.agents.is_empty() && previous.as_ref().is_some_and(|run| !run.agents.is_empty()) {
        return Err(SimRunError::NotResumable("it used agents; pass --agents"));
    }
    let prepared_unix_us = clock::unix_us();
    prepare(&plan, &endpoints, observer)?;
    let consumers = SimConsumers::start(&plan, &endpoints, options.run, &dir, options.resume)?;
    if let Some(run) = &mut previous {
        let now_us = clock::unix_us().saturating_sub(run.begin_unix_us);
        run.interruptions = Some(RunInterruptions::on_resume(run, &dir, scenario, now_us));
    }
    let mut file = describe(&plan, &endpoints, options, previous);
    if file.prepared_unix_us == 0 {
        file.prepared_unix_us = prepared_unix_us;
    }
    if scenario.target.kind == TargetKind::Holdfast {
        file.target_version = target_version(&endpoints);
    }
    for text in unreachable {
        file.notes.push(RunNote {
            at_us: 0,
            until_us: None,
            text: format!("unreachable at the start: {text}"),
        });
    }
    // Earlier results do not cover the rest of a resumed run.
    for name in ["audit.json", "junit.xml"] {
        dir.remove(name).map_err(SimRunError::Disk)?;
    }
    Ok(RunLoop::start(&plan, options, dir, file, consumers, remote, observer)?.monitor(observer))
}

fn prepare(plan: &LoadPlan, endpoints: &Endpoints, observer: &mut dyn RunObserver) -> Result<(), SimRunError> {
    let has_tenants = !endpoints.http.is_empty() && !provision::tenants(plan).is_empty();
    if !has_tenants && !provision::is_needed(plan) {
        return Ok(());
    }
    let api = SimApiClient::new(endpoints).map_err(SimRunError::Provision)?;
    let runtime = api::runtime().map_err(SimRunError::Start)?;
    let done = AtomicU64::new(0);
    if provision::is_needed(plan) {
        observer.prepared("registering devices that CONNECT does not register automatically");
    }
    let requests = async {
        provision::check_tenants(plan, &api).await?;
        if provision::is_needed(plan) {
            provision::provision(plan, &api, &done).await?;
        }
        Ok::<_, SimApiError>(())
    };
    let is_cancelled = || matches!(observer.control(), RunControl::Stop | RunControl::Abort);
    let prepared = runtime.block_on(api::unless_cancelled(requests, &is_cancelled));
    prepared.map_err(SimRunError::Provision)
}

/// Returns the version that a node reports; empty if no node responds in time.
fn target_version(endpoints: &Endpoints) -> String {
    let (Ok(api), Ok(runtime)) = (SimApiClient::new(endpoints), api::runtime()) else {
        return String::new();
    };
    let tenant_api = api.for_tenant(None);
    let request = tenant_api.get::<serde_json::Value>("/api/v1/node", VERSION_DEADLINE);
    let node = runtime.block_on(request).ok().flatten().unwrap_or_default();
    node["version"].as_str().unwrap_or_default().to_owned()
}

fn describe(plan: &LoadPlan, endpoints: &Endpoints, options: &SimRunOptions, previous: Option<RunFile>) -> RunFile {
    let scenario = &plan.loaded.scenario;
    let planned_us = plan.loaded.real_us(plan.curve.end_us());
    // This can take a while, so it precedes the choice of the start time.
    let fan_out = plan.fan_out();
    let mut file = previous.unwrap_or_else(|| RunFile {
        fan_out,
        begin_unix_us: clock::unix_us()
            + if scenario.run.workers > 1 || !options.agents.is_empty() {
                1_500_000
            } else {
                200_000
            },
        scenario_warnings: plan.loaded.notes(),
        ..Default::default()
    });
    file.name.clone_from(&scenario.name);
    file.description.clone_from(&scenario.description);
    file.version.clone_from(&options.version);
    file.runs.push(options.run);
    file.seed = scenario.seed;
    file.loop_mode = scenario.run.mode.name().into();
    file.target = match scenario.target.kind {
        TargetKind::Holdfast => "holdfast".into(),
        TargetKind::Mqtt => "mqtt".into(),
    };
    file.endpoints = endpoints.clone();
    // Keep secrets out of reports.
    (file.endpoints.token, file.endpoints.generated_key) = (None, None);
    file.compression = scenario.compression;
    file.planned_us = planned_us;
    file.phases = plan.curve.spans().to_vec();
    for span in &mut file.phases {
        span.start_us = plan.loaded.real_us(span.start_us);
        span.end_us = plan.loaded.real_us(span.end_us);
    }
    file.devices = plan.roster.devices();
    (file.workers, file.threads) = (scenario.run.workers, scenario.run.threads);
    (file.ended_us, file.sending_ended_us, file.incomplete, file.aborted) = (None, None, None, None);
    file.machine = GeneratorMachine::detect();
    file.agents.clear();
    file
}
