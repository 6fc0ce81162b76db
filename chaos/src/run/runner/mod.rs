//! The drill runner: starts the load and the observers, and steps through the phases of a drill.

mod faults;
mod guarding;
mod jobs;
mod liveness;
mod ordering;
mod residue;
mod setup;
mod steady;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use simulator::drive::clock::unix_us;
use simulator::run::directory::{JsonLinesWriter, RunFile};
use simulator::run::distributed::LoadAgent;
use simulator::run::RunControl;

use super::abort::AbortTracker;
use super::cost::DiskWriteMeter;
use super::devices::{self, DrillDevices};
use super::hypothesis::PhaseMeasurement;
use super::interference::{Attribution, InterferenceDetector, VerdictCause};
use super::load_monitor::LoadMonitor;
use super::observe::observe;
use super::observer::LeaderObserver;
use super::result::{DrillResult, FaultRecord, PhaseRecord, RecoveryTimes};
use super::rule::DrillRuleMonitor;
use super::workload::FleetExpectations;
use super::{conclusion, DrillEnvironment, DrillError, DrillReporter, DrillRunOptions};
use crate::check::{AlarmEvidence, PresenceCounts};
use crate::drill::{self, Drill, LoadTarget, ObservedCluster, PlannedFault};
use crate::guard::QuorumGuard;
use crate::host_agent::controller::DrillAgents;
use crate::probe::{ProbeMonitor, ProbeStage};
use crate::target_cluster::NodeHttpClient;
use crate::test_runs::TestDevicesGuard;

const TICK: Duration = Duration::from_millis(50);
/// Interval between checks for external interference with the nodes.
const INTERFERENCE_CHECK_INTERVAL: Duration = Duration::from_millis(300);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Time allowed for presence to converge after devices disconnect.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(45);

type LoadThread = std::thread::JoinHandle<Result<RunFile, String>>;

/// Runs a drill on a ready cluster and writes the output directory.
///
/// # Errors
/// Fails if the drill cannot start. Later errors are reported in the result as a harness failure.
pub fn run(
    drill: &Drill,
    options: &DrillRunOptions,
    environment: &mut DrillEnvironment,
    reporter: &dyn DrillReporter,
) -> Result<DrillResult, DrillError> {
    let failed = |source| DrillError::OutputDir {
        path: options.out.clone(),
        source,
    };
    fs::create_dir_all(&options.out).map_err(failed)?;
    fs::write(options.out.join("drill.toml"), drill.to_public_toml()).map_err(failed)?;
    let mut runner = DrillRunner::start(drill, options, environment, reporter)?;
    let ended = runner.phases();
    // Always heal all faults and stop the load, even after an error.
    let healed = runner.heal_all();
    if let Err(cause) = ended.and(healed) {
        runner.causes.push(cause);
        runner.stage.control(RunControl::Stop);
    }
    runner.conclude()
}

