//! Decides from the sampled states of an alert whether a fault made it fire, and whether it resolved afterwards.

use serde::{Deserialize, Serialize};

use super::model::ExpectedAlert;
use super::record::ProbeStage;
use crate::check::{FaultInterval, InvariantResult, InvariantStatus, InvariantViolation};

/// Time between samples. Each deadline is extended by it, because a change is seen only at the next sample.
pub const SAMPLE_INTERVAL_US: u64 = 1_000_000;
/// Beyond this number of state changes, each new change replaces the latest one.
const CHANGES_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PrometheusAlertState {
    Inactive,
    Pending,
    Firing,
}

use PrometheusAlertState::{Firing, Inactive, Pending};

/// The result of one expected alert, as stored in `result.json`. Times are µs since the start of the run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AlertRecord {
    pub name: String,
    pub holds: InvariantStatus,
    /// The fault during which the alert fired.
    pub fault: Option<String>,
    pub fired_us: Option<u64>,
    pub resolved_us: Option<u64>,
    pub detail: String,
    /// Further samples can still change the result.
    #[serde(skip)]
    pub is_pending: bool,
}

impl AlertRecord {
    /// An abort shortens the faults, so an alert that has not fired proves nothing.
    pub fn account_for_abort(&mut self) {
        if self.holds == InvariantStatus::No && self.fired_us.is_none() {
            (self.holds, self.detail) = (
                InvariantStatus::NotJudged,
                "the drill was aborted before the alert fired".into(),
            );
        }
    }

    pub fn result(&self) -> InvariantResult {
        let failures = Vec::from_iter((self.holds == InvariantStatus::No).then(|| InvariantViolation {
            what: format!("alert {} {}", self.name, self.detail),
            file: "result.json".into(),
            ..Default::default()
        }));
        InvariantResult {
            invariant: format!("alert: {}", self.name),
            sentence: format!("the alert {} fires during a fault and resolves after it", self.name),
            holds: self.holds,
            evidence: self.detail.clone(),
            count: failures.len() as u64,
            breaches: failures,
        }
    }
}

/// The observed changes of an alert's state. A failed query is a state of its own.
#[derive(Default)]
pub struct AlertTimeline {
    changes: Vec<(u64, Result<PrometheusAlertState, String>)>,
    latest_us: u64,
    pub latest_stage: ProbeStage,
}

impl AlertTimeline {
    pub fn add(&mut self, stage: ProbeStage, at_us: u64, sample: Result<PrometheusAlertState, String>) {
        (self.latest_stage, self.latest_us) = (stage, at_us);
        if self.changes.last().is_none_or(|(_, latest)| *latest != sample) {
            self.changes.truncate(CHANGES_MAX - 1);
            self.changes.push((at_us, sample));
        }
    }

    /// Returns the reason if the alert was not known to be inactive just before `at_us`.
    pub fn baseline_problem(&self, at_us: u64) -> Option<String> {
        let before = self.changes.iter().rfind(|(changed_us, _)| *changed_us < at_us);
        match before.map(|(_, state)| state) {
            Some(Ok(Inactive)) => None,
            Some(Ok(Pending)) => Some("was already pending before the fault".into()),
            Some(Ok(Firing)) => Some("was already firing before the fault".into()),
            Some(Err(reason)) => Some(format!("could not be queried: {reason}")),
            None => Some("was not queried".into()),
        }
    }

