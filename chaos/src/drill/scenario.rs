//! Translates a drill into a simulator scenario: its workload plus the drill's phases. Reconnect storms become phases;
//! other load faults become additional fleets.

use std::time::Duration;

use simulator::scenario::check::KeyedError;
use simulator::scenario::{
    self, DeviceProtocol, HumanDuration, IgnoredKey, LoadPhase, LoadPhaseKind, LoadScenario, LoadedScenario,
    ScenarioFleet, ScenarioLoadError, ScenarioTls,
};
use toml::Value;

use super::model::Drill;
use super::plan::PlannedFault;

/// The cluster endpoints that the load is sent to.
#[derive(Clone, Debug, Default)]
pub struct LoadTarget {
    pub mqtt: Vec<String>,
    pub ws: Vec<String>,
    pub http: Vec<String>,
    /// The node ID of each `http` endpoint.
    pub node_ids: Vec<u64>,
    /// The trusted root certificates. If set, endpoints without a scheme use TLS.
    pub ca: Option<std::path::PathBuf>,
    /// Name of the environment variable that holds the token.
    pub token_env: String,
    /// Device ID prefix, which separates drills that run on the same cluster.
    pub prefix: String,
    /// The directory of a local cluster, in which webhook consumers configure their destination.
    pub dir: Option<std::path::PathBuf>,
}

/// Extra load time while faults heal, because replacing a node can be slow.
const RECOVERY_ALLOWANCE: Duration = Duration::from_secs(300);

/// Validates the workload. Reported keys are relative to the drill file.
pub fn problems(drill: &Drill) -> Vec<KeyedError> {
    super::workload::in_drill(preview(drill).err().unwrap_or_default())
}

/// The scenario for a cluster that is not known yet.
pub(super) fn preview(drill: &Drill) -> Result<LoadedScenario, Vec<KeyedError>> {
    let load_target = LoadTarget {
        prefix: "x".into(),
        token_env: "TOKEN".into(),
        ..Default::default()
    };
    scenario(drill, drill.seed, &super::plan::plan(drill, drill.seed), &load_target)
}

/// Builds the scenario and reads its files, which are relative to the drill.
///
/// # Errors
/// Returns the problems, with keys that are relative to the workload.
pub fn scenario(
    drill: &Drill,
    seed: u64,
    plan: &[PlannedFault],
    load_target: &LoadTarget,
) -> Result<LoadedScenario, Vec<KeyedError>> {
    let mut load = drill.workload.load.clone();
    load.name.clone_from(&drill.name);
    let faults_start = drill.phases.ramp.0 + drill.phases.steady.0;
    let faults_end = HumanDuration(faults_start + drill.phases.faults.0);
    let ignored = adapt(&mut load, plan, faults_end);
    load.description.clone_from(&drill.title);
    load.seed = seed & (i64::MAX as u64);
    load.phase = phases(drill, plan);
    set_target(&mut load, load_target);
    set_defaults(&mut load, drill, faults_end);
    add_cohorts(
        &mut load,
        plan,
        faults_start,
        drill.workload.is_given("operator", "firmware_share"),
    );
    for fleet in &mut load.fleet {
        let id = format!("{}-{}-${{n}}", load_target.prefix, fleet.name);
        fleet.id.get_or_insert(id);
    }
    match scenario::from_typed(&load, &drill.dir) {
        Ok(mut loaded) => {
            loaded.ignored.extend(ignored);
            Ok(loaded)
        }
        Err(ScenarioLoadError::Invalid { problems, .. }) => {
            Err(problems.into_iter().map(|found| (found.key, found.reason)).collect())
        }
        Err(error) => Err(vec![(String::new(), error.to_string())]),
    }
}

/// Changes and returns the keys that a drill cannot honour as written.
fn adapt(load: &mut LoadScenario, plan: &[PlannedFault], faults_end: HumanDuration) -> Vec<IgnoredKey> {
    let mut ignored = Vec::new();
    if !load.description.is_empty() {
        ignored.push(IgnoredKey::new("description", "the drill's title describes the load"));
    }
    let run = &mut load.run;
    if run.metrics.take().is_some() {
        ignored.push(IgnoredKey::new(
            "run.metrics",
            "a drill does not serve the generator's metrics",
        ));
    }
    if (2..=scenario::limits::WORKERS_MAX).contains(&run.workers) {
        let threads = run.workers.saturating_mul(run.threads);
        (run.workers, run.threads) = (1, threads.min(scenario::limits::THREADS_MAX));
        let text = format!(
            "is replaced by {} threads: a drill uses one process per host",
            run.threads
        );
        ignored.push(IgnoredKey::adjusted("run.workers", text));
    }
    let mut check_time = |key: String, time: Option<HumanDuration>| {
        if time > Some(faults_end) {
            let text = format!("is after the end of the faults at {faults_end}, so the drill may end earlier");
            ignored.push(IgnoredKey::adjusted(key, text));
        }
    };
    for (at, job) in load.job.iter().enumerate() {
        check_time(format!("job[{at}].at"), Some(job.at));
    }
    for (at, fleet) in load.fleet.iter().enumerate() {
        check_time(format!("fleet[{at}].joins"), fleet.joins);
        check_time(format!("fleet[{at}].leaves"), fleet.leaves);
    }
    let has_client_faults = plan.iter().any(|planned| planned.entry.family == "clients");
    for (at, fleet) in load.fleet.iter().enumerate() {
        let mut used = fleet.protocols.iter().filter(|(_, weight)| **weight > 0);
        if has_client_faults && used.any(|(protocol, _)| protocol.is_ws() || *protocol == DeviceProtocol::Http) {
            let text = "includes WebSocket or HTTP devices, which client faults do not affect".to_owned();
            ignored.push(IgnoredKey::adjusted(format!("fleet[{at}].protocols"), text));
        }
    }
    ignored
}

