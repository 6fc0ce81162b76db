//! The final stage of a drill: audits the data, collects digests and presence, checks the invariants, decides the
//! verdict and writes the result files.

use std::time::{Duration, Instant};

use actor_types::id::ShardMap;
use node_formats::numbers::millis;
use serde::Deserialize;
use simulator::audit::{AuditFindings, RestoreEvent};
use simulator::leak_detection::NodeSample;
use simulator::report::SimulatorReport;
use simulator::run::directory::{read_lines, JsonLinesWriter, RunDir, RunFile};

use super::interference::{unplanned_restarts, Attribution, VerdictCause};
use super::observe::{observe, observe_each};
use super::result::{DrillResult, FaultRecord};
use super::runner::{copy_logs, DrillRunner};
use super::verdict::{self, VerdictInput};
use super::{audit, cost, effectiveness, elections, expectation, expiry, hypothesis, measure, workload, DrillError};
use crate::check::{
    self, DrillEvidence, FaultInterval, HistoryStats, InvariantLimits, InvariantResult, InvariantViolation,
    LeaderObservation, MemoryPeak, ReplicaDigests,
};
use crate::drill::model::DrillExpectation;
use crate::fault_step::disaster;
use crate::probe::{AlertRecord, ProbeRecord};
use crate::target_cluster::{NodeHttpClient, TargetNode};

/// Time allowed for all replicas to report a digest.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Shorter digest timeout for when a node was stopped externally and is not expected back.
const DIGEST_TIMEOUT_NODE_DOWN: Duration = Duration::from_secs(5);

