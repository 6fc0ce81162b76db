//! Compares what devices observed with what is stored, and reports violated invariants.
//!
//! Pure: no network or clock. A message that was neither acknowledged nor rejected is *unknown*; it may be stored once
//! or not at all.

use std::collections::BTreeMap;
use std::fmt;

use bytes::BytesMut;
use serde::Serialize;

use super::ledger::DeviceLedger;
use super::payload;

/// Maximum number of examples per invariant. The count is always complete.
const EXAMPLES_MAX: usize = 5;

/// Invariants that must hold for every device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum WitnessInvariant {
    /// Each acknowledged message is stored.
    AckedSurvive,
    /// No message is stored twice.
    StoredOnce,
    /// Messages are stored in the order in which they were sent.
    InOrder,
    /// seq runs 1, 2, 3 … without a gap.
    SeqGapFree,
    /// The twin contains at least the newest acknowledged report, and versions only increased.
    AckedTwinVersionsSurvive,
    /// Stored payloads equal the sent payloads.
    PayloadIntact,
    /// A receipt contains the seq under which its message is stored.
    ReceiptsTrue,
    /// A connection's PUBACKs are sent in the order of its PUBLISH packets.
    AcksInOrder,
    /// A message rejected with Quota Exceeded (0x97) is not stored.
    RefusedAbsent,
}

impl fmt::Display for WitnessInvariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            WitnessInvariant::AckedSurvive => "acked_survive",
            WitnessInvariant::StoredOnce => "stored_once",
            WitnessInvariant::InOrder => "in_order",
            WitnessInvariant::SeqGapFree => "seq_gap_free",
            WitnessInvariant::AckedTwinVersionsSurvive => "acked_twin_versions_survive",
            WitnessInvariant::PayloadIntact => "payload_intact",
            WitnessInvariant::ReceiptsTrue => "receipts_true",
            WitnessInvariant::AcksInOrder => "acks_in_order",
            WitnessInvariant::RefusedAbsent => "refused_absent",
        })
    }
}

/// One stored telemetry message, as read back.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredMessage {
    pub seq: u64,
    pub body: serde_json::Value,
}

/// The reported section of a twin, as read back.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoredTwin {
    pub reported: serde_json::Value,
    /// 0 if the response has no version.
    pub version: u64,
}

/// Number of violations of an invariant, with a few examples.
#[derive(Clone, Debug, Default, Serialize)]
pub struct WitnessViolation {
    pub count: u64,
    pub examples: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct WitnessFindings {
    pub acknowledged: u64,
    pub twin_acknowledged: u64,
    pub stored: u64,
    /// Unknown messages that turned out to be stored.
    pub unknown_stored: u64,
    pub unknown_absent: u64,
    /// Stored messages from other runs on the same devices; not checked.
    pub other_runs: u64,
    pub devices: u64,
    pub breaches: BTreeMap<WitnessInvariant, WitnessViolation>,
}

impl WitnessFindings {
    pub fn lost(&self) -> u64 {
        self.count(WitnessInvariant::AckedSurvive)
    }

    pub fn duplicated(&self) -> u64 {
        self.count(WitnessInvariant::StoredOnce)
    }

    pub fn count(&self, invariant: WitnessInvariant) -> u64 {
        self.breaches.get(&invariant).map_or(0, |breach| breach.count)
    }

    pub fn add(&mut self, other: WitnessFindings) {
        self.acknowledged += other.acknowledged;
        self.twin_acknowledged += other.twin_acknowledged;
        self.stored += other.stored;
        self.unknown_stored += other.unknown_stored;
        self.unknown_absent += other.unknown_absent;
        self.other_runs += other.other_runs;
        self.devices += other.devices;
        for (invariant, breach) in other.breaches {
            let total = self.breaches.entry(invariant).or_default();
            total.count += breach.count;
            total.examples.extend(breach.examples);
            total.examples.truncate(EXAMPLES_MAX);
        }
    }

