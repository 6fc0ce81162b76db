//! Derives the scenario of a capacity step: the user's fleets and thresholds under a constant load.

use std::time::Duration;

use super::CapacityDimension;
use crate::scenario::limits::{DEVICES_MAX, FACTOR_MAX, RATE_MAX};
use crate::scenario::{
    AbortOn, GeneratorSettings, HumanDuration, IgnoredKey, LoadPhase, LoadPhaseKind, LoadedScenario, LoopMode,
    RunThresholds, ScenarioLoadError, ScopedThresholds,
};

/// Range of the default step duration, in seconds.
const STEP_SECS: (f64, f64) = (5.0, 60.0);
/// Time between the last planned connect and the load, in seconds. The server also recovers from the previous step.
const SETTLE_SECS: f64 = 2.0;
/// The fraction of devices that must be connected when the devices grow, unless the scenario sets one.
const CONNECTED_SHARE_MIN: f64 = 0.99;

#[derive(Debug, thiserror::Error)]
pub enum CapacityScenarioError {
    #[error("a closed loop has no rate to raise; remove --closed-loop or run.loop")]
    ClosedLoop,
    #[error(
        "no fleet has a rate to raise: idle devices, replayed traces and streams aligned to the clock do not scale; use --grow devices"
    )]
    FixedLoad,
    #[error("the fleet {0:?} uses QoS 0, but a search needs the latency of acknowledgements; set qos = 1")]
    Unacknowledged(String),
    #[error("no threshold limits the load; add one to [thresholds], such as latency_p99 = \"500ms\"")]
    NoThreshold,
}

pub struct StepScenario {
    /// The scenario without the keys that steps do not use.
    pub loaded: LoadedScenario,
    grow: CapacityDimension,
    /// Real duration of each step's load.
    pub duration: Duration,
    /// The number of devices for which the passwords files have rows, if that limits the search.
    logins_max: Option<u32>,
}

impl StepScenario {
    /// By default, a step lasts as long as the scenario's longest steady phase, within [`STEP_SECS`].
    ///
    /// # Errors
    /// Fails if the scenario has no capacity to search for.
    pub fn new(
        mut loaded: LoadedScenario,
        grow: CapacityDimension,
        duration: Option<Duration>,
    ) -> Result<Self, CapacityScenarioError> {
        let scenario = &loaded.scenario;
        if scenario.run.mode == LoopMode::Closed {
            return Err(CapacityScenarioError::ClosedLoop);
        }
        for (at, fleet) in scenario.fleet.iter().enumerate() {
            let sends = fleet.replay.is_some() || !loaded.profile(at).stream.is_empty();
            if sends && !loaded.is_acknowledged(at) {
                return Err(CapacityScenarioError::Unacknowledged(fleet.name.clone()));
            }
        }
        if grow == CapacityDimension::Rate && !loaded.follows_phases() {
            return Err(CapacityScenarioError::FixedLoad);
        }
        let steady = scenario
            .phase
            .iter()
            .filter(|phase| phase.kind == LoadPhaseKind::Steady);
        let longest_us = steady.map(|phase| loaded.real_us(phase.duration.micros())).max();
        let seconds = longest_us.map_or(STEP_SECS.1, |us| (us as f64 / 1e6).clamp(STEP_SECS.0, STEP_SECS.1));
        remove_unused_keys(&mut loaded);
        let mut profiles = loaded.profiles.values();
        let stays_connected = profiles.all(|profile| profile.connectivity.is_none() && profile.misbehave.is_none());
        let scenario = &mut loaded.scenario;
        if grow == CapacityDimension::Devices && stays_connected {
            scenario
                .thresholds
                .connected_share_min
                .get_or_insert(CONNECTED_SHARE_MIN);
        }
        let mut of_fleets = scenario.fleet.iter().filter_map(|fleet| fleet.thresholds.as_ref());
        if !has_limit(&scenario.thresholds) && of_fleets.all(|limits| *limits == ScopedThresholds::default()) {
            return Err(CapacityScenarioError::NoThreshold);
        }
        let mut steps = Self {
            loaded,
            grow,
            duration: duration.unwrap_or(Duration::from_secs_f64(seconds)),
            logins_max: None,
        };
        steps.loaded = steps.unvalidated(1.0);
        steps.logins_max = steps.devices_with_logins();
        if let Some(devices) = steps.logins_max {
            let text = format!("limits the search to {devices} devices");
            let ignored = IgnoredKey::adjusted("credentials.passwords_file", text);
            steps.loaded.ignored.push(ignored);
        }
        Ok(steps)
    }

