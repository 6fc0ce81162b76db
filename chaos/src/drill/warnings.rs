//! Finds the keys of a drill that are not honoured as written. `chaos check`, the start of the drill and its result
//! show them.

use simulator::scenario::{IgnoredKey, LoadedScenario};

use super::model::Drill;

impl Drill {
    /// All warnings about the drill and its workload.
    pub fn all_warnings(&self) -> Vec<String> {
        let mut found = self.warnings.clone();
        if self.abort.is_some_and(|abort| abort.within >= self.phases.faults) {
            found.push("[abort] cannot trigger, because `within` is not shorter than the fault phase".into());
        }
        if let Ok(loaded) = super::scenario::preview(self) {
            found.extend(of_workload(&loaded));
            let is_measured = (0..loaded.scenario.fleet.len()).any(|at| loaded.is_acknowledged(at));
            if !is_measured && self.abort.is_some_and(|abort| abort.throughput_share_min.is_some()) {
                found.push("abort.throughput_share_min has no effect: no fleet sends acknowledged messages".into());
            }
        }
        found
    }
}

/// The warnings that depend on which keys the file sets.
pub(super) fn of_file(drill: &Drill, file: &toml::Table) -> Vec<String> {
    let is_set = |table: &str, at: usize, key: &str| file.get(table).and_then(|all| all.get(at)?.get(key)).is_some();
    let mut found = Vec::new();
    for (at, fault) in drill.fault.iter().enumerate() {
        if fault.repeat == 1 && is_set("fault", at, "every") {
            found.push(IgnoredKey::new(format!("fault[{at}].every"), "it needs repeat"));
        }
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
    if drill.checks.lost_age_max != super::model::CheckSettings::default().lost_age_max && !drill.cluster.backup {
        found.push(IgnoredKey::new("checks.lost_age_max", "it needs cluster.backup"));
    }
    found.iter().map(IgnoredKey::to_string).collect()
}

fn of_workload(loaded: &LoadedScenario) -> Vec<String> {
    let keys = Vec::from_iter(loaded.ignored_keys().iter().map(IgnoredKey::to_string));
    let in_drill = |note: String| {
        let separator = if keys.contains(&note) { "." } else { ": " };
        format!("workload{separator}{note}")
    };
    loaded.notes().into_iter().map(in_drill).collect()
}
