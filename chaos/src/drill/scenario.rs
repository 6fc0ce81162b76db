//! Translates a drill into a simulator scenario: its workload plus the drill's phases. Reconnect storms become phases;
//! other load faults become additional fleets.

use std::path::Path;
use std::time::Duration;

use simulator::scenario::{self, HumanDuration, ScenarioLoadError};
use toml::{Table, Value};

use super::model::Drill;
use super::plan::PlannedFault;

/// The cluster endpoints that the load is sent to.
#[derive(Clone, Debug, Default)]
pub struct LoadTarget {
    pub mqtt: Vec<String>,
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
pub fn problems(drill: &Drill) -> Vec<(String, String)> {
    for key in ["name", "seed", "target", "phase", "compression"] {
        if drill.workload.contains_key(key) {
            return vec![(
                format!("workload.{key}"),
                "not allowed here: the drill sets this key itself".into(),
            )];
        }
    }
    let thresholds = drill.workload.get("thresholds");
    if thresholds.is_some_and(|thresholds| thresholds.get("abort_on").is_some()) {
        return vec![(
            "workload.thresholds.abort_on".into(),
            "not allowed in a drill; use [abort]".into(),
        )];
    }
    let websockets = websocket_problems(drill);
    if !websockets.is_empty() {
        return websockets;
    }
    let load_target = LoadTarget {
        mqtt: vec!["127.0.0.1:1".into()],
        http: vec!["127.0.0.1:1".into()],
        node_ids: Vec::new(),
        ca: None,
        token_env: "TOKEN".into(),
        prefix: "x".into(),
        dir: None,
    };
    let plan = super::plan::plan(drill, drill.seed);
    match scenario::parse(Path::new("workload"), scenario(drill, drill.seed, &plan, &load_target)) {
        Ok(_) => Vec::new(),
        Err(ScenarioLoadError::Invalid { problems, .. }) => {
            let renamed = problems
                .into_iter()
                .map(|problem| (format!("workload.{}", problem.key), problem.reason));
            renamed.collect()
        }
        Err(error) => vec![("workload".into(), error.to_string())],
    }
}

/// Rejects fleets that use MQTT over WebSocket, because the cluster API does not expose WebSocket addresses.
fn websocket_problems(drill: &Drill) -> Vec<(String, String)> {
    let fleets = drill.workload.get("fleet").and_then(Value::as_array);
    let mut found = Vec::new();
    for (at, fleet) in fleets.into_iter().flatten().enumerate() {
        let protocols = fleet.get("protocols").and_then(Value::as_table);
        for name in protocols.into_iter().flat_map(Table::keys) {
            if name.ends_with("-ws") {
                let key = format!("workload.fleet[{at}].protocols.{name}");
                let reason = "drills support only MQTT over TCP and HTTP; use mqtt5, mqtt311 or http";
                found.push((key, reason.to_owned()));
            }
        }
    }
    found
}

/// Renders the scenario as TOML.
pub fn scenario(drill: &Drill, seed: u64, plan: &[PlannedFault], load_target: &LoadTarget) -> String {
    let mut document = drill.workload.clone();
    document.insert("name".into(), drill.name.clone().into());
    document.insert("description".into(), drill.title.clone().into());
    document.insert(
        "seed".into(),
        Value::Integer(i64::try_from(seed & (i64::MAX as u64)).unwrap_or(1)),
    );
    let list = |list: &[String]| Value::Array(list.iter().cloned().map(Value::String).collect());
    let mut target = Table::new();
    if let Some(dir) = load_target.dir.as_ref().filter(|_| document.contains_key("consumer")) {
        target.insert("cluster".into(), dir.display().to_string().into());
    }
    target.insert("mqtt".into(), list(&load_target.mqtt));
    target.insert("http".into(), list(&load_target.http));
    let node_ids = load_target.node_ids.iter().map(|id| Value::Integer(*id as i64));
    target.insert("node_ids".into(), Value::Array(node_ids.collect()));
    target.insert("token_env".into(), load_target.token_env.clone().into());
    if let Some(ca) = &load_target.ca {
        let roots = ("roots_file".to_owned(), ca.display().to_string().into());
        target.insert("tls".into(), Value::Table(Table::from_iter([roots])));
    }
    document.insert("target".into(), Value::Table(target));
    let faults_start = drill.phases.ramp.0 + drill.phases.steady.0;
    set_run_defaults(&mut document, faults_start + drill.phases.faults.0);
    fleets(&mut document, plan, faults_start, &load_target.prefix);
    document.insert("phase".into(), Value::Array(phases(drill, plan)));
    // Faults delay desired-property changes; `desired_arrives` checks them after recovery instead.
    let mut audit = take_table(&mut document, "audit");
    audit.entry("desired_deadline").or_insert_with(|| "1h".into());
    document.insert("audit".into(), Value::Table(audit));
    toml::to_string(&document).unwrap_or_default()
}

/// Removes a table from the scenario for editing; returns an empty table if it is absent.
fn take_table(document: &mut Table, name: &str) -> Table {
    let found = document.remove(name).and_then(|table| table.try_into().ok());
    found.unwrap_or_default()
}

/// Sets run defaults. Short timeouts and backoffs make faults and recovery visible. Sleeping devices stay online once
/// the faults end, so that presence and liveness can be checked exactly.
fn set_run_defaults(document: &mut Table, faults_end: Duration) {
    let mut settings = take_table(document, "run");
    settings
        .entry("outages_until")
        .or_insert_with(|| HumanDuration(faults_end).to_string().into());
    for (key, value) in [
        ("ack_timeout", "5s"),
        ("backoff_max", "2s"),
        ("drain", "30s"),
        ("scrape_interval", "2s"),
    ] {
        settings.entry(key).or_insert_with(|| value.into());
    }
    document.insert("run".into(), Value::Table(settings));
}

/// `faults_start` is the start time of the fault phase.
fn fleets(document: &mut Table, plan: &[PlannedFault], faults_start: Duration, prefix: &str) {
    let mut all = match document.remove("fleet") {
        Some(Value::Array(all)) => all,
        Some(other) => vec![other],
        None => Vec::new(),
    };
    for planned in plan {
        all.extend(cohort(planned, faults_start));
    }
    for fleet in &mut all {
        let Value::Table(fleet) = fleet else { continue };
        let name = fleet.get("name").and_then(Value::as_str).unwrap_or("device").to_owned();
        fleet
            .entry("id")
            .or_insert_with(|| format!("{prefix}-{name}-${{n}}").into());
    }
    document.insert("fleet".into(), Value::Array(all));
    if plan.iter().any(|planned| planned.kind == "load.firmware_wave") {
        let mut operator = take_table(document, "operator");
        operator.entry("firmware_share").or_insert(Value::Float(1.0));
        document.insert("operator".into(), Value::Table(operator));
    }
    let misbehaving: Vec<&str> = plan.iter().map(|planned| planned.kind).collect();
    let mut profiles = take_table(document, "profile");
    for (kind, name, text) in PROFILES {
        if misbehaving.contains(kind) {
            if let Ok(profile) = toml::from_str::<Table>(text) {
                profiles.insert((*name).to_owned(), Value::Table(profile));
            }
        }
    }
    if !profiles.is_empty() {
        document.insert("profile".into(), Value::Table(profiles));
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
    let count = |planned: &PlannedFault| cohort(planned, Duration::ZERO)?.get("count")?.as_integer();
    plan.into_iter()
        .filter_map(count)
        .sum::<i64>()
        .try_into()
        .unwrap_or(u32::MAX)
}

/// The fleet that a load fault adds for its duration.
fn cohort(planned: &PlannedFault, faults_start: Duration) -> Option<Value> {
    let (profile, extra) = match planned.kind {
        "load.poison" => ("chaos-poison", None),
        "load.duplicate_ids" => ("chaos-duplicates", None),
        "load.firmware_wave" => ("chaos-firmware", None),
        "load.chatty" => ("constant", Some(("interval", Value::from("20ms")))),
        _ => return None,
    };
    let mut fleet = Table::new();
    let name = planned.id.replace(['.', '_'], "-");
    fleet.insert("name".into(), name.into());
    fleet.insert("profile".into(), profile.into());
    fleet.insert(
        "count".into(),
        planned.with.get("devices").cloned().unwrap_or(Value::Integer(20)),
    );
    if let Some((key, value)) = extra {
        fleet.insert(key.to_owned(), value);
    }
    let joins = faults_start + planned.at;
    fleet.insert("joins".into(), HumanDuration(joins).to_string().into());
    fleet.insert(
        "leaves".into(),
        HumanDuration(joins + planned.length).to_string().into(),
    );
    Some(Value::Table(fleet))
}

fn phase(kind: &str, name: &str, length: Duration, extra: &[(&str, Value)]) -> Value {
    let mut phase = Table::new();
    phase.insert("kind".into(), kind.into());
    phase.insert("name".into(), name.into());
    phase.insert(
        "duration".into(),
        HumanDuration(length.max(Duration::from_millis(1))).to_string().into(),
    );
    phase.extend(extra.iter().map(|(key, value)| ((*key).to_owned(), value.clone())));
    Value::Table(phase)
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
fn phases(drill: &Drill, plan: &[PlannedFault]) -> Vec<Value> {
    let phases = &drill.phases;
    let mut all = vec![
        phase("ramp", "set-up", phases.ramp.0, &[]),
        phase("steady", "steady", phases.steady.0, &[]),
    ];
    let mut at = Duration::ZERO;
    for storm in plan.iter().filter(|planned| planned.kind == "load.reconnect_storm") {
        if storm.at < at || storm.at >= phases.faults.0 {
            continue; // storms must not overlap
        }
        if storm.at > at {
            all.push(phase("steady", "faults", storm.at - at, &[]));
        }
        let length = storm.length.min(phases.faults.0 - storm.at);
        let share = storm.with.get("share").cloned().unwrap_or(Value::Float(1.0));
        let share = Value::Float(share.as_float().or(share.as_integer().map(|n| n as f64)).unwrap_or(1.0));
        all.push(phase("reconnect-storm", "storm", length, &[("share", share)]));
        at = storm.at + length;
    }
    if phases.faults.0 > at {
        all.push(phase("steady", "faults", phases.faults.0 - at, &[]));
    }
    all.push(phase(
        "steady",
        "heal and settle",
        phases.settle.0 + RECOVERY_ALLOWANCE + copy_allowance(plan) + probe_allowance(drill),
        &[],
    ));
    all
}
