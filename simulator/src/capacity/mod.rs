//! Capacity search: finds the highest load at which a scenario's thresholds hold.
//!
//! Each step is an ordinary run at a constant load, which the caller executes. `step_scenario` derives its scenario,
//! `step` evaluates it, `bottleneck` names the exhausted resource, and this module chooses the next load.

mod bottleneck;
mod step;
mod step_scenario;

use serde::Serialize;

use crate::report::SimulatorVerdict;
pub use bottleneck::{Bottleneck, ExhaustedResource};
pub use step::{CapacityStep, CapacityStepOutcome};
pub use step_scenario::{CapacityScenarioError, StepScenario};

/// If no load holds, the search ends at this fraction of the first load.
const LOWEST_FRACTION: f64 = 1.0 / 32.0;

/// What the factor of a step multiplies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CapacityDimension {
    /// The message rate of each device.
    #[default]
    Rate,
    /// The number of devices, each of which keeps its rate.
    Devices,
}

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct CapacityBounds {
    pub start_factor: f64,
    pub factor_max: f64,
    pub steps_max: usize,
    /// The search ends when the lowest failed load exceeds the highest passed load by at most this fraction.
    pub precision: f64,
}

pub struct CapacitySearch {
    bounds: CapacityBounds,
    pub name: String,
    pub grow: CapacityDimension,
    pub warnings: Vec<String>,
    pub steps: Vec<CapacityStep>,
}

/// The contents of `capacity.json`.
#[derive(Debug, Serialize)]
pub struct CapacityReport {
    /// The name of the scenario.
    pub name: String,
    pub grow: CapacityDimension,
    /// Warnings about the scenario, such as keys that the search does not use.
    pub warnings: Vec<String>,
    pub verdict: SimulatorVerdict,
    pub reason: String,
    /// The step with the highest load that held.
    pub capacity: Option<CapacityStep>,
    /// The step with the lowest load that did not hold.
    pub breaking_point: Option<CapacityStep>,
    pub bottleneck: Option<Bottleneck>,
    /// The server may sustain more: the search ended early, or the generator or the credentials were the limit.
    pub is_lower_bound: bool,
    pub steps: Vec<CapacityStep>,
}

impl CapacitySearch {
    pub fn new(bounds: CapacityBounds) -> Self {
        Self {
            bounds,
            name: String::new(),
            grow: CapacityDimension::default(),
            warnings: Vec::new(),
            steps: Vec::new(),
        }
    }

    /// The factor of the next step, or `None` if the search has ended. The load doubles until a step fails, or halves
    /// until one passes, and is then bisected.
    pub fn next_factor(&self) -> Option<f64> {
        let bounds = &self.bounds;
        if self.steps.len() >= bounds.steps_max || self.is_converged() || self.fatal_step().is_some() {
            return None;
        }
        match self.bracket() {
            (None, None) => Some(bounds.start_factor.min(bounds.factor_max)),
            (Some(low), None) => (low.factor < bounds.factor_max).then(|| (low.factor * 2.0).min(bounds.factor_max)),
            (None, Some(high)) => {
                Some(high.factor / 2.0).filter(|next| *next >= self.steps[0].factor * LOWEST_FRACTION)
            }
            (Some(low), Some(high)) => Some((low.factor + high.factor) / 2.0),
        }
    }

    /// Summarizes the search. `interruption` is the reason if the caller could not run the next step.
    pub fn report(&self, interruption: Option<String>) -> CapacityReport {
        use SimulatorVerdict::{HarnessFailure, Pass, Violation};
        let (low, high) = self.bracket();
        // Close to the limit the evidence may be too weak, so higher loads are consulted as well.
        let bottleneck = self
            .steps
            .iter()
            .rev()
            .find_map(|step| step.bottlenecks.first())
            .cloned();
        let resource = bottleneck.as_ref().map(|found| found.resource);
        let is_generator = resource == Some(ExhaustedResource::Generator);
        let lacks_credentials = resource == Some(ExhaustedResource::Credentials);
        let (verdict, reason) = match (self.fatal_step(), interruption) {
            (Some(step), _) => (
                if step.outcome == CapacityStepOutcome::GuaranteeViolated {
                    Violation
                } else {
                    HarnessFailure
                },
                format!(
                    "step {} ended the search: {}",
                    self.steps.len(),
                    step.reasons.join("; ")
                ),
            ),
            (None, Some(reason)) => (HarnessFailure, reason),
            (None, None) => {
                let (verdict, reason) = match (low, high) {
                    (None, _) if is_generator => (HarnessFailure, "the generator failed to drive any tested load"),
                    (None, _) if lacks_credentials => (HarnessFailure, "devices failed to log in at every tested load"),
                    (None, _) => (Violation, "no tested load held the thresholds"),
                    (_, None) => (Pass, "every tested load held; raise --max-factor or --max-steps"),
                    _ if is_generator => (Pass, "the generator reached its limit before the server did"),
                    _ if lacks_credentials => {
                        (Pass, "further devices failed to log in, so the server may sustain more")
                    }
                    _ if !self.is_converged() => (Pass, "the search reached --max-steps before --precision"),
                    _ => (Pass, "the search found the highest load that holds"),
                };
                (verdict, reason.into())
            }
        };
        CapacityReport {
            name: self.name.clone(),
            grow: self.grow,
            warnings: self.warnings.clone(),
            verdict,
            reason,
            capacity: low.cloned(),
            breaking_point: high.cloned(),
            bottleneck,
            is_lower_bound: is_generator || lacks_credentials || !self.is_converged(),
            steps: self.steps.clone(),
        }
    }