/// The state of a running drill.
pub(super) struct DrillRunner<'a> {
    pub drill: &'a Drill,
    pub options: &'a DrillRunOptions,
    pub environment: &'a mut DrillEnvironment,
    pub reporter: &'a dyn DrillReporter,
    stage: LoadMonitor,
    fleet: FleetExpectations,
    /// The fraction of the expected devices that were connected when the drill ended the load.
    pub final_connected_share: f64,
    load: Option<LoadThread>,
    pub devices: DrillDevices,
    pub test_run: Option<TestDevicesGuard>,
    observer: Option<LeaderObserver>,
    pub plan: Vec<PlannedFault>,
    log: JsonLinesWriter,
    pub http: NodeHttpClient,
    pub view: ObservedCluster,
    pub records: Vec<FaultRecord>,
    pub phases: Vec<PhaseRecord>,
    pub times: RecoveryTimes,
    pub presence: Option<PresenceCounts>,
    rule_monitor: Option<DrillRuleMonitor>,
    /// Alarm evidence of the drill's rule, if it has one.
    pub alarms: Option<Result<AlarmEvidence, String>>,
    /// Reasons that may prevent a verdict, including external interference.
    pub causes: Vec<VerdictCause>,
    interference: InterferenceDetector,
    last_interference_check: Instant,
    pub notes: Vec<String>,
    /// Faults that were not fully healed. Like `not_serving_reason` and `aborted`, an input to the run-level
    /// invariants.
    pub unhealed: Vec<String>,
    pub not_serving_reason: Option<String>,
    pub aborted: Option<String>,
    pub guard: QuorumGuard,
    /// Why the guard ended the fault phase.
    pub guard_stop: Option<String>,
    /// Describes the first fault that took a majority, or would have taken one.
    pub majority_loss: Option<String>,
    /// The drill's expectation. Without one, a single failure that takes a majority sets this to true.
    pub majority_survives: Option<bool>,
    /// Describes a fault that was healed early because the fault phase could not be extended further.
    pub cut_short: Option<String>,
    /// Nodes that synced their log during the steady phase.
    writers: BTreeSet<u64>,
    steady_rate: f64,
    /// Live measurements of the phases that were completed.
    pub steady_phase: Option<PhaseMeasurement>,
    pub fault_phase: Option<PhaseMeasurement>,
    /// Starts with the fault phase.
    pub writes: Option<DiskWriteMeter>,
    abort: Option<AbortTracker>,
    pub probes: ProbeMonitor,
    pub started_unix_us: u64,
    last_progress: Instant,
}

impl<'a> DrillRunner<'a> {
    fn start(
        drill: &'a Drill,
        options: &'a DrillRunOptions,
        environment: &'a mut DrillEnvironment,
        reporter: &'a dyn DrillReporter,
    ) -> Result<Self, DrillError> {
        let plan = drill::plan(drill, options.seed);
        let http = NodeHttpClient::new(&environment.site)?;
        let view = observe(&http, &environment.site.current_nodes())
            .ok_or_else(|| DrillError::Load("no node is responding".into()))?;
        let target = load_target(&plan, environment, options)?;
        let mut loaded = drill::scenario(drill, options.seed, &plan, &target).map_err(|problems| {
            let lines = problems.iter().map(|(key, reason)| format!("workload.{key}: {reason}"));
            DrillError::Load(Vec::from_iter(lines).join("; "))
        })?;
        let rule_name = drill
            .rule
            .as_ref()
            .map(|_| DrillRuleMonitor::rule_name(&options.prefix));
        let test_run = devices::start_test_run(&mut loaded, (options, rule_name.as_deref()), environment, reporter)?;
        let devices = DrillDevices::new(&loaded, &options.prefix);
        let rule_monitor = rule_name
            .as_deref()
            .zip(drill.rule.as_ref())
            .map(|rule| DrillRuleMonitor::install(&environment.site, rule, &devices, environment.receiver.as_ref()));
        let rule_monitor = rule_monitor.transpose().map_err(DrillError::Load)?;
        let fleet = FleetExpectations::new(&loaded, &plan);
        let stage = LoadMonitor::new(&fleet);
        let failed = |source| DrillError::OutputDir {
            path: options.out.clone(),
            source,
        };
        let log = JsonLinesWriter::append(&options.out.join("faults.jsonl")).map_err(failed)?;
        let observer = LeaderObserver::start(&environment.site, &stage, &options.out.join("sightings.jsonl"))?;
        let mut watcher = stage.watcher(options.on_progress.clone());
        let spec = simulator::run::SimRunOptions {
            out: options.out.join("run"),
            run: options.run,
            worker: Vec::new(),
            version: options.version.clone(),
            resume: false,
            agents: load_agents(&plan, environment),
        };
        let load = std::thread::Builder::new()
            .name("load".into())
            .spawn(move || simulator::run::run(loaded, &spec, &mut watcher).map_err(|error| error.to_string()))
            .map_err(failed)?;
        Ok(Self {
            notes: [drill.all_warnings(), environment.notes.clone()].concat(),
            guard: QuorumGuard::new(view.clone(), drill.phases.settle.0)
                .expecting(drill.expect.majority_survives)
                .with_erratic_devices(fleet.is_erratic),
            guard_stop: None,
            majority_loss: None,
            majority_survives: drill.expect.majority_survives,
            cut_short: None,
            drill,
            options,
            environment,
            reporter,
            stage,
            fleet,
            final_connected_share: 0.0,
            load: Some(load),
            devices,
            test_run,
            observer: Some(observer),
            plan,
            log,
            http,
            view,
            records: Vec::new(),
            phases: Vec::new(),
            times: RecoveryTimes::default(),
            presence: None,
            rule_monitor,
            alarms: None,
            causes: Vec::new(),
            interference: InterferenceDetector::default(),
            last_interference_check: Instant::now(),
            unhealed: Vec::new(),
            not_serving_reason: None,
            aborted: None,
            writers: BTreeSet::new(),
            steady_rate: 0.0,
            steady_phase: None,
            fault_phase: None,
            writes: None,
            abort: None,
            probes: ProbeMonitor::default(),
            started_unix_us: unix_us(),
            last_progress: Instant::now(),
        })
    }