fn set_target(load: &mut LoadScenario, load_target: &LoadTarget) {
    let target = &mut load.target;
    let dir = load_target.dir.as_ref().filter(|_| !load.consumer.is_empty());
    target.cluster = dir.map(|dir| dir.display().to_string());
    target.mqtt.clone_from(&load_target.mqtt);
    let mut protocols = load.fleet.iter().flat_map(|fleet| fleet.protocols.keys());
    if protocols.any(|protocol| protocol.is_ws()) {
        target.ws.clone_from(&load_target.ws);
    }
    target.http.clone_from(&load_target.http);
    target.node_ids.clone_from(&load_target.node_ids);
    target.token_env = Some(load_target.token_env.clone());
    target.tls = load_target.ca.as_ref().map(|ca| ScenarioTls {
        roots_file: Some(ca.display().to_string()),
        ..Default::default()
    });
}

/// Short timeouts and backoffs make faults and recovery visible.
fn set_defaults(load: &mut LoadScenario, drill: &Drill, faults_end: HumanDuration) {
    let run = &mut load.run;
    for (key, value, secs) in [
        ("ack_timeout", &mut run.ack_timeout, 5),
        ("backoff_max", &mut run.backoff_max, 2),
        ("drain", &mut run.drain, 30),
        ("scrape_interval", &mut run.scrape_interval, 2),
    ] {
        if !drill.workload.is_given("run", key) {
            *value = HumanDuration::secs(secs);
        }
    }
    // Sleeping devices stay online once the faults end, so that presence and liveness can be checked exactly.
    let builtin = simulator::profiles::builtin_profiles();
    let sleeps = |fleet: &ScenarioFleet| {
        let profile = load.profile.get(&fleet.profile).or(builtin.get(&fleet.profile));
        profile.is_some_and(|profile| profile.connectivity.is_some())
    };
    if load.fleet.iter().any(sleeps) {
        run.outages_until.get_or_insert(faults_end);
    }
    // Faults delay desired-property changes; `desired_arrives` checks them after recovery instead.
    if load.audit.enabled && !drill.workload.is_given("audit", "desired_deadline") {
        load.audit.desired_deadline = HumanDuration::secs(3_600);
    }
}

/// Adds the fleets of the load faults. `faults_start` is the start time of the fault phase, and `has_share` says
/// whether the workload sets `operator.firmware_share`.
fn add_cohorts(load: &mut LoadScenario, plan: &[PlannedFault], faults_start: Duration, has_share: bool) {
    load.fleet
        .extend(plan.iter().filter_map(|planned| cohort(planned, faults_start)));
    let is_planned = |kind: &str| plan.iter().any(|planned| planned.kind == kind);
    if is_planned("load.firmware_wave") && !has_share {
        load.operator.firmware_share = 1.0;
    }
    for (_, name, text) in PROFILES.iter().filter(|(kind, ..)| is_planned(kind)) {
        let profile = toml::from_str(text).expect("the profiles of load faults are valid");
        load.profile.insert((*name).to_owned(), profile);
    }
}

