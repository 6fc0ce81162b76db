//! Connects the fault phase with the quorum guard, and turns its decisions into the end of the drill.

use super::{cause, Attribution, DrillRunner, VerdictCause};
use crate::check::OUTAGE_ALLOWANCE_US;
use crate::drill::{Disruption, PlannedFault};
use crate::guard::{Admission, GuardStop};
use crate::run::FaultRecord;

/// Shorter waits for in-sync replicas are not reported.
const REPORTED_WAIT_US_MIN: u64 = 1_000_000;
const OVERRIDE: &str = "if the outage is intended, set expect.majority_survives = false";

impl DrillRunner<'_> {
    /// Passes the latest reports of the nodes to the guard.
    ///
    /// # Errors
    /// Fails if an unplanned failure has stopped the drill.
    pub(super) fn watch_shards(&mut self) -> Result<(), VerdictCause> {
        let observed = self.observe_shards();
        observed.or_else(|stop| self.stop_faults(&stop, "the drill was stopped and its faults were healed"))
    }

    /// Records which shards serve, and returns the guard's decision without acting on it.
    pub(super) fn observe_shards(&mut self) -> Result<(), GuardStop> {
        let now = self.now();
        let reports = self.observer.as_ref().map_or_else(Vec::new, |it| it.watch.reports(now));
        self.guard.observe(now, reports)
    }

    /// Whether the fault may start now.
    ///
    /// # Errors
    /// Fails if an unplanned failure has stopped the drill.
    pub(super) fn admit(&mut self, planned: &PlannedFault, disruption: &Disruption) -> Result<bool, VerdictCause> {
        // The fleet has already started its fault.
        if planned.entry.family == "load" {
            return Ok(true);
        }
        let (plan, records) = (&self.plan, &self.records);
        let continues = |id: &str| {
            let mut started = plan.iter().zip(records).rev();
            started.any(|(it, record)| it.id == id && it.overlaps(planned) && record.heal_requested_us == 0)
        };
        let wait = self.guard.wait().filter(|(us, _)| *us >= REPORTED_WAIT_US_MIN);
        match self.guard.admit(disruption, continues) {
            Ok(Admission::Inject) => {}
            Ok(Admission::Wait) => return Ok(false),
            Err(stop) => {
                self.stop_faults(&stop, &format!("the drill was stopped before {}", planned.id))?;
                return Ok(false);
            }
        }
        if let Some((us, reason)) = wait {
            let note = format!("{} was delayed by {:.1} s: {reason}", planned.id, us as f64 / 1e6);
            self.reporter.event(&note);
            self.notes.push(note);
        }
        // A temporary cluster shows the outage. On an existing one, the prediction is enough to fail the drill.
        let must_survive = self.must_survive(disruption) && !self.environment.is_temporary;
        let Some(loss) = self.guard.majority_loss(disruption).filter(|_| must_survive) else {
            return Ok(true);
        };
        let reason = format!(
            "{} was not injected, because it would take {loss}; {OVERRIDE}",
            planned.id
        );
        self.reporter.event(&reason);
        (self.majority_loss, self.guard_stop) = (Some(reason.clone()), Some(reason));
        self.majority_survives = Some(true);
        Ok(false)
    }

    /// Whether the drill expects every majority to survive the fault that was just admitted.
    fn must_survive(&self, disruption: &Disruption) -> bool {
        let stated = self.drill.expect.majority_survives;
        stated.unwrap_or_else(|| self.guard.is_single_failure(disruption))
    }

    /// Registers a fault that is about to be requested.
    pub(super) fn guard_fault(&mut self, planned: &PlannedFault, mut disruption: Disruption) {
        if disruption.is_opaque && self.drill.expect.majority_survives == Some(false) {
            disruption.may_exit.extend(self.view.ids());
            disruption.possible.nodes.extend(self.view.ids());
            disruption.plausible.nodes.extend(self.view.ids());
        }
        // A fleet with its own endpoints cannot move to another node, and one with a long backoff does so late.
        let load = &self.drill.workload.load;
        disruption.strands_devices |= load.fleet.iter().any(|fleet| !fleet.endpoints.is_empty());
        disruption.strands_devices |= load.run.backoff.micros() > OUTAGE_ALLOWANCE_US / 2;
        self.guard.begin(&planned.id, disruption);
    }

    pub(super) fn guard_outcome(&mut self, record: &FaultRecord) {
        if record.outcome == "skipped" {
            self.guard.cancel(&record.id);
        } else if let Some(loss) = self.guard.majority_taken_by(&record.id) {
            if self.majority_survives.is_none() && self.guard.was_single_failure(&record.id) {
                (self.majority_survives, self.majority_loss) = (Some(true), None);
            }
            self.majority_loss.get_or_insert(format!("{} took {loss}", record.id));
        }
    }

    /// An unplanned failure ends the drill at once, without a verdict on the product. A cluster that does not recover
    /// from the drill's own faults aborts it, which is a violation.
    fn stop_faults(&mut self, stop: &GuardStop, action: &str) -> Result<(), VerdictCause> {
        if self.guard_stop.is_some() {
            return Ok(());
        }
        let mut reason = format!("{action}: {stop}");
        if self.guard.active().is_opaque {
            reason += &format!("; a command may have caused this, and {OVERRIDE}");
        }
        self.reporter.event(&reason);
        self.guard_stop = Some(reason.clone());
        match stop {
            GuardStop::UnplannedFailure { .. } | GuardStop::Unconfirmed { .. } => {
                Err(cause(Attribution::Unknown, reason))
            }
            GuardStop::NotRecovered { .. } | GuardStop::Outage { .. } => {
                self.aborted = Some(reason);
                Ok(())
            }
        }
    }
}