    /// Whether the drill ended before it had waited for service to resume.
    pub fn has_ended_early(&self) -> bool {
        self.times.liveness_us.is_none() && self.not_serving_reason.is_none()
    }

    fn now(&self) -> u64 {
        self.stage.now_us().unwrap_or(0)
    }

    fn phase(&mut self, name: &str) {
        let now = self.now();
        if let Some(last) = self.phases.last_mut() {
            (last.to_us, last.connected) = (now, self.stage.counts().1);
        }
        self.stage.start_phase(now);
        self.phases.push(PhaseRecord {
            name: name.to_owned(),
            from_us: now,
            to_us: now,
            connected: 0,
        });
        self.reporter.event(&format!("{name}: {}", phase_description(name)));
    }

    /// Sleeps for one tick and runs the periodic checks. An error ends the phases.
    fn tick(&mut self) -> Result<(), VerdictCause> {
        std::thread::sleep(TICK);
        if self.reporter.is_interrupted() {
            return Err(cause(Attribution::External, "interrupted".into()));
        }
        if let Some(reason) = self.environment.agent.exit_reason() {
            return Err(cause(Attribution::External, reason));
        }
        if let Some(reason) = self.test_run.as_ref().and_then(TestDevicesGuard::loss) {
            return Err(cause(Attribution::External, reason));
        }
        let lost_host = self.environment.hosts.as_ref().and_then(DrillAgents::failure);
        if let Some(reason) = lost_host.or_else(|| self.stage.failure()) {
            return Err(cause(Attribution::Bench, reason));
        }
        if self.load.as_ref().is_some_and(std::thread::JoinHandle::is_finished) {
            return Err(cause(Attribution::Bench, "the workload ended prematurely".into()));
        }
        if self.last_interference_check.elapsed() >= INTERFERENCE_CHECK_INTERVAL {
            self.last_interference_check = Instant::now();
            let now = self.now();
            if let Some(writes) = &mut self.writes {
                writes.sample(&self.environment.site);
            }
            let new = self.interference.poll(&self.environment.site, now, &self.records);
            new.iter().for_each(|message| self.reporter.event(message));
        }
        if self.last_progress.elapsed() >= PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            let (acked, connected, devices) = self.stage.counts();
            let now = self.now();
            self.reporter.progress(&format!(
                "{:>4} s  {acked} acknowledged, {:.0}/s, {connected} of {devices} devices connected",
                now / 1_000_000,
                self.stage
                    .rate_since(now.saturating_sub(PROGRESS_INTERVAL.as_micros() as u64))
            ));
        }
        Ok(())
    }

    fn phases(&mut self) -> Result<(), VerdictCause> {
        self.phase("set-up");
        self.await_connections(self.drill.phases.ramp.micros())?;
        self.phase("steady");
        self.steady()?;
        self.phase("faults");
        self.faults()?;
        self.phase("heal");
        self.heal_all()?;
        self.phase("liveness");
        self.liveness()
    }

    fn conclude(mut self) -> Result<DrillResult, DrillError> {
        self.phase("audit");
        self.probes.enter(ProbeStage::Stopped);
        self.final_connected_share = self.stage.connected_share();
        self.stage.control(RunControl::Finish);
        let load_result = match self.load.take().map(std::thread::JoinHandle::join) {
            Some(Ok(load_result)) => load_result,
            _ => Err("the workload thread panicked".into()),
        };
        let ended = self.now();
        if let Some(last) = self.phases.last_mut() {
            last.to_us = ended;
        }
        if let Some(presence) = &mut self.presence {
            presence.listed_after_leaving = self.devices.connected_after_disconnect(
                &self.http,
                &self.environment.site.current_nodes(),
                PRESENCE_TIMEOUT,
            );
        }
        let rule_monitor = self.rule_monitor.take();
        let (nodes, receiver) = (
            self.environment.site.current_nodes(),
            self.environment.receiver.as_ref(),
        );
        self.alarms = rule_monitor.map(|rule_monitor| rule_monitor.finish(&nodes, receiver));
        self.causes.append(&mut self.interference.causes);
        let observations = self.observer.take().map_or_else(Vec::new, LeaderObserver::finish);
        let started = self.started_unix_us;
        conclusion::conclude(self, load_result, observations, started)
    }
}

