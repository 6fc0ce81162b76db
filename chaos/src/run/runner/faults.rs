//! The fault phase: injects each fault on schedule, tracks its outcome, and heals it when its duration has elapsed.

use std::time::Instant;

use simulator::drive::fleet_faults::FleetFaultState;

use super::super::abort::AbortTracker;
use super::super::cost::DiskWriteMeter;
use super::super::hypothesis::PhaseMeasurement;
use super::super::result::FaultRecord;
use super::{cause, ordering, Attribution, DrillRunner, VerdictCause};
use crate::agent::{AgentError, HealReport, HealTrigger, InjectionRequest};
use crate::drill::{predict, PlannedFault};
use crate::fault_step::{FaultStep, InjectionOutcome};
use crate::guard::resolve_fault;
use crate::probe::ProbeStage;
use crate::target_cluster::{cluster_file, NodeHttpClient, TargetCluster};

/// A fault's lease outlasts its duration by this much, so that it normally ends by an explicit heal and not by expiry.
const GRACE_MS: u64 = 15_000;
/// A fault that started late extends the fault phase by at most this long.
const OVERTIME_US_MAX: u64 = 60_000_000;
/// Maintenance extends the fault phase by at most this long, which the workload's recovery allowance covers.
const EXTENSION_US_MAX: u64 = crate::launcher::DATA_COMMAND_DEADLINE.as_micros() as u64;
/// Waiting for in-sync replicas extends the fault phase by at most this long, which the same allowance covers.
const HOLD_EXTENSION_US_MAX: u64 = 180_000_000;

