//! The steady phase: measures the baseline and decides whether the first fault may be injected.

use std::time::{Duration, Instant};

use super::super::hypothesis::{self, PhaseMeasurement};
use super::super::observe::observe_each;
use super::{cause, Attribution, DrillRunner, VerdictCause};
use crate::check::{InvariantStatus, SERVED_US};
use crate::probe::{ProbeMonitor, ProbeStage};

/// Time allowed for an election or a slow node before the cluster counts as unhealthy.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(10);
/// Upper limit of the wait for the last messages of the phase.
const BACKLOG_WAIT_US_MAX: u64 = 60_000_000;

impl DrillRunner<'_> {
    /// # Errors
    /// Fails if the steady state does not hold. No fault may be injected then.
    pub(super) fn steady(&mut self) -> Result<(), VerdictCause> {
        let from_us = self.now();
        let probes = ProbeMonitor::start(self.drill, from_us);
        self.probes =
            probes.map_err(|reason| cause(Attribution::Bench, format!("failed to start a probe: {reason}")))?;
        let before = self.activity_counters();
        while self.now() < from_us + self.drill.phases.steady.micros() {
            self.tick()?;
        }
        self.record_writers(&before);
        self.sample_probes(ProbeStage::Gate)?;
        self.await_backlog()?;
        let mut failures = self.health_failures()?;
        self.steady_rate = self.stage.rate_since(from_us);
        if self.steady_rate <= 0.0 && self.stage.phase_load().due.availability().is_some() {
            failures.push("no message was acknowledged".into());
        }
        self.steady_phase = Some(PhaseMeasurement {
            from_us,
            due: self.stage.phase_load().due,
            connected_share: self.stage.connected_share(),
        });
        let result = hypothesis::evaluate(hypothesis::BEFORE, &self.drill.thresholds.before, || {
            self.steady_phase.clone()
        });
        failures.extend(
            result
                .filter(|result| result.holds != InvariantStatus::Yes)
                .map(|result| result.evidence),
        );
        failures.extend(self.probes.gate_failures());
        if failures.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the steady-state check failed, so no fault was injected: {}",
            failures.join("; ")
        );
        self.reporter.event(&message);
        Err(cause(Attribution::Unknown, message))
    }

    /// Enters `stage` and waits for a new sample of every probe and alert. Their timeouts limit the wait.
    pub(super) fn sample_probes(&mut self, stage: ProbeStage) -> Result<(), VerdictCause> {
        self.probes.enter(stage);
        while !self.probes.is_sampled() {
            self.tick()?;
        }
        Ok(())
    }

    /// Waits until the messages in flight are answered or late, so that a stall at the end of the phase counts.
    fn await_backlog(&mut self) -> Result<(), VerdictCause> {
        let limit_us = self
            .drill
            .thresholds
            .before
            .latency_p99_max
            .map_or(0, |max| max.micros());
        let (from_us, wait_us) = (self.now(), (2 * limit_us.max(SERVED_US)).min(BACKLOG_WAIT_US_MAX));
        while self.now().saturating_sub(from_us) < self.stage.phase_load().oldest_waiting_us.min(wait_us) {
            self.tick()?;
        }
        Ok(())
    }

    fn health_failures(&mut self) -> Result<Vec<String>, VerdictCause> {
        let started = Instant::now();
        loop {
            let failures = match observe_each(&self.http, &self.environment.site.current_nodes()) {
                Some(view) if view.is_healthy() => return Ok(Vec::new()),
                Some(view) => view.health_issues(),
                None => vec!["no node is responding".into()],
            };
            if started.elapsed() >= HEALTHY_TIMEOUT {
                return Ok(failures);
            }
            self.wait(Duration::from_millis(500))?;
        }
    }
}
