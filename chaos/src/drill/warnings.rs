//! Finds the keys of a drill that are not honoured as written. `chaos check`, the start of the drill and its result
//! show them.

use simulator::scenario::{IgnoredKey, LoadedScenario};

use super::model::{CheckSettings, Drill};
use super::plan::{plan, FAULTS_MAX};
use super::targeting::selector_warning;

impl Drill {
    /// All warnings about the drill and its workload.
    pub fn all_warnings(&self) -> Vec<String> {
        let mut found = self.warnings.clone();
        if self.abort.is_some_and(|abort| abort.within >= self.phases.faults) {
            found.push("[abort] cannot trigger, because `within` is not shorter than the fault phase".into());
        }
        if self.nemesis.is_some() && plan(self, self.seed).len() >= FAULTS_MAX {
            found.push(format!(
                "[nemesis] ends early, because a drill has at most {FAULTS_MAX} faults"
            ));
        }
        if let Ok(loaded) = super::scenario::preview(self) {
            found.extend(of_workload(&loaded));
            let is_measured = (0..loaded.scenario.fleet.len()).any(|at| loaded.is_acknowledged(at));
            if !is_measured {
                let warn = |key: String| format!("{key} cannot be checked: no fleet sends acknowledged messages");
                found.extend(self.limits_on_messages().into_iter().map(warn));
            }
        }
        found
    }

    /// The keys that limit the rate or the latency of acknowledgements.
    fn limits_on_messages(&self) -> Vec<String> {
        let abort = self.abort.as_ref();
        let mut keys = vec![
            (
                "abort",
                "throughput_share_min",
                abort.is_some_and(|it| it.throughput_share_min.is_some()),
            ),
            (
                "abort",
                "latency_p99_max",
                abort.is_some_and(|it| it.latency_p99_max.is_some()),
            ),
        ];
        for (table, limits) in [
            ("thresholds.before", &self.thresholds.before),
            ("thresholds.during", &self.thresholds.during),
            ("thresholds.after", &self.thresholds.after),
        ] {
            keys.push((table, "availability_min", limits.availability_min.is_some()));
            keys.push((table, "latency_p99_max", limits.latency_p99_max.is_some()));
            keys.push((table, "latency_max", limits.latency_max.is_some()));
        }
        let given = keys.into_iter().filter(|(_, _, is_set)| *is_set);
        given.map(|(table, key, _)| format!("{table}.{key}")).collect()
    }
}

/// The warnings that depend on which keys the file sets.
pub(super) fn of_file(drill: &Drill, file: &toml::Table) -> Vec<String> {
    let is_set = |table: &str, at: usize, key: &str| file.get(table).and_then(|all| all.get(at)?.get(key)).is_some();
    let (mut found, has_shared_disk) = (Vec::new(), drill.cluster.disk_mib.is_some());
    for (at, fault) in drill.fault.iter().enumerate() {
        if fault.repeat == 1 && is_set("fault", at, "every") {
            found.push(IgnoredKey::new(format!("fault[{at}].every"), "it needs repeat"));
        }
        let warning = selector_warning(&fault.kind, &fault.on, has_shared_disk);
        found.extend(warning.map(|text| IgnoredKey::adjusted(format!("fault[{at}].on"), text)));
    }
    for (at, choice) in drill.nemesis.iter().flat_map(|nemesis| &nemesis.fault).enumerate() {
        let warning = selector_warning(&choice.kind, &choice.on, has_shared_disk);
        found.extend(warning.map(|text| IgnoredKey::adjusted(format!("nemesis.fault[{at}].on"), text)));
    }
    for (at, probe) in drill.probe.iter().enumerate() {
        if probe.timeout.is_some_and(|timeout| timeout != probe.sample_timeout()) {
            let reason = format!("{} has its own timeout", probe.kind());
            found.push(IgnoredKey::new(format!("probe[{at}].timeout"), &reason));
        }
    }
    if drill.cluster.zones > Some(drill.cluster.nodes) {
        let text = format!("is limited to the {} nodes", drill.cluster.nodes);
        found.push(IgnoredKey::adjusted("cluster.zones", text));
    }
    if drill.checks.lost_age_max != CheckSettings::default().lost_age_max && !drill.cluster.backup {
        found.push(IgnoredKey::new("checks.lost_age_max", "it needs cluster.backup"));
    }
    found.extend(limits_of_skipped_checks(&drill.checks));
    if !drill.workload.load.audit.enabled {
        let text = "is false, so the drill cannot pass: its verdict needs the audit";
        found.push(IgnoredKey::adjusted("workload.audit.enabled", text.to_owned()));
    }
    found.iter().map(IgnoredKey::to_string).collect()
}

fn limits_of_skipped_checks(checks: &CheckSettings) -> Vec<IgnoredKey> {
    let default = CheckSettings::default();
    let has_gap = checks.unaffected_gap_max != default.unaffected_gap_max;
    let limits = [
        ("memory_mib_max", "memory_bounded", checks.memory_mib_max.is_some()),
        ("request_max", "no_hang", checks.request_max != default.request_max),
        (
            "lost_age_max",
            "lost_is_recent",
            checks.lost_age_max != default.lost_age_max,
        ),
        ("unaffected_gap_max", "unaffected_undisturbed", has_gap),
    ];
    let mut found = Vec::new();
    for (key, invariant, is_set) in limits {
        if is_set && checks.without.iter().any(|name| name == invariant) {
            let reason = format!("checks.without skips {invariant}");
            found.push(IgnoredKey::new(format!("checks.{key}"), &reason));
        }
    }
    found
}

fn of_workload(loaded: &LoadedScenario) -> Vec<String> {
    let keys = Vec::from_iter(loaded.ignored_keys().iter().map(IgnoredKey::to_string));
    let in_drill = |note: String| {
        let separator = if keys.contains(&note) { "." } else { ": " };
        format!("workload{separator}{note}")
    };
    loaded.notes().into_iter().map(in_drill).collect()
}