    /// Bisects, because the rows that a step needs depend on how its devices are divided among the fleets.
    fn devices_with_logins(&self) -> Option<u32> {
        let scenario = &self.loaded.scenario;
        let mut credentials = scenario.fleet.iter().filter_map(|fleet| fleet.credentials.as_ref());
        if self.grow != CapacityDimension::Devices || credentials.all(|with| with.passwords_file.is_none()) {
            return None;
        }
        let is_valid = |devices: u32| self.at(f64::from(devices) / f64::from(scenario.devices())).is_ok();
        let (mut low, mut high) = (scenario.devices(), scenario.devices() * 2);
        while is_valid(high) {
            (low, high) = (high, high * 2);
        }
        while low + 1 < high {
            let middle = low + (high - low) / 2;
            (low, high) = if is_valid(middle) {
                (middle, high)
            } else {
                (low, middle)
            };
        }
        (low < self.devices(self.factor_max())).then_some(low)
    }

    /// The highest factor within the limits of a scenario.
    pub fn factor_max(&self) -> f64 {
        let fleets = 0..self.loaded.scenario.fleet.len();
        let rate: f64 = fleets.map(|at| self.loaded.rate(at)).sum();
        // The rate of an idle fleet is an empty sum, which is negative zero.
        let by_rate = (RATE_MAX / rate.abs()).min(FACTOR_MAX);
        let subjects = crate::plan::roster::FleetRoster::new(&self.loaded).subjects();
        let by_logins = f64::from(self.logins_max.unwrap_or(u32::MAX)) / f64::from(self.loaded.scenario.devices());
        match self.grow {
            CapacityDimension::Rate => by_rate,
            CapacityDimension::Devices => by_rate.min(by_logins).min(DEVICES_MAX as f64 / f64::from(subjects)),
        }
    }

    /// The number of devices of the step with this factor.
    pub fn devices(&self, factor: f64) -> u32 {
        let scenario = &self.loaded.scenario;
        match self.grow {
            CapacityDimension::Rate => scenario.devices(),
            CapacityDimension::Devices => {
                ((f64::from(scenario.devices()) * factor).round() as u32).max(scenario.fleet.len() as u32)
            }
        }
    }

    /// The scenario of one step: the devices connect, and then send a constant load.
    ///
    /// # Errors
    /// Fails if the result exceeds the limits of a scenario.
    pub fn at(&self, factor: f64) -> Result<LoadedScenario, ScenarioLoadError> {
        self.unvalidated(factor).validated()
    }

    fn unvalidated(&self, factor: f64) -> LoadedScenario {
        let mut loaded = self.loaded.clone();
        let scenario = &mut loaded.scenario;
        let duration = HumanDuration::from_secs_f64(self.duration.as_secs_f64() * scenario.compression);
        let mut load = LoadPhase::new(LoadPhaseKind::Steady, "steady", duration);
        match self.grow {
            CapacityDimension::Rate => load.factor = Some(factor),
            CapacityDimension::Devices => {
                scenario.set_devices(self.devices(factor));
                // Each device keeps its rate.
                for (fleet, original) in scenario.fleet.iter_mut().zip(&self.loaded.scenario.fleet) {
                    let growth = f64::from(fleet.count) / f64::from(original.count);
                    fleet.rate = fleet.rate.map(|rate| rate * growth);
                }
            }
        }
        scenario.phase = vec![scenario.connect_phase(SETTLE_SECS), load];
        loaded
    }
}