    fn breach(&mut self, invariant: WitnessInvariant, example: impl FnOnce() -> String) {
        let breach = self.breaches.entry(invariant).or_default();
        breach.count += 1;
        if breach.examples.len() < EXAMPLES_MAX {
            breach.examples.push(example());
        }
    }
}

/// Checks one device. `stored` holds all its stored messages in seq order. `twin` is `None` if the device sent no
/// reports.
pub fn check_device(ledger: &DeviceLedger, stored: &[StoredMessage], twin: Option<&StoredTwin>) -> WitnessFindings {
    let mut findings = WitnessFindings {
        acknowledged: ledger.acks.len() as u64,
        twin_acknowledged: ledger.twin_acks.len() as u64,
        stored: stored.len() as u64,
        devices: 1,
        ..Default::default()
    };
    check_seq(ledger, stored, &mut findings);
    let seqs = check_stored(ledger, stored, &mut findings);
    check_acks(ledger, &seqs, &mut findings);
    check_twin(ledger, twin, &mut findings);
    findings
}

fn check_seq(ledger: &DeviceLedger, stored: &[StoredMessage], findings: &mut WitnessFindings) {
    for (expected, message) in (1u64..).zip(stored) {
        if message.seq != expected {
            findings.breach(WitnessInvariant::SeqGapFree, || {
                format!("{}: found seq {}, expected {expected}", ledger.device, message.seq)
            });
            return; // all later messages are shifted, so further reports add nothing
        }
    }
}

/// Checks the stored messages. Returns the first seq of each message of this run, or 0 if it is missing.
fn check_stored(ledger: &DeviceLedger, stored: &[StoredMessage], findings: &mut WitnessFindings) -> Vec<u64> {
    let mut seqs = vec![0u64; ledger.sent as usize + 1];
    let mut highest = 0u32;
    let mut expected = BytesMut::new();
    for message in stored {
        let (device, number) = (&ledger.device, |name: &str| {
            message.body.get(name).and_then(serde_json::Value::as_u64)
        });
        if message.body.get("d").and_then(serde_json::Value::as_str) != Some(device) {
            findings.breach(WitnessInvariant::PayloadIntact, || {
                format!("{device}: seq {} is not a message of this device", message.seq)
            });
            continue;
        }
        if number("r") != Some(u64::from(ledger.run)) {
            findings.other_runs += 1;
            continue;
        }
        let n = number("n")
            .and_then(|n| u32::try_from(n).ok())
            .filter(|n| (1..=ledger.sent).contains(n));
        let Some(n) = n else {
            findings.breach(WitnessInvariant::PayloadIntact, || {
                format!("{device}: seq {} holds a message never sent", message.seq)
            });
            continue;
        };
        expected.clear();
        payload::telemetry(device, ledger.run, n, ledger.payload_bytes, &mut expected);
        if serde_json::from_slice::<serde_json::Value>(&expected).ok().as_ref() != Some(&message.body) {
            findings.breach(WitnessInvariant::PayloadIntact, || {
                format!("{device}: message {n} was altered (seq {})", message.seq)
            });
        }
        let stored_seq = &mut seqs[n as usize];
        if *stored_seq != 0 {
            findings.breach(WitnessInvariant::StoredOnce, || {
                format!("{device}: message {n} has seq {stored_seq} and {}", message.seq)
            });
            continue; // do not also report a duplicate as out of order
        }
        *stored_seq = message.seq;
        if n < highest {
            findings.breach(WitnessInvariant::InOrder, || {
                format!("{device}: message {n} is stored after {highest} (seq {})", message.seq)
            });
        }
        highest = highest.max(n);
    }
    seqs
}

fn check_acks(ledger: &DeviceLedger, seqs: &[u64], findings: &mut WitnessFindings) {
    let device = &ledger.device;
    let stored_seq = |n: u32| seqs.get(n as usize).copied().unwrap_or(0);
    for ack in &ledger.acks {
        let stored = stored_seq(ack.n);
        if stored == 0 {
            findings.breach(WitnessInvariant::AckedSurvive, || {
                format!(
                    "{device}: message {} acknowledged at {} ms (seq {}) is not stored",
                    ack.n, ack.at_ms, ack.seq
                )
            });
        } else if ack.seq != 0 && u64::from(ack.seq) != stored {
            findings.breach(WitnessInvariant::ReceiptsTrue, || {
                format!(
                    "{device}: message {} has seq {stored}, its receipt says {}",
                    ack.n, ack.seq
                )
            });
        }
    }
    for n in &ledger.unknown {
        match stored_seq(*n) {
            0 => findings.unknown_absent += 1,
            _ => findings.unknown_stored += 1,
        }
    }
    // Only 0x97 on the first attempt guarantees that nothing was stored.
    for refusal in ledger
        .refused
        .iter()
        .filter(|r| r.code == 0x97 && !r.resent && stored_seq(r.n) != 0)
    {
        findings.breach(WitnessInvariant::RefusedAbsent, || {
            format!("{device}: message {} was refused and is stored", refusal.n)
        });
    }
    if ledger.acks_out_of_order + ledger.acks_unexpected > 0 {
        findings.breach(WitnessInvariant::AcksInOrder, || {
            format!(
                "{device}: {} out of order, {} for messages that were never sent",
                ledger.acks_out_of_order, ledger.acks_unexpected
            )
        });
    }
}

fn check_twin(ledger: &DeviceLedger, twin: Option<&StoredTwin>, findings: &mut WitnessFindings) {
    let Some(newest) = ledger.twin_acks.iter().map(|ack| ack.k).max() else {
        return;
    };
    let device = &ledger.device;
    let mut before = 0;
    for ack in ledger.twin_acks.iter().filter(|ack| ack.version != 0) {
        if ack.version <= before {
            findings.breach(WitnessInvariant::AckedTwinVersionsSurvive, || {
                format!("{device}: report {} got version {} after {before}", ack.k, ack.version)
            });
        }
        before = before.max(ack.version);
    }
    let Some(twin) = twin else {
        findings.breach(WitnessInvariant::AckedTwinVersionsSurvive, || {
            format!("{device}: the twin could not be found")
        });
        return;
    };
    let number = |name: &str| twin.reported.get(name).and_then(serde_json::Value::as_u64);
    let k = number("k")
        .filter(|_| number("run") == Some(u64::from(ledger.run)))
        .unwrap_or(0);
    let sent = newest.max(ledger.twin_unknown.iter().copied().max().unwrap_or(0));
    if k < u64::from(newest) || k > u64::from(sent) {
        findings.breach(WitnessInvariant::AckedTwinVersionsSurvive, || {
            format!("{device}: report {newest} was acknowledged, the twin holds {k}")
        });
    }
    if twin.version != 0 && twin.version < u64::from(before) {
        findings.breach(WitnessInvariant::AckedTwinVersionsSurvive, || {
            format!(
                "{device}: version {before} was acknowledged, the twin is at {}",
                twin.version
            )
        });
    }
}

#[cfg(test)]
#[path = "checker_tests.rs"]
mod tests;
