//! Checks that every acknowledged message is stored upstream once and in order, or is counted, and that the twins agree.

use std::collections::BTreeSet;

use actors::time::Timestamp;
use cluster::api::TelemetryQuery;
use cluster::Cluster;
use node_edge::protocol::EdgeReport;

use super::devices::{is_secret, SentMessages, STREAMS};
use super::operator::ErasureTimes;
use super::{desired, retry, UPSTREAM_NODE};
use crate::coverage;
use crate::schedule::{FaultKind, EDGE_NODE};
use crate::workloads::device_key;
use crate::world::{Violation, World, REQUEST_DEADLINE};

/// An upload that was checked before an erasure was stored may commit this much later.
const UPLOAD_MS_MAX: u64 = 3_000;

/// The acknowledged messages that upstream lacks, by what may explain it.
#[derive(Debug, Default)]
struct MissingMessages {
    secret: u64,
    low: u64,
    other: u64,
    /// Those of all three kinds that were acknowledged before the restore.
    before_restore: u64,
}

pub async fn check(
    world: &World,
    sent: &[SentMessages],
    erasure: ErasureTimes,
    report: &EdgeReport,
) -> Result<(), Violation> {
    let mut missing = MissingMessages::default();
    for (device, sent) in (0..).zip(sent) {
        check_telemetry(world, (device, sent), erasure, &mut missing).await?;
        let agree = async || {
            let local = desired(world, EDGE_NODE, device).await;
            let upstream = desired(world, UPSTREAM_NODE, device).await;
            local
                .zip(upstream)
                .is_some_and(|(local, upstream)| twins_agree(world, &local, &upstream))
        };
        if !world.wait_until(agree).await {
            let local = desired(world, EDGE_NODE, device).await;
            let upstream = desired(world, UPSTREAM_NODE, device).await;
            return Err(Violation::new(
                "changes_arrive",
                format!("the desired properties of device-{device} differ: {local:?} and {upstream:?}"),
            ));
        }
    }
    for (count, path) in [
        (report.dropped, "edge: messages were dropped"),
        (report.erased, "edge: an erasure reached the backlog"),
        (report.rejected, "edge: records were parked"),
        (report.lost_in_restore, "edge: a restore lost confirmed records"),
    ] {
        if count > 0 {
            coverage::count(path);
        }
    }
    let MissingMessages {
        secret,
        low,
        other,
        before_restore,
    } = missing;
    let unknown: u64 = sent.iter().map(|sent| sent.unknown).sum();
    let lost = report.damaged + report.lost_in_restore.min(before_restore);
    let is_counted = other <= lost
        && other + low <= lost + report.dropped
        && other + low + secret <= lost + report.dropped + report.erased;
    // An intact buffer has room for all confirmed records.
    let may_lose = super::is_restored(world)
        && world.has_fault(|kind| matches!(kind, FaultKind::FullDisk | FaultKind::DamagedDisk));
    let is_plausible = may_lose || report.lost_in_restore == 0;
    if is_counted && is_plausible && (super::is_restored(world) || report.dropped <= secret + low + unknown) {
        Ok(())
    } else {
        Err(Violation::new(
            "acked_survive",
            format!("{missing:?}, but the edge reports {report:?}"),
        ))
    }
}

/// A restored cluster refuses the action of a rule version that it lacks, and the edge keeps its values.
fn twins_agree(world: &World, local: &str, upstream: &str) -> bool {
    let operator_values = |json| {
        let document: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
        (document["valve"].clone(), document["rpm"].clone())
    };
    local == upstream || super::is_restored(world) && operator_values(local) == operator_values(upstream)
}

async fn check_telemetry(
    world: &World,
    (device, sent): (u32, &SentMessages),
    erasure: ErasureTimes,
    missing: &mut MissingMessages,
) -> Result<(), Violation> {
    let violation = |name, what: &str| Err(Violation::new(name, format!("device-{device}: {what}")));
    let stored = read(world, device).await?;
    let distinct = BTreeSet::from_iter(stored.iter().map(|(number, _)| *number));
    if distinct.len() < stored.len() {
        return violation("stored_once", "a message is stored twice");
    }
    let acknowledged = BTreeSet::from_iter(sent.acknowledged.iter().map(|(number, _)| *number));
    for stream in 0..STREAMS.len() {
        let numbers = stored.iter().map(|(number, _)| *number);
        if !numbers
            .filter(|it| it % 3 == stream && acknowledged.contains(it))
            .is_sorted()
        {
            return violation("device_order", "upstream has another order than the edge");
        }
    }
    for (number, at_ms) in sent.acknowledged.iter().copied() {
        let arrived_at = stored.iter().find(|it| it.0 == number).map(|it| it.1);
        let is_secret = is_secret(device, number);
        missing.before_restore += u64::from(arrived_at.is_none() && at_ms < erasure.restored_ms);
        match arrived_at {
            Some(at)
                if is_secret && at_ms < erasure.requested_ms && at > erasure.stored_at.plus_millis(UPLOAD_MS_MAX) =>
            {
                return violation(
                    "erased_stay_erased",
                    &format!("message {number} arrived after its erasure"),
                );
            }
            Some(_) => {}
            None if is_secret => missing.secret += 1,
            None if STREAMS[number % 3] == "low" => missing.low += 1,
            None => {
                tracing::warn!(device, number, "an acknowledged message is missing");
                missing.other += 1;
            }
        }
    }
    Ok(())
}

/// The numbers of a device's messages upstream, with their times of arrival.
async fn read(world: &World, device: u32) -> Result<Vec<(usize, Timestamp)>, Violation> {
    let all = async move |it: Cluster, _| {
        let (mut messages, mut after_seq) = (Vec::new(), 0);
        loop {
            let query = TelemetryQuery {
                after_seq,
                from: None,
                to: None,
                limit: 1000,
            };
            let rows = it.telemetry(&device_key(device), query, REQUEST_DEADLINE).await?.rows;
            let Some(last) = rows.last() else { return Ok(messages) };
            after_seq = last.seq;
            let numbered = rows
                .iter()
                .filter_map(|row| Some((row.telemetry.message_id.as_ref()?.parse().ok()?, row.enqueued_at)));
            messages.extend(numbered);
        }
    };
    retry(world, (UPSTREAM_NODE, "read telemetry"), all).await
}