impl DrillRunner<'_> {
    /// Injects the planned faults until the phase ends or the drill is aborted.
    pub(super) fn faults(&mut self) -> Result<(), VerdictCause> {
        let (from_us, phases) = (self.now(), self.drill.phases);
        self.abort = self
            .drill
            .abort
            .map(|conditions| AbortTracker::new(conditions, self.steady_rate, from_us));
        self.writes = Some(DiskWriteMeter::start(&self.environment.site));
        self.probes.enter(ProbeStage::During);
        let delay_us = from_us.saturating_sub(phases.ramp.micros() + phases.steady.micros());
        self.stage.set_fleet_faults(FleetFaultState::Released { delay_us });
        let (has_maintenance, mut late_us) = (self.plan.iter().any(PlannedFault::is_maintenance), 0);
        // The schedule stands still while the guard holds a fault back, so that later faults keep their distance.
        let mut held_us = 0;
        loop {
            self.watch_shards()?;
            if self.check_abort() {
                break;
            }
            let now = self.now();
            let elapsed_us = now.saturating_sub(from_us);
            let overdue_us = self.plan.get(self.records.len()).and_then(|next| {
                // The fleet starts its faults by itself.
                let shift_us = if next.entry.family == "load" { 0 } else { held_us };
                elapsed_us.checked_sub(next.at.as_micros() as u64 + shift_us)
            });
            if let Some(overdue_us) = overdue_us.filter(|_| has_maintenance) {
                late_us = overdue_us.min(EXTENSION_US_MAX);
            }
            let mut started = self.plan.iter().zip(&self.records);
            let is_busy = started.any(|(planned, record)| planned.is_maintenance() && record.outcome.is_empty());
            let extension_us = if is_busy { EXTENSION_US_MAX } else { late_us };
            let end_us = phases.faults.micros() + extension_us + held_us.min(HOLD_EXTENSION_US_MAX);
            let is_over = elapsed_us >= end_us;
            let is_overtime = elapsed_us < end_us + OVERTIME_US_MAX && self.unfinished_fault().is_some();
            match overdue_us.and(ordering::next_ready(&self.plan, &self.records)).cloned() {
                Some(planned) => {
                    if !self.inject(&planned)? {
                        if is_over && held_us >= HOLD_EXTENSION_US_MAX {
                            break;
                        }
                        self.tick()?;
                        held_us += self.now().saturating_sub(now);
                    }
                }
                None if is_over && !is_overtime => break,
                None => self.tick()?,
            }
            self.poll_faults()?;
        }
        if self.aborted.is_none() && self.guard_stop.is_none() {
            let describe = |it: &FaultRecord| format!("{} started so late that it was cut short", it.id);
            self.cut_short = self.unfinished_fault().map(describe);
        }
        let load = self.stage.phase_load();
        self.fault_phase = Some(PhaseMeasurement {
            from_us,
            connected_share: load.connected_share().min(self.stage.connected_share()),
            due: load.due,
        });
        Ok(())
    }

    /// A fault that is installed and has not had its duration yet.
    fn unfinished_fault(&self) -> Option<&FaultRecord> {
        let mut installed = self.records.iter().filter(|record| record.outcome == "installed");
        installed.find(|record| record.healed_by.is_none() && record.to_us == record.from_us)
    }

    /// Requests the fault and adds its record. Returns false if the fault must wait, or the drill has ended.
    fn inject(&mut self, planned: &PlannedFault) -> Result<bool, VerdictCause> {
        self.view = self.guard.view().clone();
        let resolved = resolve_fault(planned, &self.view, self.environment.hosts.as_ref());
        if let Ok((_, disruption)) = &resolved {
            if !self.admit(planned, disruption)? {
                return Ok(false);
            }
        }
        let now = self.now();
        let mut record = FaultRecord {
            id: planned.id.clone(),
            kind: planned.kind.to_owned(),
            mechanism: planned.entry.mechanism.name().to_owned(),
            on: planned.on.clone(),
            with: planned.public_parameters(),
            from_us: now,
            to_us: now,
            ..Default::default()
        };
        match resolved {
            Err(reason) => (record.outcome, record.why) = ("skipped".into(), reason),
            Ok((targeted, disruption)) => {
                let per_node = self.stage.counts().1 / (self.view.nodes.len().max(1) as u32);
                // A request to a paused node would block the schedule until its timeout.
                let connections = |node: u64| {
                    if self.view.offline_nodes().contains(&node) {
                        per_node
                    } else {
                        connections(&self.http, &self.environment.site, node).unwrap_or(per_node)
                    }
                };
                record.predicted = predict(&disruption, &self.guard.active(), &self.view, &connections);
                record.shards = self.led_by(&targeted.nodes);
                record.nodes = targeted.nodes;
                // Querying the nodes can take seconds during an outage. A fleet fault has already started.
                if planned.entry.family != "load" && self.check_abort() {
                    return Ok(false);
                }
                self.guard_fault(planned, disruption);
                let inject_ms = match targeted.steps.first() {
                    Some(FaultStep::Command { inject, .. }) => inject.timeout_ms,
                    _ => 0,
                };
                let request = InjectionRequest {
                    fault: planned.id.clone(),
                    deeds: self.devices.resolve_fleets(targeted.steps),
                    ttl_ms: planned.length.as_millis() as u64 + inject_ms + GRACE_MS,
                    stays: false,
                };
                self.environment
                    .agent
                    .inject(&request)
                    .map_err(|error| self.agent_lost(&error))?;
            }
        }
        self.write(&record);
        self.records.push(record);
        Ok(true)
    }

    /// The failure cause for a lost connection to the fault agent.
    fn agent_lost(&mut self, error: &AgentError) -> VerdictCause {
        let reason = self.environment.agent.exit_reason();
        cause(Attribution::External, reason.unwrap_or_else(|| error.to_string()))
    }

    fn led_by(&self, nodes: &[u64]) -> Vec<u16> {
        let led = self
            .view
            .shards
            .iter()
            .filter(|shard| shard.leader.is_some_and(|leader| nodes.contains(&leader)));
        led.map(|shard| shard.id).collect()
    }

    fn write(&mut self, record: &FaultRecord) {
        let _ = self.log.write_line(record);
    }

    /// Collects injection and heal results, and requests healing of faults whose duration has elapsed.
    fn poll_faults(&mut self) -> Result<(), VerdictCause> {
        let now = self.now();
        for at in 0..self.records.len() {
            let record = &self.records[at];
            if record.outcome.is_empty() {
                if let Some(outcome) = self.environment.agent.outcome(&record.id) {
                    self.record_outcome(at, &outcome, now);
                }
            } else if record.outcome == "installed" && record.healed_by.is_none() {
                let planned = self.plan.iter().find(|planned| planned.id == record.id);
                let length = planned.map_or(0, |planned| planned.length.as_micros() as u64);
                // A slow injection must not use up the duration of its fault.
                let start_us = if matches!(record.kind.as_str(), "command" | "disk.fill") {
                    record.outcome_us
                } else {
                    record.from_us
                };
                if record.heal_requested_us == 0 && now >= start_us + length {
                    let id = record.id.clone();
                    (self.records[at].to_us, self.records[at].heal_requested_us) = (now, now);
                    self.environment
                        .agent
                        .heal(&id)
                        .map_err(|error| self.agent_lost(&error))?;
                }
            }
        }
        self.healed(now);
        Ok(())
    }

    fn record_outcome(&mut self, at: usize, outcome: &InjectionOutcome, now: u64) {
        let record = &mut self.records[at];
        record.outcome = outcome.label().to_owned();
        record.outcome_us = now;
        record.why = outcome.detail().to_owned();
        let text = format!(
            "{} on {}: {} {}",
            record.id,
            names(&record.nodes),
            record.outcome,
            record.why
        );
        self.reporter
            .event(&format!("{:>4.1} s  {}", now as f64 / 1e6, text.trim_end()));
        let record = record.clone();
        self.write(&record);
        self.guard_outcome(&record);
    }

    /// After a restore, switches to the ID of the new cluster.
    fn adopt_restored_cluster(&mut self) {
        let site = &mut self.environment.site;
        let dir = site
            .dir
            .as_deref()
            .filter(|_| site.backup_dir.is_some() && site.is_replaced());
        let Some(Ok(new)) = dir.map(cluster_file) else { return };
        site.cluster = new.cluster_id;
        // This fails only if the fault agent has exited, which the next request reports.
        let _ = self.environment.agent.site(&self.environment.site);
    }

    fn healed(&mut self, now: u64) {
        let all = self.environment.agent.healed();
        if !all.is_empty() {
            self.adopt_restored_cluster();
        }
        for healed in all {
            let HealReport {
                fault,
                by,
                problem,
                hits,
            } = healed;
            let Some(at) = self.records.iter().position(|record| record.id == fault) else {
                continue;
            };
            if self.records[at].outcome.is_empty() {
                if let Some(outcome) = self.environment.agent.outcome(&fault) {
                    self.record_outcome(at, &outcome, now);
                }
            }
            self.guard.end(&fault, now);
            let record = &mut self.records[at];
            record.to_us = now;
            record.healed_by = Some(
                match by {
                    HealTrigger::Asked => "asked",
                    HealTrigger::Lease => "lease",
                    HealTrigger::Agent => "warden",
                    HealTrigger::Journal => "journal",
                }
                .to_owned(),
            );
            record.hits = hits;
            record.problem.clone_from(&problem);
            if let Some(problem) = problem {
                self.unhealed.push(format!("{fault}: {problem}"));
            }
            let record = record.clone();
            if record.outcome == "installed" {
                self.reporter
                    .event(&format!("{:>4.1} s  {} healed", now as f64 / 1e6, record.id));
            }
            self.write(&record);
        }
    }

    /// Whether the guard, a failed cleanup, a probe or an abort condition has ended the fault phase.
    fn check_abort(&mut self) -> bool {
        if self.aborted.is_some() || self.guard_stop.is_some() {
            return true;
        }
        let unhealed = self.unhealed.first().map(|fault| format!("failed to heal {fault}"));
        let Some(reason) = unhealed
            .or_else(|| self.probes.abort_reason())
            .or_else(|| self.violated_abort_condition())
        else {
            return false;
        };
        let reason = format!("aborted: {reason}");
        self.notes.push(reason.clone());
        self.reporter.event(&reason);
        self.aborted = Some(reason);
        true
    }

    fn violated_abort_condition(&mut self) -> Option<String> {
        let tracker = self.abort.as_mut()?;
        let mut snapshots = self.stage.snapshots_since(tracker.observed_us).into_iter();
        snapshots.find_map(|snapshot| tracker.observe(snapshot))
    }

    pub(super) fn heal_all(&mut self) -> Result<(), VerdictCause> {
        self.stage.set_fleet_faults(FleetFaultState::Cancelled);
        let (started, requested_us) = (Instant::now(), self.now());
        for record in &mut self.records {
            if record.is_open() && record.heal_requested_us == 0 {
                record.heal_requested_us = requested_us;
            }
        }
        let healed = self
            .environment
            .agent
            .heal_all()
            .map_err(|error| self.agent_lost(&error));
        let now = self.now();
        // A fault that is skipped just before the phase ends has an outcome, but no heal report.
        for at in 0..self.records.len() {
            let record = &self.records[at];
            if let Some(outcome) = self
                .environment
                .agent
                .outcome(&record.id)
                .filter(|_| record.outcome.is_empty())
            {
                self.record_outcome(at, &outcome, now);
            }
        }
        self.healed(now);
        if healed.is_err() {
            self.heal_from_journal();
        }
        self.times.heal_us = self.times.heal_us.max(started.elapsed().as_micros() as u64);
        for node in self.environment.site.current_nodes() {
            self.unhealed.extend(
                remaining_leases(&self.http, &node.http, &self.records)
                    .into_iter()
                    .map(|lease| format!("lease {lease} is still active on node {}", node.id)),
            );
        }
        healed
    }

    /// Heals the faults of a dead fault agent from its journal, either through its standby process or directly.
    fn heal_from_journal(&mut self) {
        if !self.records.iter().any(FaultRecord::is_open) {
            return;
        }
        self.reporter
            .event("the fault agent has exited; healing its faults from the journal");
        let failures = self.environment.agent.finish(false);
        let now = self.now();
        for at in 0..self.records.len() {
            if !self.records[at].is_open() {
                continue;
            }
            let record = &mut self.records[at];
            record.to_us = now;
            if record.outcome.is_empty() {
                record.outcome = "indeterminate".into();
            }
            let problem = failures
                .iter()
                .find(|(fault, _)| *fault == record.id)
                .map(|(_, reason)| reason.clone());
            let text = match &problem {
                None => format!("{} on {} healed from the journal", record.id, names(&record.nodes)),
                Some(reason) => format!(
                    "{} on {} failed to heal: {reason}; retry with `holdfast chaos heal`",
                    record.id,
                    names(&record.nodes)
                ),
            };
            match problem {
                None => record.healed_by = Some("journal".into()),
                Some(_) => self.unhealed.push(text.clone()),
            }
            record.problem = problem;
            let record = record.clone();
            self.reporter.event(&format!("{:>4.1} s  {text}", now as f64 / 1e6));
            self.write(&record);
        }
    }
}