/// Profiles of the misbehaving cohorts, by fault.
const PROFILES: &[(&str, &str, &str)] = &[
    (
        "load.poison",
        "chaos-poison",
        "title = \"Garbage, no acknowledgements, slow reading\"\n[misbehave]\nnever_acks = 0.3\nslow_reader = 0.3\n\
         slow_for = \"5s\"\nmalformed = 0.6\nmalformed_every = \"5s\"\n[[stream]]\ninterval = \"2s\"\n\
         payload = '{\"n\":${n}}'\n",
    ),
    (
        "load.duplicate_ids",
        "chaos-duplicates",
        "title = \"Steal each other's ids\"\n[misbehave]\nduplicate_id = 0.5\n[[stream]]\ninterval = \"2s\"\n\
         payload = '{\"n\":${n}}'\n",
    ),
    (
        "load.firmware_wave",
        "chaos-firmware",
        "title = \"Update themselves at once; a fifth fails, one in ten is bricked\"\n[firmware]\n\
         factory = \"1.0.0\"\ndownload_secs = { uniform = [1, 5] }\ninstall_secs = { uniform = [1, 3] }\n\
         reboot_secs = { uniform = [1, 3] }\nfail_download = 0.1\nfail_verify = 0.05\nfail_install = 0.05\n\
         fail_rollback = 0.05\nfail_brick = 0.1\n[[stream]]\ninterval = \"5s\"\npayload = '{\"n\":${n}}'\n[twin]\n\
         report_interval = \"5m\"\n",
    ),
];

/// Number of devices that exist only while one of these faults is active.
pub fn temporary_device_count<'a>(plan: impl IntoIterator<Item = &'a PlannedFault>) -> u32 {
    let cohorts = plan.into_iter().filter_map(|planned| cohort(planned, Duration::ZERO));
    cohorts.fold(0, |sum, fleet| sum.saturating_add(fleet.count))
}

/// The fleet that a load fault adds for its duration.
fn cohort(planned: &PlannedFault, faults_start: Duration) -> Option<ScenarioFleet> {
    let (profile, interval) = match planned.kind {
        "load.poison" => ("chaos-poison", None),
        "load.duplicate_ids" => ("chaos-duplicates", None),
        "load.firmware_wave" => ("chaos-firmware", None),
        "load.chatty" => ("constant", Some(HumanDuration::millis(20))),
        _ => return None,
    };
    let count = planned.with.get("devices").and_then(Value::as_integer).unwrap_or(20);
    let joins = faults_start + planned.at;
    Some(ScenarioFleet {
        interval,
        joins: Some(HumanDuration(joins)),
        leaves: Some(HumanDuration(joins + planned.length)),
        ..ScenarioFleet::new(&planned.id.replace(['.', '_'], "-"), profile, count as u32)
    })
}

fn phase(kind: LoadPhaseKind, name: &str, length: Duration) -> LoadPhase {
    LoadPhase::new(kind, name, HumanDuration(length.max(Duration::from_millis(1))))
}

/// The time that the faults, or healing them, can spend on copying a node's data.
fn copy_allowance(plan: &[PlannedFault]) -> Duration {
    use crate::catalogue::Mechanism::{Files, Operator, Preload};
    if plan
        .iter()
        .any(|planned| matches!(planned.entry.mechanism, Files | Operator | Preload))
    {
        crate::launcher::DATA_COMMAND_DEADLINE
    } else {
        Duration::ZERO
    }
}

/// The longest time for which the drill can wait for its probes and expected alerts.
fn probe_allowance(drill: &Drill) -> Duration {
    // Before and after the faults, the drill waits for the sample in progress and for a new one.
    let samples = drill.probe.iter().map(|probe| probe.sample_timeout().0 * 4).max();
    let alerts = drill
        .expect_alert
        .iter()
        .map(|alert| alert.fire_within.unwrap_or_default().0 + alert.resolve_within.0);
    samples.unwrap_or_default() + alerts.max().unwrap_or_default()
}

/// Builds the phases: set-up, steady state, faults (including reconnect storms), and time to heal and settle.
fn phases(drill: &Drill, plan: &[PlannedFault]) -> Vec<LoadPhase> {
    use LoadPhaseKind::{Ramp, ReconnectStorm, Steady};
    let phases = &drill.phases;
    let mut all = vec![
        phase(Ramp, "set-up", phases.ramp.0),
        phase(Steady, "steady", phases.steady.0),
    ];
    let mut at = Duration::ZERO;
    let mut storms = plan
        .iter()
        .filter(|planned| planned.kind == "load.reconnect_storm")
        .peekable();
    while let Some(storm) = storms.next() {
        if storm.at > at {
            all.push(phase(Steady, "faults", storm.at - at));
        }
        // With `spread`, the next storm can start earlier. The disconnects are at the start, so each one still happens.
        let until_next = storms.peek().map_or(Duration::MAX, |next| next.at - storm.at);
        let length = storm.length.min(until_next);
        let share = storm.with.get("share");
        let share = share.and_then(|share| share.as_float().or(share.as_integer().map(|n| n as f64)));
        all.push(LoadPhase {
            share: share.or(Some(1.0)),
            ..phase(ReconnectStorm, "storm", length)
        });
        at = storm.at + length;
    }
    if phases.faults.0 > at {
        all.push(phase(Steady, "faults", phases.faults.0 - at));
    }
    let allowance = phases.settle.0 + RECOVERY_ALLOWANCE + copy_allowance(plan) + probe_allowance(drill);
    all.push(phase(Steady, "heal and settle", allowance));
    all
}