pub(super) fn conclude(
    mut runner: DrillRunner<'_>,
    load_result: Result<RunFile, String>,
    observations: Vec<LeaderObservation>,
    started_unix_us: u64,
) -> Result<DrillResult, DrillError> {
    let out = runner.options.out.clone();
    let run_dir = out.join("run");
    let mut audit_skip_reason = String::new();
    let (mut report, mut restored) = (None, Vec::new());
    let run = match load_result {
        Err(reason) => {
            runner.causes.push(VerdictCause {
                by: Attribution::Bench,
                what: format!("failed to run the workload: {reason}"),
                ..Default::default()
            });
            RunFile::default()
        }
        Ok(file) => {
            restored = restores(&runner, &file);
            // A later re-audit of the run needs the restore times.
            let log_file = JsonLinesWriter::append(&run_dir.join("restored.jsonl"));
            let _ = log_file.and_then(|mut lines| restored.iter().try_for_each(|restore| lines.write_line(restore)));
            runner.reporter.event("auditing the stored data");
            (report, audit_skip_reason) = audit::run(&runner, &run_dir);
            file
        }
    };
    runner.reporter.event("comparing replicas");
    let nodes = runner.environment.site.current_nodes();
    // Do not wait for nodes that were stopped externally, or whose failure stopped the drill.
    let has_external_interference = runner.causes.iter().any(|cause| cause.by == Attribution::External);
    let timeout = if has_external_interference || runner.guard_stop.is_some() {
        DIGEST_TIMEOUT_NODE_DOWN
    } else {
        DIGEST_TIMEOUT
    };
    let mut digests = match observe(&runner.http, &nodes) {
        Some(_) => digests(&runner.http, &nodes, runner.view.shards.len(), timeout),
        None => Vec::new(),
    };
    let is_healed = runner.records.iter().all(|it| !it.is_open() && it.problem.is_none());
    let incomplete = digests.iter_mut().find(|it| it.missing.is_some());
    if let Some(incomplete) = incomplete.filter(|_| is_healed && timeout == DIGEST_TIMEOUT) {
        let seen = observe_each(&runner.http, &nodes).map_or_else(Vec::new, |view| view.nodes);
        let damaged = seen.iter().filter(|node| node.state == "damaged");
        incomplete.quarantined = damaged.map(|node| node.id).collect();
    }
    let _ = RunDir(out.clone()).write_json("digests.json", &digests);
    let locate = || runner.devices.shards(&runner.http, &nodes);
    let mut facts = HistoryStats::read_with(&run_dir.join("history"), locate).unwrap_or_default();
    if let Some(reason) = run.incomplete.clone().filter(|_| run.has_lost_agent()) {
        // The lost agent's devices may have received calls and changes whose records never arrived.
        facts.calls.retain(|_, call| call.deliveries > 0);
        facts.connected_at_end.clear();
        if runner.causes.iter().all(|cause| cause.what != reason) {
            runner.causes.push(VerdictCause {
                by: Attribution::Bench,
                what: reason,
                ..Default::default()
            });
        }
    }
    runner
        .notes
        .extend(run.agents.iter().map(|agent| format!("agent {}: {agent}", agent.name)));
    for record in &mut runner.records {
        if record.outcome == "installed" {
            record.measured = Some(measure::measure(record, &observations, &facts, runner.guard.timeline()));
        }
    }
    let samples: Vec<NodeSample> = read_lines(&run_dir.join("nodes.jsonl")).unwrap_or_default();
    if runner.environment.site.dir.is_none() {
        runner.causes.extend(unplanned_restarts(&samples, &runner.records));
    }
    let evidence = DrillEvidence {
        findings: report.as_ref().and_then(|report| report.audit.clone()),
        audit_skip_reason,
        faults: fault_intervals(&runner.records),
        restored,
        digests,
        presence: runner.presence.clone(),
        alarms: runner.alarms.take(),
        memory: MemoryPeak::of_samples(
            &samples,
            runner
                .drill
                .checks
                .memory_mib_max
                .map(|mib| mib.saturating_mul(1 << 20)),
        ),
        service: runner.guard.timeline().clone(),
        limits: invariant_limits(&runner, &run),
        leader_observations: observations,
        facts,
    };
    let mut results = check::check_all(&evidence, &runner.drill.checks.without);
    if runner.has_ended_early() {
        // The drill has disconnected its devices without waiting for their jobs and twins.
        for result in &mut results {
            let reason = match result.invariant.as_str() {
                "every_share_ends" => "the drill ended before its jobs could finish",
                "desired_arrives" => "the drill ended before the changes could arrive",
                _ => continue,
            };
            *result = InvariantResult::not_checked(&result.invariant, &result.sentence, reason);
        }
    }
    if let Some(failed) = failed_restore(&runner) {
        let checked = results.iter_mut().filter(|it| it.invariant == failed.invariant);
        checked.for_each(|result| result.clone_from(&failed));
    }
    results.extend(run_invariants(&runner, &evidence, report.as_ref()));
    let (probes, mut alerts) = (runner.probes.probes(), runner.probes.alerts(&evidence.faults));
    if runner.aborted.is_some() {
        alerts.iter_mut().for_each(AlertRecord::account_for_abort);
    }
    results.extend(probes.iter().filter_map(ProbeRecord::result));
    results.extend(alerts.iter().map(AlertRecord::result));
    results.extend(report.iter().flat_map(workload::results));
    if let Some(what) = runner.test_run.as_ref().and_then(|run| run.loss()) {
        // The cluster has deleted the devices while they were being checked.
        for result in results.iter_mut().filter(|it| it.holds == check::InvariantStatus::No) {
            (result.holds, result.evidence) = (check::InvariantStatus::NotJudged, what.clone());
            (result.count, result.breaches) = (0, Vec::new());
        }
        if runner.causes.iter().all(|cause| cause.what != what) {
            runner.causes.push(VerdictCause {
                by: Attribution::External,
                what,
                ..Default::default()
            });
        }
    }
    runner.causes.extend(harness_failures(&runner, &run));
    if results.iter().any(|result| result.holds == check::InvariantStatus::No) {
        runner.causes.extend(workload::stalled_agents(&run));
    }
    let outage = verdict::outage(&runner.phases, &evidence.facts);
    let found = VerdictInput {
        causes: std::mem::take(&mut runner.causes),
        records: &runner.records,
        results: &results,
        evidence: &evidence,
        outage,
    };
    let (verdict, causes) = found.verdict();
    let mut reasons: Vec<String> = causes
        .iter()
        .filter(|cause| cause.is_reason)
        .map(|cause| cause.to_reason(verdict))
        .collect();
    let mut caveats = caveats(&runner, &probes, report.as_ref());
    caveats.retain(|caveat| !reasons.iter().any(|reason| reason.contains(caveat)));
    reasons.extend(caveats);
    runner.notes.extend(effectiveness::idle(&runner.records));
    runner
        .notes
        .extend(evidence.findings.iter().flat_map(AuditFindings::skipped_checks));
    let fault_phase = hypothesis::fault_phase(&runner, &evidence, report.as_ref());
    let cost = fault_phase.and_then(|phase| cost::summary(&runner, &phase.due));
    runner.notes.extend(cost);
    let _ = copy_logs(runner.environment, &out);
    let result = DrillResult {
        verdict,
        reasons,
        causes: causes.into_iter().map(|weighed| weighed.cause).collect(),
        silence: outage,
        notes: std::mem::take(&mut runner.notes),
        name: runner.drill.name.clone(),
        title: runner.drill.title.clone(),
        teaches: runner.drill.teaches.clone(),
        seed: runner.options.seed,
        version: runner.options.version.clone(),
        rerun: runner.options.rerun.clone(),
        began_unix_us: started_unix_us,
        cluster_instance: runner.view.instance.clone(),
        devices: run.devices,
        nodes: runner.view.ids(),
        shards: runner.view.shards.len(),
        impacts: measure::impacts(&runner.records, &expected(&runner.drill.expect)),
        phases: std::mem::take(&mut runner.phases),
        cancelled_faults: runner
            .plan
            .iter()
            .skip(runner.records.len())
            .map(|planned| planned.id.clone())
            .collect(),
        faults: std::mem::take(&mut runner.records),
        probes,
        alerts,
        requests: report.iter().flat_map(|report| report.requests.clone()).collect(),
        jobs: report.iter().flat_map(|report| report.jobs.clone()).collect(),
        times: runner.times.clone(),
        rulings: results,
        sent: report.as_ref().map_or(0, |report| report.counts.sent),
        acknowledged: report.as_ref().map_or(0, |report| report.counts.acked),
        findings: evidence.findings.clone(),
    };
    crate::report::write(&out, &result, &evidence.facts)
        .map_err(|source| DrillError::OutputDir { path: out, source })?;
    Ok(result)
}

