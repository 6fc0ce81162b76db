//! Measures the write gap of each shard when its leader's node is killed or paused.
//!
//! The load is closed-loop, so any gap in acknowledgements is caused by the cluster. Devices of the failed node
//! reconnect elsewhere, which is part of the measurement. After each fault, all acknowledged messages are read back.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use chaos::process::ProcessPause;
use simulator::audit::{audit, AuditFindings, AuditInput, AuditInvariant, HttpAuditSource};
use simulator::drive::Endpoints;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::recorded::FleetRecording;
use crate::report::BenchReport;
use crate::{log_progress, BenchArgs};

const DEVICES: u32 = 300;
const READ_DEADLINE: Duration = Duration::from_secs(30);
/// Load time before a fault, so that every shard has a recent acknowledgement.
const SETTLE: Duration = Duration::from_secs(2);
/// Observation time after a fault; also the duration of a pause.
const OBSERVATION_TIME: Duration = Duration::from_secs(5);
/// Time allowed for a recovered node to regain leaderships.
const REBALANCE_DEADLINE: Duration = Duration::from_secs(15);
const KILL_GAP_MS_MAX: f64 = 200.0;
const DEVICE_WAIT_MS_MAX: f64 = 300.0;
const DRAIN: Duration = Duration::from_secs(20);

/// Gaps in milliseconds.
#[derive(Default)]
struct WriteGaps {
    affected: Vec<f64>,
    others: Vec<f64>,
    /// Of the affected shards, one per fault.
    longest: Vec<f64>,
    /// Until the last device has reconnected, one per fault.
    reconnections: Vec<f64>,
    /// The longest wait of any device, one per fault.
    device_waits: Vec<f64>,
}