    /// Evaluates the alert after all `faults` have been healed.
    pub fn evaluate(&self, expected: &ExpectedAlert, faults: &[FaultInterval]) -> AlertRecord {
        let mut record = AlertRecord {
            name: display_name(expected),
            holds: InvariantStatus::NotJudged,
            fault: None,
            fired_us: None,
            resolved_us: None,
            detail: "its fault was not injected".into(),
            is_pending: false,
        };
        let is_selected = |fault: &&FaultInterval| {
            expected
                .fault
                .as_ref()
                .is_none_or(|name| *name == fault.kind || *name == fault.id)
        };
        let (mut first_us, mut unknown) = (None, None);
        for fault in faults.iter().filter(is_selected) {
            match self.firing_time(expected, fault, *first_us.get_or_insert(fault.from_us)) {
                Ok(Some(fired_us)) => {
                    (record.fault, record.fired_us) = (Some(fault.id.clone()), Some(fired_us));
                    record.detail = format!(
                        "fired {:.1} s after the start of {}",
                        (fired_us - fault.from_us) as f64 / 1e6,
                        fault.id
                    );
                    let healed_us = faults.iter().map(|fault| fault.to_us).fold(fired_us, u64::max);
                    self.evaluate_resolution(expected, healed_us, &mut record);
                    return record;
                }
                Ok(None) => {
                    record.holds = InvariantStatus::No;
                    record.detail = match expected.fire_within {
                        Some(limit) => format!("did not fire within {limit} of the start of {}", fault.id),
                        None => format!("did not fire during {}", fault.id),
                    };
                    let states = self.changes.iter().filter(|(at_us, _)| *at_us >= fault.from_us);
                    record.detail += match states.filter_map(|(_, state)| state.as_ref().ok()).max() {
                        Some(Firing) => " (it fired later)",
                        Some(Pending) => " (it was only pending; the fault must outlast the rule's `for`)",
                        _ => " (it was never pending; check the rule's name, labels and expression)",
                    };
                }
                Err(reason) => unknown = Some(reason),
            }
            record.is_pending |= self.latest_us < fire_deadline_us(expected, fault);
        }
        if let Some(reason) = unknown {
            (record.holds, record.detail) = (InvariantStatus::NotJudged, reason);
        }
        record
    }

    /// When the fault made the alert fire, or `None` if it did not. Fails if the samples prove neither.
    fn firing_time(
        &self,
        expected: &ExpectedAlert,
        fault: &FaultInterval,
        first_us: u64,
    ) -> Result<Option<u64>, String> {
        // An earlier fault, the first of which started at `first_us`, may have left the alert pending.
        let baseline_us = match self.changes.iter().rfind(|(at_us, _)| *at_us < fault.from_us) {
            Some((_, Ok(Pending))) => first_us,
            _ => fault.from_us,
        };
        if let Some(reason) = self.baseline_problem(baseline_us) {
            return Err(reason);
        }
        let deadline_us = fire_deadline_us(expected, fault);
        let changes = || {
            self.changes
                .iter()
                .filter(|(at_us, _)| (fault.from_us..=deadline_us).contains(at_us))
        };
        if let Some((at_us, _)) = changes().find(|(_, state)| *state == Ok(Firing)) {
            return Ok(Some(*at_us));
        }
        match changes().find_map(|(_, state)| state.as_ref().err()) {
            Some(reason) => Err(format!("could not be queried: {reason}")),
            None if self.latest_us < deadline_us => Err("the drill ended before the alert was due".into()),
            None => Ok(None),
        }
    }

    fn evaluate_resolution(&self, expected: &ExpectedAlert, healed_us: u64, record: &mut AlertRecord) {
        let limit = expected.resolve_within;
        let deadline_us = healed_us + limit.micros() + SAMPLE_INTERVAL_US;
        // Failed queries after the resolution do not move it.
        let since_active = self
            .changes
            .rsplit(|(_, state)| matches!(state, Ok(Pending | Firing)))
            .next();
        let resolved = since_active.unwrap_or_default().iter().find(|(_, state)| state.is_ok());
        record.resolved_us = resolved.map(|(at_us, _)| *at_us);
        let is_resolved = self.latest_us > healed_us && record.resolved_us.is_some_and(|at_us| at_us <= deadline_us);
        let has_time = self.latest_us < deadline_us;
        let (holds, ending) = match self.changes.last() {
            Some((_, Err(reason))) => (
                InvariantStatus::NotJudged,
                format!("but then could not be queried: {reason}"),
            ),
            _ if is_resolved => (InvariantStatus::Yes, "and resolved".into()),
            _ if has_time => (
                InvariantStatus::NotJudged,
                "but the drill ended before it resolved".into(),
            ),
            _ => (InvariantStatus::No, format!("but did not resolve within {limit}")),
        };
        (record.holds, record.is_pending) = (holds, has_time && holds != InvariantStatus::Yes);
        record.detail = format!("{}, {ending}", record.detail);
    }
}

fn fire_deadline_us(expected: &ExpectedAlert, fault: &FaultInterval) -> u64 {
    expected
        .fire_within
        .map_or(fault.to_us, |limit| fault.from_us + limit.micros())
        + SAMPLE_INTERVAL_US
}

/// The alert's name with its labels, in PromQL notation.
pub fn display_name(expected: &ExpectedAlert) -> String {
    let labels: Vec<String> = expected
        .labels
        .iter()
        .map(|(name, value)| format!("{name}={value:?}"))
        .collect();
    if labels.is_empty() {
        expected.name.clone()
    } else {
        format!("{}{{{}}}", expected.name, labels.join(","))
    }
}