/// If a lost cluster could not be restored from its backup, there is nothing to audit, and every write is lost.
fn failed_restore(runner: &DrillRunner<'_>) -> Option<InvariantResult> {
    let is_loss = |record: &&FaultRecord| record.kind == "cluster.lost" && record.outcome == "installed";
    let restored = disaster::restores(&runner.environment.site).len();
    let record = runner.records.iter().filter(is_loss).nth(restored)?;
    Some(check::not_restored(record.problem.as_deref()?, record.from_us))
}

/// Failures of the drill's own faults and workload, which prevent a pass.
fn harness_failures(runner: &DrillRunner<'_>, run: &RunFile) -> Vec<VerdictCause> {
    let mut failures: Vec<String> =
        effectiveness::command_failures(&runner.records, runner.aborted.is_some()).collect();
    if runner.drill.checks.require_all_faults {
        failures.extend(effectiveness::shortfall(&runner.records));
        failures.extend(runner.cut_short.clone());
        let cancelled = runner.plan.len().saturating_sub(runner.records.len());
        let is_explained = runner.aborted.is_some() || runner.guard_stop.is_some() || runner.fault_phase.is_none();
        if cancelled > 0 && !is_explained {
            failures.push(format!("{cancelled} faults did not start before the fault phase ended"));
        }
    }
    // A drill that fails stops its workload, which is then incomplete as well.
    if runner.causes.iter().all(|cause| cause.node.is_some()) {
        failures.extend(
            run.incomplete
                .iter()
                .map(|reason| format!("the workload is incomplete: {reason}")),
        );
    }
    let to_cause = |what| VerdictCause {
        by: Attribution::Bench,
        what,
        ..Default::default()
    };
    failures.into_iter().map(to_cause).collect()
}