/// Removes and reports the keys that depend on the scenario's own load, length or jobs.
fn remove_unused_keys(loaded: &mut LoadedScenario) {
    let (scenario, ignored) = (&mut loaded.scenario, &mut loaded.ignored);
    let mut report = |key: &str, was_set: bool| {
        ignored.extend(was_set.then(|| IgnoredKey::new(key, "each step of a capacity search is a constant load")));
    };
    report("job", !std::mem::take(&mut scenario.job).is_empty());
    let limits = &mut scenario.thresholds;
    report("thresholds.throughput_min", limits.throughput_min.take().is_some());
    report(
        "thresholds.memory_growth_max",
        limits.memory_growth_max.take().is_some(),
    );
    report(
        "thresholds.job_failed_share_max",
        limits.job_failed_share_max.take().is_some(),
    );
    report("thresholds.job_duration_max", limits.job_duration_max.take().is_some());
    let is_for_jobs = |on: &AbortOn| matches!(on, AbortOn::JobFailedShareMax | AbortOn::JobDurationMax);
    limits.abort_on.retain(|on| !is_for_jobs(on));
    for (at, fleet) in scenario.fleet.iter_mut().enumerate() {
        let throughput = fleet
            .thresholds
            .as_mut()
            .and_then(|limits| limits.throughput_min.take());
        report(&format!("fleet[{at}].joins"), fleet.joins.take().is_some());
        report(&format!("fleet[{at}].leaves"), fleet.leaves.take().is_some());
        report(&format!("fleet[{at}].thresholds.throughput_min"), throughput.is_some());
    }
    for (at, phase) in scenario.phase.iter().enumerate() {
        let is_constant = matches!(phase.kind, LoadPhaseKind::Steady | LoadPhaseKind::Drain);
        report(&format!("phase[{at}]"), !is_constant);
        report(&format!("phase[{at}].factor"), is_constant && phase.factor.is_some());
        report(&format!("phase[{at}].thresholds"), phase.thresholds.is_some());
    }
    // The search for the bottleneck needs frequent samples.
    let target = &scenario.target;
    let has_api =
        target.kind == crate::scenario::TargetKind::Holdfast && (target.cluster.is_some() || !target.http.is_empty());
    if has_api {
        let second = HumanDuration::secs(1);
        let given = std::mem::replace(&mut scenario.run.scrape_interval, second);
        if given != second && given != GeneratorSettings::default().scrape_interval {
            ignored.push(IgnoredKey::new(
                "run.scrape_interval",
                "a capacity search scrapes every second",
            ));
        }
    }
}

fn has_limit(thresholds: &RunThresholds) -> bool {
    let keys = toml::Table::try_from(thresholds).unwrap_or_default();
    keys.keys().any(|key| !key.starts_with("abort_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(profile: &str, more: &str) -> Result<StepScenario, CapacityScenarioError> {
        growing(CapacityDimension::Rate, profile, more)
    }

    fn growing(grow: CapacityDimension, profile: &str, more: &str) -> Result<StepScenario, CapacityScenarioError> {
        let text = format!(
            "name = 't'\ncompression = 10\n[target]\nmqtt = ['h:1']\n[[fleet]]\nname = 'a'\nprofile = '{profile}'\n\
             count = 500\nrate = 50\nleaves = '1m'\n[[phase]]\nkind = 'steady'\nduration = '100s'\n[thresholds]\n\
             throughput_min = 5\n{more}"
        );
        StepScenario::new(crate::scenario::parse("t.toml".as_ref(), text).unwrap(), grow, None)
    }

    #[test]
    fn step_connects_and_then_holds_its_load() {
        let steps = steps("constant", "latency_p99 = '1s'").unwrap();
        let ignored = Vec::from_iter(steps.loaded.ignored_keys().into_iter().map(|ignored| ignored.key));
        assert_eq!(ignored, ["thresholds.throughput_min", "fleet[0].leaves"]);
        let step = steps.at(2.5).unwrap();
        let phases = step
            .scenario
            .phase
            .iter()
            .map(|phase| (step.real_us(phase.duration.micros()), phase.factor));
        assert_eq!(phases.collect::<Vec<_>>(), [(3_000_000, None), (10_000_000, Some(2.5))]);
        assert!(step.scenario.thresholds.latency_p99.is_some());
        steps.at(steps.factor_max()).unwrap();
    }

    #[test]
    fn growing_devices_keep_their_rate_and_must_connect() {
        let steps = growing(CapacityDimension::Devices, "constant", "").unwrap();
        let step = steps.at(2.5).unwrap();
        assert_eq!((step.scenario.devices(), step.rate(0)), (1_250, 1_250.0));
        assert_eq!(step.scenario.phase[1].factor, None);
        assert_eq!(step.scenario.thresholds.connected_share_min, Some(0.99));
        assert_eq!(steps.at(steps.factor_max()).unwrap().scenario.devices(), 1_000_000);
        let mut idle = growing(CapacityDimension::Devices, "idle", "").unwrap();
        idle.loaded.scenario.fleet[0].rate = None;
        assert_eq!(idle.factor_max(), 2_000.0);
    }

    #[test]
    fn scenario_without_a_limit_is_rejected() {
        assert!(matches!(steps("constant", ""), Err(CapacityScenarioError::NoThreshold)));
        assert!(matches!(
            steps("idle", "latency_p99 = '1s'"),
            Err(CapacityScenarioError::FixedLoad)
        ));
        assert!(matches!(
            steps("constant", "[run]\nloop = 'closed'"),
            Err(CapacityScenarioError::ClosedLoop)
        ));
    }
}
