//! Runs one fault on its own thread, from injection to cleanup.

use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::journal::{FaultJournal, OpenFault};
use super::recovery::run_cleanup;
use super::run_faults::RECORD_TIMEOUT;
use super::{AgentMessage, HealReport, HealTrigger, InjectionRequest};
use crate::fault_step::{process_resource, ActiveStep, CleanupAction, FaultStep, InjectionOutcome, StepContext};

/// Long waits are split into slices of this length, so that time arithmetic cannot overflow.
const WAIT_SLICE: Duration = Duration::from_secs(3_600);

/// Runs the fault until it is healed. `heal` delivers heal requests.
pub fn run_fault(
    request: &InjectionRequest,
    context: &Arc<StepContext>,
    journal: &Mutex<FaultJournal>,
    heal: &Receiver<HealTrigger>,
    send: &dyn Fn(AgentMessage),
) {
    let until = Instant::now() + Duration::from_millis(request.ttl_ms);
    let mut steps: Vec<ActiveStep> = request
        .deeds
        .iter()
        .map(|fault_step| ActiveStep::new(fault_step.clone(), context.clone()))
        .collect();
    let report = |outcome| {
        send(AgentMessage::Outcome {
            fault: request.fault.clone(),
            outcome,
        });
    };
    let cleanup = match plan_cleanups(&mut steps) {
        Ok(cleanup) => cleanup,
        Err(reason) => return report(InjectionOutcome::Skipped(reason)),
    };
    let planned = OpenFault {
        cleanup,
        held_resources: request
            .deeds
            .iter()
            .flat_map(|fault_step| fault_step.held_resources(&context.site))
            .collect(),
        stays: request.stays,
        ..Default::default()
    };
    let (conflict, written) = {
        let mut journal = lock(journal);
        (
            external_pause_reason(request, context, &journal),
            journal.record_planned(&request.fault, planned),
        )
    };
    match written {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => {
            return report(InjectionOutcome::Skipped(error.to_string()))
        }
        Err(error) => {
            return report(InjectionOutcome::Skipped(format!(
                "failed to journal the cleanup: {error}"
            )))
        }
    }
    // Reported only after the journal check, whose message names the owner of a conflicting fault.
    if let Some(reason) = conflict {
        let mut journal = lock(journal);
        journal.release(&request.fault, false);
        let _ = journal.record_healed(&request.fault);
        return report(InjectionOutcome::Skipped(reason));
    }
    let listed = lock(journal).list_in_test_run();
    if let Some(listed) = listed {
        let _ = listed.recv_timeout(RECORD_TIMEOUT);
    }
    let requested: Cell<Option<HealTrigger>> = Cell::new(None);
    let is_cancelled = || {
        requested.set(requested.get().or_else(|| heal.try_recv().ok()));
        requested.get().is_some()
    };
    let (outcome, touched) = inject_all(&mut steps, &is_cancelled);
    let is_installed = matches!(outcome, InjectionOutcome::Installed(_));
    report(outcome);
    let by = if is_installed {
        requested.get().unwrap_or_else(|| hold(&mut steps, until, heal))
    } else {
        // A fault that may be partly injected is cleaned up immediately.
        HealTrigger::Asked
    };
    steps.iter_mut().for_each(ActiveStep::release);
    // Skip the cleanup if nothing was injected: a stopped node may belong to another fault.
    let is_complete = is_installed && steps.iter().all(ActiveStep::ends_with_injection);
    let cleanup = lock(journal).release(&request.fault, touched && !is_complete);
    let problem = run_cleanup(&cleanup, &context.site);
    if problem.is_none() {
        let _ = lock(journal).record_healed(&request.fault);
    }
    send(AgentMessage::Healed(HealReport {
        fault: request.fault.clone(),
        by,
        problem,
        hits: if is_installed { hits(&steps) } else { None },
    }));
}

/// Total hits of all steps; `None` if some step has no count and no other step was triggered.
fn hits(steps: &[ActiveStep]) -> Option<u64> {
    let counts: Vec<Option<u64>> = steps.iter().map(ActiveStep::hits).collect();
    let sum: u64 = counts.iter().flatten().sum();
    (sum > 0 || counts.iter().all(Option::is_some)).then_some(sum)
}

fn lock(journal: &Mutex<FaultJournal>) -> std::sync::MutexGuard<'_, FaultJournal> {
    journal.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn plan_cleanups(steps: &mut [ActiveStep]) -> Result<Vec<CleanupAction>, String> {
    let mut all = Vec::new();
    for step in steps {
        all.extend(step.plan_cleanup().map_err(|error| error.to_string())?);
    }
    // An agent restarts its node only after the lease that could terminate it has been deleted.
    all.sort_by_key(|action| matches!(action, CleanupAction::HealOnAgent { .. }));
    Ok(all)
}

/// Injects the steps in order until one fails or healing is requested. Also returns whether anything may have been
/// changed.
fn inject_all(steps: &mut [ActiveStep], is_cancelled: &dyn Fn() -> bool) -> (InjectionOutcome, bool) {
    let mut descriptions = Vec::new();
    for step in steps {
        if !descriptions.is_empty() && is_cancelled() {
            descriptions.push("the remaining steps were cancelled".to_owned());
            break;
        }
        match step.inject_until(is_cancelled) {
            InjectionOutcome::Installed(description) => descriptions.push(description),
            InjectionOutcome::Skipped(reason) => return (InjectionOutcome::Skipped(reason), !descriptions.is_empty()),
            other => return (other, true),
        }
    }
    (InjectionOutcome::Installed(descriptions.join("; ")), true)
}

/// Runs the steps' periodic actions until the fault is to be healed.
fn hold(steps: &mut [ActiveStep], until: Instant, heal: &Receiver<HealTrigger>) -> HealTrigger {
    let now = Instant::now();
    let mut due: Vec<Option<Instant>> = steps
        .iter()
        .map(|step| step.first_tick_delay().map(|wait| now + wait))
        .collect();
    loop {
        let now = Instant::now();
        if now >= until {
            return HealTrigger::Lease;
        }
        let next = due.iter().flatten().min().map_or(until, |at| (*at).min(until));
        match heal.recv_timeout(next.saturating_duration_since(now).min(WAIT_SLICE)) {
            Ok(by) => return by,
            Err(RecvTimeoutError::Disconnected) => return HealTrigger::Agent,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let now = Instant::now();
        for (step, due) in steps.iter_mut().zip(&mut due) {
            if due.is_some_and(|at| at <= now) {
                *due = step.tick().map(|wait| Instant::now() + wait);
            }
        }
    }
}

/// Returns a reason to skip the fault if a target node was paused externally, because our cleanup would resume it.
fn external_pause_reason(request: &InjectionRequest, context: &StepContext, journal: &FaultJournal) -> Option<String> {
    let paused = request.deeds.iter().filter_map(|fault_step| match fault_step {
        FaultStep::Pause { node } | FaultStep::SlowStart { node, .. } => Some(*node),
        _ => None,
    });
    let is_ours = |node: u64| {
        journal
            .open()
            .values()
            .any(|open| open.held_resources.contains(&process_resource(node)))
    };
    let is_stopped = |node: u64| context.site.process(node).is_ok_and(|process| process.is_stopped());
    let mut external = paused.filter(|node| is_stopped(*node) && !is_ours(*node));
    let node = external.next()?;
    Some(format!("node {node} was already paused by another process"))
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