#[derive(Default)]
struct AuditTotals {
    acked: u64,
    lost: u64,
    stored_twice: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaderFault {
    Kill,
    Stop,
}

pub fn measure(
    args: &BenchArgs,
    cluster: &mut LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let mut audited = AuditTotals::default();
    for (kind, name) in [
        (LeaderFault::Kill, "kill -9 of a leader"),
        (LeaderFault::Stop, "SIGSTOP of a leader"),
    ] {
        let mut gaps = WriteGaps::default();
        for repetition in 1..=args.failover_repetitions {
            log_progress(&format!("{name} {repetition}/{}", args.failover_repetitions));
            // A new fleet connects to all nodes. Devices do not return to a restarted node by themselves.
            let prefix = format!("failover-{}-{repetition}", kind as u8);
            let fleet = BenchFleet::start(&FleetSpec {
                payload_bytes: args.payload,
                message_ids: true,
                ack_timeout: Duration::from_millis(1_500),
                connect_timeout: Duration::from_secs(1),
                ..FleetSpec::new(cluster.mqtt(), &prefix, DEVICES, BenchLoad::Closed { window: 1 })
            })?;
            fleet.wait_publishing(interrupt)?;
            let fault = inject_and_observe(kind, cluster, &fleet, interrupt)?;
            let recorded = fleet.finish(DRAIN)?;
            gaps.add(&fault, &recorded.acknowledged_us(cluster.file.shards)?);
            let (connected_us, wait_us) = recorded.last_connect_and_longest_wait(fault.from_us, fault.to_us)?;
            gaps.reconnections.push((connected_us - fault.from_us) as f64 / 1e3);
            gaps.device_waits.push(wait_us as f64 / 1e3);
            verify_acknowledged(cluster, &recorded, &mut audited, report)?;
            wait_leading(cluster, fault.victim, interrupt)?;
        }
        let named = |category: &str| format!("{name}: write gap per {category} shard");
        report.add(named("affected"), "ms", &gaps.affected);
        report.add(named("other"), "ms", &gaps.others);
        report.add(format!("{name}: longest gap per run"), "ms", &gaps.longest);
        if kind == LeaderFault::Kill {
            let fast = gaps.longest.iter().filter(|gap| **gap < KILL_GAP_MS_MAX).count();
            let percent = 100.0 * fast as f64 / gaps.longest.len() as f64;
            report
                .add(format!("{name}: runs under {KILL_GAP_MS_MAX} ms"), "%", &[percent])
                .at_least(95.0);
            report_device_waits(&gaps, report);
        }
    }
    for (label, count) in [
        ("acknowledged", audited.acked),
        ("acknowledged and lost", audited.lost),
        ("stored twice", audited.stored_twice),
    ] {
        report.add(format!("failover: {label}"), "msg", &[count as f64]);
    }
    Ok(())
}

/// Reports the kills as devices see them. A device that is connected to a paused node waits for its own timeout.
fn report_device_waits(gaps: &WriteGaps, report: &mut BenchReport) {
    let waits = &gaps.device_waits;
    let name = "kill -9 of a leader";
    report.add(
        format!("{name}: until all devices have reconnected"),
        "ms",
        &gaps.reconnections,
    );
    report.add(format!("{name}: longest wait of a device"), "ms", waits);
    let percent = 100.0 * waits.iter().filter(|wait| **wait <= DEVICE_WAIT_MS_MAX).count() as f64 / waits.len() as f64;
    report
        .add(
            format!("{name}: runs without a wait over {DEVICE_WAIT_MS_MAX} ms"),
            "%",
            &[percent],
        )
        .at_least(95.0);
}

/// One fault and its observation interval, in wall-clock µs since the fleet started.
struct ObservedFailover {
    victim: u64,
    leaders: Vec<u64>,
    from_us: u64,
    to_us: u64,
}

impl WriteGaps {
    /// `times` contains the sorted acknowledgement times of each shard.
    fn add(&mut self, fault: &ObservedFailover, times: &[Vec<u64>]) {
        let first = self.affected.len();
        for (shard, times) in times.iter().enumerate() {
            let Some(gap) = longest_gap_us(times, fault.from_us, fault.to_us) else {
                continue;
            };
            if fault.leaders.get(shard) == Some(&fault.victim) {
                self.affected.push(gap as f64 / 1e3)
            } else {
                self.others.push(gap as f64 / 1e3)
            }
        }
        self.longest
            .extend(self.affected[first..].iter().copied().reduce(f64::max));
    }
}

/// The longest gap between acknowledgements that overlaps the interval; it may have started earlier. `None` if nothing
/// was acknowledged before the interval, which means that the shard has no device.
fn longest_gap_us(times: &[u64], from_us: u64, to_us: u64) -> Option<u64> {
    let first = times.partition_point(|at| *at < from_us);
    let mut last = times.get(first.checked_sub(1)?).copied()?;
    let mut longest = 0;
    for at in times[first..].iter().copied().take_while(|at| *at < to_us) {
        longest = longest.max(at - last);
        last = at;
    }
    Some(longest.max(to_us - last))
}

fn inject_and_observe(
    kind: LeaderFault,
    cluster: &mut LocalCluster,
    fleet: &BenchFleet,
    interrupt: &Interrupt,
) -> Result<ObservedFailover, HarnessError> {
    interrupt.sleep(SETTLE)?;
    let (victim, _) = cluster.busiest_leader()?;
    let leaders = cluster.leaders()?;
    let process = cluster.process(victim)?;
    let failed = |e| HarnessError::new(format!("node {victim}"), e);
    let mut pause = ProcessPause::new(process);
    let from_us = fleet.now_us();
    match kind {
        LeaderFault::Kill => process.kill().map_err(failed)?,
        LeaderFault::Stop => pause.inject().map_err(failed)?,
    }
    interrupt.sleep(OBSERVATION_TIME)?;
    let to_us = fleet.now_us();
    match kind {
        LeaderFault::Kill => cluster.start(victim)?,
        LeaderFault::Stop => pause.heal().map_err(failed)?,
    }
    Ok(ObservedFailover {
        victim,
        leaders,
        from_us,
        to_us,
    })
}

/// Waits until the recovered node leads again and every shard has a leader, so that the next fault hits a healthy
/// cluster. A timeout is not an error: the next fault targets another node.
fn wait_leading(cluster: &LocalCluster, node: u64, interrupt: &Interrupt) -> Result<(), HarnessError> {
    let end = Instant::now() + REBALANCE_DEADLINE;
    while Instant::now() < end {
        interrupt.sleep(Duration::from_millis(250))?;
        let leaders = cluster.leaders().unwrap_or_default();
        if leaders.contains(&node) && !leaders.contains(&0) {
            return Ok(());
        }
    }
    log_progress(&format!(
        "node {node} leads no shard {} s after recovery",
        REBALANCE_DEADLINE.as_secs()
    ));
    Ok(())
}

fn verify_acknowledged(
    cluster: &LocalCluster,
    recorded: &FleetRecording,
    totals: &mut AuditTotals,
    report: &mut BenchReport,
) -> Result<(), HarnessError> {
    log_progress("reading back the acknowledged messages");
    let failed = |e: &dyn std::fmt::Display| HarnessError::new("reading back", e);
    let endpoints = Endpoints {
        http: cluster.http().into_iter().map(Into::into).collect(),
        token: Some(cluster.file.token.clone()),
        ..Endpoints::default()
    };
    let source = HttpAuditSource::new(&endpoints, READ_DEADLINE).map_err(|e| failed(&e))?;
    let (history, read) = (recorded.history(), AtomicU64::new(0));
    let claims = AuditInput {
        plan: &recorded.plan,
        history: &history,
        runs: &[1],
        sending_ended_us: recorded.ended_us,
        restored: &[],
        scratch: history.join("scratch"),
        read: &read,
    };
    let audited = cluster.runtime().block_on(audit(&claims, &source));
    let findings = audited.map_err(|e| failed(&e))?;
    if findings.acked == 0 {
        return Err(failed(&"the history contains no acknowledged message"));
    }
    totals.acked += findings.acked;
    totals.lost += findings.count(AuditInvariant::AckedSurvive);
    totals.stored_twice += findings.count(AuditInvariant::StoredOnce);
    report_violations(&findings, report);
    Ok(())
}

fn report_violations(findings: &AuditFindings, report: &mut BenchReport) {
    for (fact, count) in &findings.counts {
        let example = findings.violations.iter().find(|violation| violation.fact == *fact);
        let example = example.map_or_else(String::new, |violation| format!(", e.g. {violation}"));
        report.add_violation(format!("failover: {fact} violated {count} times{example}"));
    }
    report.add_lost(findings.count(AuditInvariant::AckedSurvive));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_violation_fails_the_benchmark() {
        for fact in AuditInvariant::ALL {
            let (mut findings, mut report) = (AuditFindings::default(), BenchReport::default());
            report_violations(&findings, &mut report);
            assert_eq!(report.exit_code(), 0);
            findings.counts.insert(fact, 1);
            report_violations(&findings, &mut report);
            assert_eq!(report.exit_code(), 1, "{fact}");
        }
    }

    /// Rows: acknowledgement times, observed interval, longest gap.
    #[test]
    fn gap_starts_at_last_ack_before_fault() {
        let rows: [(&[u64], _, _, _); 5] = [
            (&[10, 20, 30, 40], 25, 45, Some(10)),
            (&[10, 20, 90, 95], 25, 100, Some(70)), // started before the fault
            (&[10, 20], 25, 100, Some(80)),         // still no acknowledgement
            (&[10, 20, 150], 25, 100, Some(80)),    // later acknowledgements are ignored
            (&[30, 40], 25, 100, None),             // no device before the fault
        ];
        for (times, from_us, to_us, expected) in rows {
            assert_eq!(longest_gap_us(times, from_us, to_us), expected, "{times:?}");
        }
    }
}
