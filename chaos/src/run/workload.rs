//! Describes what the workload's plan leads a drill to expect, and carries the workload's own results into the
//! verdict: its thresholds, jobs, twin operations and method calls.

use std::ops::Range;

use simulator::plan::curve::LoadCurve;
use simulator::plan::roster::FleetRoster;
use simulator::report::{JobResults, RequestResults, SimulatorReport, ThresholdCheck};
use simulator::run::directory::RunFile;
use simulator::scenario::{DeviceProtocol, HumanDuration, LoadedScenario};

use super::{Attribution, VerdictCause};
use crate::check::{InvariantResult, InvariantViolation};
use crate::drill::{temporary_device_count, PlannedFault};

/// A load agent that is silent for this long looks like an outage of the cluster, in µs.
const AGENT_STALL_US: u64 = 2_000_000;

/// What the plan says about the fleets that are not faults.
pub struct FleetExpectations {
    /// The number of these fleets. Those of the load faults follow them.
    pub workload_fleets: usize,
    /// The devices that load faults add.
    pub fault_devices: u32,
    /// Messages per second of the fleets that send acknowledged messages at a fixed rate throughout the drill.
    pub constant_rate: f64,
    /// Whether some devices disturb their own connections, so that their latency and presence prove nothing.
    pub is_erratic: bool,
    /// For each device that does not have exactly one session: its active period in µs, and its further sessions.
    further_sessions: Vec<(Range<u64>, i64)>,
}

impl FleetExpectations {
    pub fn new(loaded: &LoadedScenario, faults: &[PlannedFault]) -> Self {
        let cohorts = faults.iter().filter(|planned| temporary_device_count([*planned]) > 0);
        let fleets = loaded.scenario.fleet.len() - cohorts.count();
        let constant = (0..fleets).filter(|at| loaded.has_constant_rate(*at) && loaded.is_acknowledged(*at));
        let (roster, curve) = (FleetRoster::new(loaded), LoadCurve::new(&loaded.scenario.phase));
        let devices = (0..roster.devices()).map(|number| roster.device(loaded, &curve, number));
        let (mut is_erratic, mut further_sessions) = (false, Vec::new());
        for device in devices.take_while(|device| device.fleet < fleets) {
            let habits = &device.habits;
            is_erratic |= habits.has_rival || habits.flap_us.or(habits.slow_us).or(habits.malformed_us).is_some();
            let further = if device.protocol == DeviceProtocol::Http {
                -1
            } else {
                i64::from(device.children)
            };
            if further != 0 {
                let leaves = loaded.scenario.fleet[device.fleet].leaves.map(HumanDuration::micros);
                let gone = habits.gone_us.map(|after_us| device.connect_us + after_us);
                let until_us = leaves.into_iter().chain(gone).min().unwrap_or(u64::MAX);
                further_sessions.push((device.connect_us..until_us, further));
            }
        }
        Self {
            workload_fleets: fleets,
            fault_devices: temporary_device_count(faults),
            constant_rate: constant.map(|at| loaded.rate(at)).sum(),
            is_erratic,
            further_sessions,
        }
    }

    /// The number of devices that the cluster should list as connected. HTTP devices have no session, and each child
    /// of a gateway has its own.
    pub fn sessions(&self, connected: u32, now_us: u64) -> u32 {
        let active = self
            .further_sessions
            .iter()
            .filter(|(period, _)| period.contains(&now_us));
        let further: i64 = active.map(|(_, sessions)| sessions).sum();
        u32::try_from(i64::from(connected) + further).unwrap_or(0)
    }
}

/// The load agents whose own stall can explain a violated threshold or an abort.
pub fn stalled_agents(run: &RunFile) -> impl Iterator<Item = VerdictCause> + '_ {
    let stalled = run
        .agents
        .iter()
        .filter(|agent| agent.longest_silence_us >= AGENT_STALL_US);
    stalled.map(|agent| {
        let (name, secs) = (&agent.name, agent.longest_silence_us as f64 / 1e6);
        VerdictCause {
            by: Attribution::Bench,
            what: format!("load agent {name} did not report for {secs:.1} s"),
            ..Default::default()
        }
    })
}

/// One result for each check of the simulator, and for each kind of request that always failed.
pub fn results(report: &SimulatorReport) -> Vec<InvariantResult> {
    let failing = report.requests.iter().filter(|requests| requests.outcomes.failed() > 0);
    let untested = failing.filter_map(|requests| {
        let (title, reason) = (requests.kind.title(), requests.untested_reason()?);
        Some(InvariantResult::not_checked(
            &format!("workload: {title}"),
            &format!("the cluster serves {title}"),
            &reason,
        ))
    });
    report.checks.iter().map(threshold_result).chain(untested).collect()
}

/// Describes the failed requests and job executions. Faults are expected to cause some.
pub fn failures(report: &SimulatorReport) -> Vec<String> {
    let refused = report.counts.refused;
    let messages = (refused > 0).then(|| format!("{refused} messages were refused"));
    let requests = report.requests.iter().filter_map(RequestResults::failures);
    requests
        .chain(report.jobs.iter().filter_map(JobResults::failures))
        .chain(messages)
        .chain(report.qos0_shortfall())
        .chain(report.audit.iter().flat_map(|audit| audit.decoding.shortfalls()))
        .collect()
}

fn threshold_result(check: &ThresholdCheck) -> InvariantResult {
    let (name, sentence) = (
        format!("workload: {}", check.name),
        format!("{} is {}", check.name, check.limit),
    );
    if let Some(reason) = &check.skip_reason {
        return InvariantResult::not_checked(&name, &sentence, reason);
    }
    let violations = Vec::from_iter(check.is_failed().then(|| InvariantViolation {
        what: format!("{} is {}, but must be {}", check.name, check.value, check.limit),
        file: "run/report.html".into(),
        ..Default::default()
    }));
    InvariantResult::of(
        &name,
        &sentence,
        check.value.clone(),
        violations.len() as u64,
        violations,
    )
}