/// Findings that the verdict line states even if no check forbids them.
fn caveats(runner: &DrillRunner<'_>, probes: &[ProbeRecord], report: Option<&SimulatorReport>) -> Vec<String> {
    let mut caveats = Vec::from_iter(effectiveness::shortfall(&runner.records));
    caveats.extend(runner.guard_stop.clone());
    caveats.extend(runner.cut_short.clone());
    if runner.majority_survives.is_none() {
        caveats.extend(runner.majority_loss.clone());
    }
    let (planned, started) = (runner.plan.len(), runner.records.len());
    if started < planned {
        caveats.push(format!("{} of {planned} faults were cancelled", planned - started));
    }
    caveats.extend(probes.iter().filter_map(ProbeRecord::warning));
    caveats.extend(report.into_iter().flat_map(workload::failures));
    caveats
}

fn invariant_limits(runner: &DrillRunner<'_>, run: &RunFile) -> InvariantLimits {
    let checks = &runner.drill.checks;
    InvariantLimits {
        unaffected_gap_us: checks.unaffected_gap_max.micros(),
        request_us: checks.request_max.micros(),
        sending_ended_us: run.sending_ended_us.unwrap_or(u64::MAX),
        lost_age_us: checks.lost_age_max.micros(),
        ..Default::default()
    }
}

/// The cluster's restores, with times relative to the start of the run.
fn restores(runner: &DrillRunner<'_>, run: &RunFile) -> Vec<RestoreEvent> {
    let since = |unix_us: u64| unix_us.saturating_sub(run.begin_unix_us);
    let all = disaster::restores(&runner.environment.site).into_iter();
    let all = all.map(|restore| RestoreEvent {
        restore_point_us: since(restore.restore_point_unix_us),
        died_us: since(restore.died_unix_us),
        began_us: since(restore.began_unix_us),
    });
    all.collect()
}

/// Converts fault records to the form that the checkers use.
pub fn fault_intervals(records: &[FaultRecord]) -> Vec<FaultInterval> {
    let installed: Vec<&FaultRecord> = records.iter().filter(|record| record.outcome != "skipped").collect();
    let overlaps = |a: &FaultRecord, b: &FaultRecord| a.id != b.id && a.from_us <= b.to_us && b.from_us <= a.to_us;
    let contained = ["process.kill", "process.stop", "process.pause"];
    let to_interval = |record: &&FaultRecord| FaultInterval {
        id: record.id.clone(),
        kind: record.kind.clone(),
        nodes: record.nodes.clone(),
        from_us: record.from_us,
        to_us: record.to_us,
        shards: record.shards.clone(),
        is_contained: contained.contains(&record.kind.as_str())
            && record.predicted.majority_survives
            && !installed.iter().any(|other| overlaps(record, other)),
    };
    installed.iter().map(to_interval).collect()
}

