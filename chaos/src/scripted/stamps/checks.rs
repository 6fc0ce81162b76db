//! Compares what the devices of a stamp drill recorded with what the stamps store.

use std::collections::BTreeMap;

use node_api::telemetry::TelemetryList;
use simulator::audit::{AuditFindings, AuditInvariant};

use super::fleet::{device_id, Write};
use super::regions::{Regions, NAMES};
use crate::scripted::DrillFailure;

/// The number of a stored message, and whether it was recovered after a failover.
type StoredMessage = (u64, bool);

/// Reads every device's telemetry from both stamps.
pub fn audit(regions: &mut Regions, active: usize, writes: &[Write]) -> Result<AuditFindings, DrillFailure> {
    let standby = 1 - active;
    let (mut reordered, mut different, mut copies) = (Vec::new(), Vec::new(), BTreeMap::<(u32, u64), u32>::new());
    // A standby that does not converge must not hide a loss on the active stamp.
    match regions.operate(active, "replicate", &["--to", NAMES[standby], "--wait"]) {
        Err(DrillFailure::Product(reason)) => different.push(reason),
        result => result?,
    }
    let (has_converged, mut recovered) = (different.is_empty(), 0);
    for device in 0..regions.fleet.devices {
        let stored = read(regions, active, device)?;
        if has_converged && read(regions, standby, device)? != stored {
            different.push(format!("the stamps have different telemetry of {}", device_id(device)));
        }
        // Recovered messages are appended, and are in order among themselves.
        for is_recovered in [false, true] {
            if !stored.iter().filter(|it| it.1 == is_recovered).is_sorted() {
                reordered.push(format!("the messages of {} are out of order", device_id(device)));
            }
        }
        recovered += stored.iter().filter(|it| it.1).count();
        stored
            .iter()
            .for_each(|(number, _)| *copies.entry((device, *number)).or_default() += 1);
    }
    if has_converged {
        match regions.operate(active, "replicate", &["--verify"]) {
            Err(DrillFailure::Product(reason)) => different.push(reason),
            result => result?,
        }
    }
    let acked: Vec<&Write> = writes.iter().filter(|write| write.ack.is_some()).collect();
    let describe =
        |(device, number): (u32, u64), what: &str| format!("message {number} of {} {what}", device_id(device));
    let keys = acked.iter().map(|write| (write.device, write.number));
    let lost: Vec<_> = keys
        .filter(|key| !copies.contains_key(key))
        .map(|key| describe(key, "was acknowledged but is not stored"))
        .collect();
    let repeated: Vec<_> = copies
        .iter()
        .filter(|(_, count)| **count > 1)
        .map(|(key, _)| describe(*key, "is stored more than once"))
        .collect();
    let counts = [
        (AuditInvariant::AckedSurvive, lost.len() as u64),
        (AuditInvariant::StoredOnce, repeated.len() as u64),
    ];
    let findings = AuditFindings {
        acked: acked.len() as u64,
        stored: copies.len() as u64,
        counts: counts.into(),
        ..AuditFindings::default()
    };
    if recovered > 0 {
        regions
            .log
            .notes
            .push(format!("{recovered} unreplicated messages were recovered"));
    }
    let (stored, devices) = (
        format!("{} stored messages", copies.len()),
        format!("{} devices", regions.fleet.devices),
    );
    regions.log.rule(
        "acked_survive",
        "Every acknowledged message is stored.",
        format!("{} acknowledged messages", acked.len()),
        lost,
    );
    regions
        .log
        .rule("stored_once", "No message is stored twice.", stored, repeated);
    regions.log.rule(
        "device_order",
        "Each device's messages are stored in order.",
        devices.clone(),
        reordered,
    );
    regions.log.rule(
        "stamps_agree",
        "Both stamps have the same data.",
        format!("the telemetry of {devices}, and the digests"),
        different,
    );
    Ok(findings)
}

fn read(regions: &Regions, stamp: usize, device: u32) -> Result<Vec<StoredMessage>, DrillFailure> {
    let (mut stored, mut after) = (Vec::new(), Some(0));
    while let Some(seq) = after {
        let path = format!(
            "/api/v1/devices/{}/telemetry?limit=1000&after_seq={seq}",
            device_id(device)
        );
        let page = regions.request(stamp, async |client| match client.get(&path).await {
            Err(error) if error.status() == Some(404) => Ok(None),
            response => response?.parse::<TelemetryList>().map(Some),
        })?;
        let Some(page) = page else { break };
        for item in page.body.items {
            let number = item.body.and_then(|body| body.get().parse().ok()).unwrap_or(0);
            stored.push((number, item.properties.contains_key("hf-recovered")));
        }
        after = page.body.next;
    }
    Ok(stored)
}

/// The times of the first and last acknowledgement in each epoch.
fn epochs(writes: &[Write]) -> BTreeMap<u64, (u64, u64)> {
    let mut spans = BTreeMap::new();
    for ack in writes.iter().filter_map(|write| write.ack) {
        let (first, last) = spans.entry(ack.epoch).or_insert((ack.at_us, ack.at_us));
        (*first, *last) = (ack.at_us.min(*first), ack.at_us.max(*last));
    }
    spans
}

pub fn one_active_stamp(regions: &mut Regions, writes: &[Write]) {
    let epochs = epochs(writes);
    let overlap = |write: &Write| {
        let ack = write.ack?;
        let (later, _) = epochs
            .range(ack.epoch + 1..)
            .find(|(_, (first, _))| *first < write.sent_us)?;
        let (stamp, device) = (NAMES[ack.stamp], device_id(write.device));
        Some(format!(
            "{stamp} acknowledged message {} of {device} in epoch {}, after epoch {later} had begun",
            write.number, ack.epoch
        ))
    };
    let violations = writes.iter().filter_map(overlap).collect();
    regions.log.rule(
        "one_active_stamp",
        "Two stamps never acknowledge writes at the same time.",
        format!("receipts of {} epochs", epochs.len()),
        violations,
    );
}

/// How long no stamp acknowledged a write between two epochs.
pub fn pauses(writes: &[Write]) -> Vec<String> {
    let epochs = Vec::from_iter(epochs(writes));
    let pauses = epochs
        .iter()
        .zip(epochs.iter().skip(1))
        .map(|((_, (_, last)), (epoch, (first, _)))| {
            format!(
                "writes paused for {:.1} s before epoch {epoch}",
                first.saturating_sub(*last) as f64 / 1e6
            )
        });
    pauses.collect()
}
