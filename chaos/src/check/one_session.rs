//! An id has one session: whoever took it last. What is sent over the former connection after that
//! is not stored.
//!
//! Judged from both sides of an id that two devices have. The one that lost the session was connected
//! before the other one asked, did not connect again, and sent a message after the other one was told
//! that it has the session: such a message must not be acknowledged. What is less certain is left out.

use super::facts::{AckedMessage, SessionContention};
use super::{DrillEvidence, InvariantResult, InvariantViolation, REPORTED_VIOLATIONS_MAX};

pub const NAME: &str = "one_session";
const DESCRIPTION: &str = "an id has one session, and nothing is stored that comes over a former one";

pub fn check_one_session(evidence: &DrillEvidence) -> InvariantResult {
    let contentions = &evidence.facts.contentions;
    let takeover_count: usize = contentions.values().map(|contention| contention.takeovers.len()).sum();
    if takeover_count == 0 {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "no two devices had the same id");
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
    let text = format!("{takeover_count} sessions taken from {} devices", contentions.len());
    InvariantResult::of(NAME, DESCRIPTION, text, count, violations)
}

/// Whether a message was sent over a connection that had lost its session by then.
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
            "message {} of device number {subject} was sent after another one had its session, and acknowledged",
            message.n
        ),
        receipt: message.receipt.clone(),
        at_us: message.done_us,
        during: evidence.fault_at(message.done_us),
        file: "run/history".into(),
        ..Default::default()
    }
}