/// Results of the run-level invariants: faults healed, service resumed, no abort, and the hypotheses.
fn run_invariants(
    runner: &DrillRunner<'_>,
    evidence: &DrillEvidence,
    report: Option<&SimulatorReport>,
) -> Vec<InvariantResult> {
    let mut results = Vec::new();
    let healed = "every fault was healed and left no lasting effect";
    let violations = runner.unhealed.iter().map(|what| InvariantViolation {
        what: what.clone(),
        file: "faults.jsonl".into(),
        ..Default::default()
    });
    let violations: Vec<InvariantViolation> = violations.collect();
    let text = format!("{} faults", runner.records.len());
    results.push(InvariantResult::of(
        "faults_healed",
        healed,
        text,
        violations.len() as u64,
        violations,
    ));
    let resumes = "after the faults are healed, service resumes within the time limit";
    results.push(match (&runner.not_serving_reason, runner.times.liveness_us) {
        (Some(reason), _) => {
            let violation = InvariantViolation {
                what: reason.clone(),
                file: "report.html".into(),
                ..Default::default()
            };
            InvariantResult::of(
                "serves_again",
                resumes,
                format!("limit {}", runner.drill.phases.settle),
                1,
                vec![violation],
            )
        }
        (None, Some(us)) => {
            let text = format!("{} (limit {})", millis(us as f64 / 1e3), runner.drill.phases.settle);
            InvariantResult::of("serves_again", resumes, text, 0, Vec::new())
        }
        (None, None) => InvariantResult::not_checked("serves_again", resumes, "the drill ended before this phase"),
    });
    if runner.drill.abort.is_some() || runner.aborted.is_some() {
        let violations = runner.aborted.iter().map(|reason| InvariantViolation {
            what: reason.clone(),
            file: "report.html".into(),
            ..Default::default()
        });
        let violations: Vec<InvariantViolation> = violations.collect();
        let description = "the drill was not aborted";
        results.push(InvariantResult::of(
            "not_aborted",
            description,
            String::new(),
            violations.len() as u64,
            violations,
        ));
    }
    if let (Some(writes), Some(mb_max)) = (&runner.writes, runner.drill.checks.written_mb_max) {
        results.push(writes.check(mb_max));
    }
    if let Some(max) = runner.drill.checks.elections_max {
        results.push(elections::check(&runner.records, &evidence.leader_observations, max));
    }
    results.extend(expiry::check(runner, evidence));
    results.extend(expectation::evaluate(
        runner.majority_survives,
        runner.majority_loss.as_deref(),
        runner.plan.len(),
        &runner.records,
    ));
    results.extend(hypothesis::evaluate_all(runner, evidence, report));
    results
}

/// The drill author's expectation as text.
fn expected(expect: &DrillExpectation) -> String {
    let majority = match expect.majority_survives {
        Some(true) => "every shard keeps its quorum; ",
        Some(false) => "at least one shard loses its quorum; ",
        None => "",
    };
    format!("{majority}{}", expect.text)
}

#[derive(Deserialize)]
struct ShardDigestsResponse {
    #[serde(default)]
    replicas: Vec<ReplicaDigestResponse>,
}

#[derive(Deserialize)]
struct ReplicaDigestResponse {
    node: u64,
    applied: Option<u64>,
    digest: Option<String>,
    error: Option<String>,
}

/// Collects each shard's digests, retrying until all its replicas report one or no shard has completed for `timeout`.
fn digests(http: &NodeHttpClient, nodes: &[TargetNode], shards: usize, timeout: Duration) -> Vec<ReplicaDigests> {
    let mut deadline = Instant::now() + timeout;
    ShardMap::new(shards as u16)
        .shards()
        .map(|shard| {
            let found = digest(http, nodes, shard.0, deadline);
            if found.missing.is_none() {
                deadline = Instant::now() + timeout;
            }
            found
        })
        .collect()
}

fn digest(http: &NodeHttpClient, nodes: &[TargetNode], shard: u16, deadline: Instant) -> ReplicaDigests {
    let mut turn = 0;
    loop {
        let left_ms = deadline
            .saturating_duration_since(Instant::now())
            .as_millis()
            // Every attempt hashes the whole shard again.
            .clamp(500, 60_000);
        let path = format!("/api/v1/cluster/shards/{shard}/digest?timeout_ms={left_ms}");
        let target = &nodes[turn % nodes.len().max(1)];
        turn += 1;
        let mut found = ReplicaDigests {
            shard,
            ..Default::default()
        };
        match http.call(
            "GET",
            &target.http,
            &path,
            None,
            Duration::from_millis(left_ms as u64 + 7_000),
        ) {
            Ok(value) => match serde_json::from_value::<ShardDigestsResponse>(value) {
                Ok(response) => {
                    for replica in response.replicas {
                        match (replica.applied, replica.digest) {
                            (Some(applied), Some(digest)) => found.replicas.push((replica.node, applied, digest)),
                            _ => {
                                found.missing =
                                    Some(format!("node {}: {}", replica.node, replica.error.unwrap_or_default()))
                            }
                        }
                    }
                }
                Err(error) => found.missing = Some(error.to_string()),
            },
            Err(error) => found.missing = Some(error.to_string()),
        }
        let is_complete = found.missing.is_none() && !found.replicas.is_empty();
        if is_complete || Instant::now() >= deadline {
            return found;
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}
