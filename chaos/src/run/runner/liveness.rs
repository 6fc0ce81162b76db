//! The liveness phase: waits for the cluster to resume service and for presence to converge, within the time limit.

use std::time::{Duration, Instant};

use super::super::conclusion;
use super::super::load_monitor::LoadSnapshot;
use super::{Attribution, DrillRunner, VerdictCause, PRESENCE_TIMEOUT};
use crate::check::PresenceCounts;
use crate::drill::ObservedCluster;
use crate::probe::ProbeStage;

/// Service counts as resumed at this fraction of the steady phase's acknowledgement rate or of the messages that are
/// due, and of the devices that should be connected.
const RECOVERED_RATE_FRACTION: f64 = 0.7;
/// The period over which rate and latency are measured.
const WINDOW: Duration = Duration::from_secs(2);

/// Confirms a recovery once it has lasted for [`WINDOW`]. After a short fault, the first measurements still describe
/// the time before it.
#[derive(Default)]
struct RecoveryTracker {
    serving_since: Option<Duration>,
}

impl RecoveryTracker {
    /// Returns when service resumed. At the time limit, the current measurement decides.
    fn observe(&mut self, elapsed: Duration, is_serving: bool, is_late: bool) -> Option<Duration> {
        self.serving_since = is_serving.then(|| self.serving_since.unwrap_or(elapsed));
        self.serving_since.filter(|since| is_late || elapsed >= *since + WINDOW)
    }
}

/// Why the cluster is not serving normally.
#[derive(Debug, thiserror::Error)]
enum NotServing {
    #[error("node {0} is not responding")]
    Unresponsive(u64),
    #[error("node {0} is {1}")]
    NodeState(u64, String),
    #[error("shard {shard}, as reported by node {node}: {reason}")]
    Shard { shard: u16, node: u64, reason: String },
    #[error("{rate:.0} acknowledgements per second, compared with {before:.0} before the faults")]
    Rate { rate: f64, before: f64 },
    #[error("only {0} of {1} devices are connected")]
    Disconnected(u32, u32),
    #[error("p99 latency is {secs:.1} s")]
    Latency { secs: f64 },
}

