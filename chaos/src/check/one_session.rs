//! Invariant: a device ID has one session, owned by the client that connected last. Messages sent over a superseded
//! connection are not stored.
//!
//! The check uses two clients that share an ID. A message must not be acknowledged if its sender connected before the
//! rival sent CONNECT, did not reconnect, and sent the message after the rival's connection was accepted. Ambiguous
//! orderings are ignored.

use super::facts::{AckedMessage, SessionContention};
use super::{DrillEvidence, InvariantResult, InvariantViolation, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "one_session";
const DESCRIPTION: &str = "a device ID has one session, and messages sent over a superseded connection are not stored";

pub fn check_one_session(evidence: &DrillEvidence) -> InvariantResult {
    let contentions = &evidence.facts.contentions;
    let takeover_count: usize = contentions.values().map(|contention| contention.takeovers.len()).sum();
    if takeover_count == 0 {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "no two devices had the same ID");
    }
    let (mut count, mut violations) = (0, Vec::new());
    for (subject, contention) in contentions {
        for message in contention
            .acked
            .iter()
            .filter(|message| is_from_stale_session(contention, message))
        {
            count += 1;
            if violations.len() < REPORTED_VIOLATIONS_MAX {
                violations.push(violation(evidence, *subject, message));
            }
        }
    }
    let text = format!("{takeover_count} session takeovers on {} devices", contentions.len());
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}

/// Whether the message was sent over a connection whose session had already been taken over.
fn is_from_stale_session(contention: &SessionContention, message: &AckedMessage) -> bool {
    let until = contention.connected.partition_point(|at| *at <= message.done_us);
    let Some(connected) = until.checked_sub(1).map(|at| contention.connected[at]) else {
        return false;
    };
    let supersedes =
        |(requested_us, accepted_us): &(u64, u64)| *requested_us > connected && *accepted_us < message.sent_us;
    contention.takeovers.iter().any(supersedes)
}

fn violation(evidence: &DrillEvidence, subject: u32, message: &AckedMessage) -> InvariantViolation {
    InvariantViolation {
        what: format!(
            "message {} of device number {subject} was acknowledged although it was sent after its session was taken \
             over",
            message.n
        ),
        receipt: message.receipt.clone(),
        at_us: message.done_us,
        during: evidence.fault_at(message.done_us),
        file: "run/history".into(),
        ..Default::default()
    }
}
