//! Reduces a failing schedule to a smaller one that violates the same invariant.

use std::io;

use super::child::{self, RunOptions};
use crate::schedule::Schedule;
use crate::world::Violation;

/// Maximum runs per failure.
const RUNS_MAX: usize = 60;

/// Returns the smallest failing schedule that was found, and its violation.
pub fn shrink(schedule: &Schedule, violation: Violation, options: &RunOptions) -> io::Result<(Schedule, Violation)> {
    let quiet = RunOptions {
        trace: None,
        ..options.clone()
    };
    let (mut smallest, mut runs, mut next) = ((schedule.clone(), violation), 0, 0);
    let mut has_shrunk = false;
    while runs < RUNS_MAX {
        let Some(candidate) = simplifications(&smallest.0).nth(next) else {
            if !std::mem::take(&mut has_shrunk) {
                break;
            }
            next = 0;
            continue;
        };
        runs += 1;
        match child::spawn(&candidate, &quiet)?.violation {
            Some(violation) if violation.invariant == smallest.1.invariant => {
                (smallest, has_shrunk) = ((candidate, violation), true);
            }
            _ => next += 1,
        }
    }
    Ok(smallest)
}

/// The schedules that lack one fault, one node of a fault, or half of the devices.
fn simplifications(schedule: &Schedule) -> impl Iterator<Item = Schedule> + '_ {
    let changed = |change: &dyn Fn(&mut Schedule)| {
        let mut simpler = schedule.clone();
        change(&mut simpler);
        simpler
    };
    let faults = 0..schedule.faults.len();
    let without_fault = faults
        .clone()
        .map(move |at| changed(&|simpler| drop(simpler.faults.remove(at))));
    let with_several_nodes = faults.filter(|at| schedule.faults[*at].nodes.len() > 1);
    let without_node = with_several_nodes.map(move |at| changed(&|simpler| _ = simpler.faults[at].nodes.pop()));
    let fewer_devices = (schedule.load.devices >= 4).then(|| changed(&|simpler| simpler.load.devices /= 2));
    let all = without_fault.chain(without_node).chain(fewer_devices);
    all.filter(|simpler| simpler.validate().is_ok())
}