impl DrillRunner<'_> {
    /// Waits until service has resumed or the time limit expires.
    pub(super) fn liveness(&mut self) -> Result<(), VerdictCause> {
        let started = Instant::now();
        let limit = self.drill.phases.settle.0;
        let mut recovery = RecoveryTracker::default();
        loop {
            self.tick()?;
            // No fault is left to stop, but an outage that outlasts the faults still counts for G6.
            let _ = self.observe_shards();
            let reason = self.not_serving();
            let is_late = started.elapsed() >= limit;
            let resumed = recovery.observe(started.elapsed(), reason.is_none(), is_late);
            if let Some(resumed) = resumed {
                self.times.liveness_us = Some(resumed.as_micros() as u64);
                let secs = resumed.as_secs_f64();
                self.reporter
                    .event(&format!("service resumed {secs:.1} s after the faults were healed"));
                break;
            }
            if let Some(reason) = reason.filter(|_| is_late) {
                self.record_external_cause(&reason);
                self.reporter
                    .event(&format!("service did not resume within {limit:?}: {reason}"));
                self.not_serving_reason = Some(reason.to_string());
                break;
            }
        }
        self.probes.enter(ProbeStage::After);
        self.await_jobs(started, limit)?;
        // The "after" hypothesis is evaluated over these last seconds.
        self.check_residual_effects(started, limit)?;
        self.presence = self.await_presence(started, limit)?;
        self.await_probes(started, limit)
    }

    /// Waits until every expected alert has a result, and every probe passes or the time limit expires.
    fn await_probes(&mut self, started: Instant, limit: Duration) -> Result<(), VerdictCause> {
        self.sample_probes(ProbeStage::After)?;
        let faults = conclusion::fault_intervals(&self.records);
        let mut is_announced = false;
        loop {
            let has_pending_alert = self.probes.alerts(&faults).iter().any(|alert| alert.is_pending);
            let has_pending_probe = self.probes.is_recovering() && started.elapsed() < limit;
            if !has_pending_alert && !has_pending_probe {
                self.probes.end_recovery();
                return Ok(());
            }
            if !std::mem::replace(&mut is_announced, true) {
                self.reporter.event("waiting for probes and expected alerts");
            }
            self.tick()?;
        }
    }

    /// Records possible external interference if the unhealthy node was not affected by any fault of this drill.
    fn record_external_cause(&mut self, reason: &NotServing) {
        let touched = |node: u64| {
            let mut injected = self.records.iter().filter(|record| record.outcome != "skipped");
            injected.any(|record| record.nodes.is_empty() || record.nodes.contains(&node))
        };
        let (node, is_draining) = match reason {
            NotServing::Unresponsive(node) if !touched(*node) => (*node, false),
            NotServing::NodeState(node, state) if !touched(*node) => (*node, state == "draining"),
            _ => return,
        };
        let (by, explanation) = match (is_draining, &self.environment.site.dir) {
            (true, _) => (Attribution::External, "but this drill did not drain it"),
            (false, None) => (
                Attribution::Unknown,
                "but no fault targeted it, and the drill cannot diagnose a node that it knows only by address",
            ),
            (false, Some(_)) => return,
        };
        self.causes.push(VerdictCause {
            by,
            what: format!("{reason}, {explanation}"),
            at_us: self.now(),
            node: Some(node),
        });
    }

    fn not_serving(&self) -> Option<NotServing> {
        for node in self.environment.site.current_nodes() {
            let Ok(view) = self.http.get::<ObservedCluster>(&node.http, "/api/v1/cluster") else {
                return Some(NotServing::Unresponsive(node.id));
            };
            let own = view.nodes.iter().find(|candidate| candidate.id == node.id);
            if let Some(own) = own.filter(|own| own.state != "up") {
                return Some(NotServing::NodeState(own.id, own.state.clone()));
            }
            if let Some(shard) = view
                .shards
                .iter()
                .find(|shard| shard.leader.is_none() || shard.fault.is_some())
            {
                let reason = shard.fault.clone().unwrap_or_else(|| "it has no leader".into());
                return Some(NotServing::Shard {
                    shard: shard.id,
                    node: node.id,
                    reason,
                });
            }
        }
        let since = self.now().saturating_sub(WINDOW.as_micros() as u64);
        let (rate, p99_us) = (self.stage.rate_since(since), self.stage.p99_since(since));
        if LoadSnapshot::is_starved(
            &self.stage.snapshots_since(since),
            self.steady_rate,
            RECOVERED_RATE_FRACTION,
        ) {
            let before = self.steady_rate;
            return Some(NotServing::Rate { rate, before });
        }
        if self.stage.connected_share() < RECOVERED_RATE_FRACTION {
            let latest = self.stage.latest();
            return Some(NotServing::Disconnected(latest.connected, latest.expected));
        }
        // The backlog that devices buffered during the faults must also drain. Misbehaving devices delay their own.
        let secs = p99_us as f64 / 1e6;
        (p99_us > crate::check::SERVED_US && !self.fleet.is_erratic).then_some(NotServing::Latency { secs })
    }

    /// Polls presence until the simulator and the cluster agree or the time limit expires.
    fn await_presence(&mut self, started: Instant, limit: Duration) -> Result<Option<PresenceCounts>, VerdictCause> {
        let misbehaves = |kind: &str| matches!(kind, "load.poison" | "load.duplicate_ids" | "load.firmware_wave");
        if self.fleet.is_erratic || self.plan.iter().any(|planned| misbehaves(planned.kind)) {
            self.notes.push(
                "presence is not checked, because misbehaving devices connect and disconnect during this drill".into(),
            );
            return Ok(None);
        }
        loop {
            self.tick()?;
            let sessions = |runner: &Self| runner.fleet.sessions(runner.stage.counts().1, runner.now());
            let connected = sessions(self);
            let listed = self
                .devices
                .connected(&self.http, &self.environment.site.current_nodes());
            let is_stable = sessions(self) == connected;
            if let (Some(listed), true) = (listed, is_stable) {
                if listed == connected || started.elapsed() > limit + PRESENCE_TIMEOUT {
                    return Ok(Some(PresenceCounts {
                        connected,
                        listed,
                        listed_after_leaving: None,
                    }));
                }
            }
            if started.elapsed() > limit + PRESENCE_TIMEOUT * 2 {
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_that_appears_after_healing_delays_the_recovery() {
        let mut recovery = RecoveryTracker::default();
        let mut samples = (0..)
            .map(Duration::from_secs)
            .zip([true, true, false, true, true, true]);
        let resumed = samples.find_map(|(elapsed, is_serving)| recovery.observe(elapsed, is_serving, false));
        assert_eq!(resumed, Some(Duration::from_secs(3)));
        assert_eq!(recovery.observe(Duration::from_secs(9), false, true), None);
    }
}
