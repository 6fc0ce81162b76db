//! Drills with linked stamps.

mod checks;
mod fleet;
mod regions;
mod scripts;

use std::path::Path;

use super::{DrillFailure, DrillLog, ScriptOptions};
use crate::harness::{HarnessError, Interrupt};
use crate::scripted;
use regions::{Regions, NAMES};

pub use scripts::{LOSS, PARTITION, SWITCHOVER};

/// Returns the stamp that is active at the end.
type StampScript = fn(&mut Regions) -> Result<usize, DrillFailure>;

fn execute(
    (script, has_witness): (StampScript, bool),
    options: &ScriptOptions,
    out: &Path,
    interrupt: Interrupt,
) -> Result<DrillLog, HarnessError> {
    let mut regions = Regions::start(options, has_witness, interrupt)?;
    let outcome = script(&mut regions);
    let (writes, to_us) = (regions.fleet.stop(), regions.fleet.elapsed_us());
    let audit = outcome.and_then(|active| checks::audit(&mut regions, active, &writes));
    NAMES
        .iter()
        .zip(&regions.stamps)
        .for_each(|(name, stamp)| scripted::save_logs(out, name, stamp));
    checks::one_active_stamp(&mut regions, &writes);
    let mut log = regions.log;
    log.notes.extend(checks::pauses(&writes));
    (log.to_us, log.sent) = (to_us, writes.len() as u64);
    log.acknowledged = writes.iter().filter(|write| write.ack.is_some()).count() as u64;
    match audit {
        Ok(findings) => log.findings = Some(findings),
        Err(failure) => log.failure = Some(failure),
    }
    Ok(log)
}