fn cause(by: Attribution, message: String) -> VerdictCause {
    VerdictCause {
        by,
        what: message,
        ..Default::default()
    }
}

fn phase_description(phase: &str) -> &'static str {
    match phase {
        "set-up" => "devices connect",
        "steady" => "measuring the baseline before any fault",
        "faults" => "injecting the scheduled faults",
        "heal" => "healing all faults",
        "liveness" => "waiting for service to resume",
        _ => "reading the data back and checking invariants",
    }
}

/// The load's endpoints, which are proxies if the drill has client faults.
fn load_target(
    plan: &[PlannedFault],
    environment: &mut DrillEnvironment,
    options: &DrillRunOptions,
) -> Result<LoadTarget, DrillError> {
    let nodes = environment.site.current_nodes();
    let mqtt = if plan.iter().any(|planned| planned.entry.family == "clients") {
        environment
            .agent
            .proxies()?
            .into_iter()
            .map(|(_, listen)| format!("mqtt://{listen}"))
            .collect()
    } else {
        nodes.iter().map(|node| node.mqtt.clone()).collect()
    };
    Ok(LoadTarget {
        mqtt,
        ws: nodes.iter().filter_map(|node| node.ws.clone()).collect(),
        http: nodes.iter().map(|node| node.http.clone()).collect(),
        node_ids: nodes.iter().map(|node| node.id).collect(),
        ca: environment.site.ca.clone(),
        token_env: options.token_env.clone(),
        prefix: options.prefix.clone(),
        dir: environment.site.dir.as_ref().and_then(|dir| dir.canonicalize().ok()),
    })
}

/// The agents that generate the drill's load; empty if this process does.
fn load_agents(plan: &[PlannedFault], environment: &mut DrillEnvironment) -> Vec<Arc<dyn LoadAgent>> {
    let agents = environment
        .hosts
        .as_ref()
        .map_or_else(Vec::new, DrillAgents::load_agents);
    if agents.is_empty() || plan.iter().all(|planned| planned.entry.family != "clients") {
        return agents;
    }
    environment
        .notes
        .push("the load ran on the controller, because client faults use its local proxies".into());
    Vec::new()
}

/// Copies the tail of each node's log to the output directory.
pub(super) fn copy_logs(environment: &DrillEnvironment, out: &Path) -> std::io::Result<()> {
    use std::io::{Read, Seek, SeekFrom};
    const BYTES_MAX: u64 = 8 << 20;
    let to = out.join("nodes");
    fs::create_dir_all(&to)?;
    for node in environment.site.current_nodes() {
        let Ok(entry) = environment.site.entry(node.id) else {
            continue;
        };
        let mut file = fs::File::open(&entry.log)?;
        let from = file.metadata()?.len().saturating_sub(BYTES_MAX);
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(BYTES_MAX).read_to_end(&mut bytes)?;
        fs::write(to.join(format!("node-{}.log", node.id)), bytes)?;
    }
    Ok(())
}