fn names(nodes: &[u64]) -> String {
    match nodes {
        [] => "the cluster".into(),
        [one] => format!("node {one}"),
        many => format!(
            "nodes {}",
            many.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
        ),
    }
}

/// The node's MQTT connection count, from its metrics.
fn connections(http: &NodeHttpClient, site: &TargetCluster, node: u64) -> Option<u32> {
    let at = site.node(node).ok()?;
    let page = http.text(&at.http, "/metrics").ok()?;
    let value = |line: &str| {
        let rest = line.strip_prefix("holdfast_mqtt_connections")?;
        // Another metric's name may have the same prefix.
        rest.starts_with([' ', '{'])
            .then(|| rest.rsplit(' ').next()?.parse::<f64>().ok())?
    };
    // The metric is absent until the node accepts its first connection.
    Some(page.lines().filter_map(value).sum::<f64>() as u32)
}

/// This drill's leases that are still active on a node.
fn remaining_leases(http: &NodeHttpClient, node: &str, records: &[FaultRecord]) -> Vec<String> {
    let Ok(response) = http.get::<serde_json::Value>(node, "/api/v1/chaos/leases") else {
        return Vec::new();
    };
    let leases = response
        .get("leases")
        .and_then(serde_json::Value::as_array)
        .cloned()
        .unwrap_or_default();
    let ids = leases
        .iter()
        .filter_map(|lease| lease.get("id")?.as_str().map(str::to_owned));
    ids.filter(|id| records.iter().any(|record| id.starts_with(&record.id)))
        .collect()
}