    /// The highest load that held and the lowest that did not. Every step narrows the range, so they are the latest.
    fn bracket(&self) -> (Option<&CapacityStep>, Option<&CapacityStep>) {
        let latest = |outcome| self.steps.iter().rfind(|step| step.outcome == outcome);
        (latest(CapacityStepOutcome::Passed), latest(CapacityStepOutcome::Failed))
    }

    fn is_converged(&self) -> bool {
        let (Some(low), Some(high)) = self.bracket() else {
            return false;
        };
        let is_adjacent = self.grow == CapacityDimension::Devices && high.devices <= low.devices + 1;
        is_adjacent || high.factor <= low.factor * (1.0 + self.bounds.precision)
    }

    fn fatal_step(&self) -> Option<&CapacityStep> {
        self.steps
            .last()
            .filter(|step| !matches!(step.outcome, CapacityStepOutcome::Passed | CapacityStepOutcome::Failed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches a server on which loads above `limit` have the outcome `above`.
    fn search(limit: f64, above: CapacityStepOutcome, steps_max: usize) -> CapacityReport {
        let mut search = CapacitySearch::new(CapacityBounds {
            start_factor: 1.0,
            factor_max: 100.0,
            steps_max,
            precision: 0.05,
        });
        while let Some(factor) = search.next_factor() {
            assert!(factor <= 100.0 && search.steps.len() < steps_max);
            let outcome = if factor <= limit {
                CapacityStepOutcome::Passed
            } else {
                above
            };
            search.steps.push(CapacityStep {
                factor,
                outcome,
                ..Default::default()
            });
        }
        search.report(None)
    }

    #[test]
    fn search_brackets_the_limit() {
        for limit in [0.04, 0.7, 1.0, 3.3, 64.0, 99.0] {
            let report = search(limit, CapacityStepOutcome::Failed, 16);
            let (low, high) = (report.capacity.unwrap().factor, report.breaking_point.unwrap().factor);
            assert!(
                low <= limit && limit < high && high <= low * 1.05,
                "{limit}: {low} {high}"
            );
            assert_eq!((report.verdict, report.is_lower_bound), (SimulatorVerdict::Pass, false));
        }
    }

    #[test]
    fn missing_credentials_are_not_the_limit_of_the_server() {
        let mut search = CapacitySearch::new(CapacityBounds {
            start_factor: 1.0,
            factor_max: 2.0,
            steps_max: 2,
            precision: 1.0,
        });
        let limit = Bottleneck {
            resource: ExhaustedResource::Credentials,
            evidence: String::new(),
        };
        search
            .steps
            .push(CapacityStep::over_limit(2.0, 2, limit, "step".as_ref()));
        assert_eq!(search.report(None).verdict, SimulatorVerdict::HarnessFailure);
        search.steps.push(CapacityStep {
            factor: 1.0,
            outcome: CapacityStepOutcome::Passed,
            ..Default::default()
        });
        let report = search.report(None);
        assert!(report.is_lower_bound && report.reason.contains("log in"), "{report:?}");
    }

    #[test]
    fn unfinished_search_claims_no_limit() {
        for (limit, above, steps_max, steps, exit_code) in [
            (500.0, CapacityStepOutcome::Failed, 16, 8, 0),
            (3.3, CapacityStepOutcome::Failed, 4, 4, 0),
            (0.0, CapacityStepOutcome::Failed, 16, 6, 1),
            (3.3, CapacityStepOutcome::GuaranteeViolated, 16, 3, 1),
            (3.3, CapacityStepOutcome::Inconclusive, 16, 3, 75),
        ] {
            let report = search(limit, above, steps_max);
            assert_eq!(
                (report.steps.len(), report.verdict.exit_code(), report.is_lower_bound),
                (steps, exit_code, true)
            );
        }
    }
}
