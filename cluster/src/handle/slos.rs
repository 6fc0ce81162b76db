//! What listeners and probes report for SLOs (`docs/internals/adr/0148`).

use std::net::SocketAddr;
use std::time::Duration;

use actors::device::{Command, TelemetryMessage, WriteOrigin};
use actors::id::{DeviceKey, TenantId};
use actors::level::Level;
use actors::ports::CallError;

use super::Cluster;
use crate::slo::{is_probe_source, SliCounters, SloIndicator, RECOVERY_PERIOD};

/// Includes the retries during a change of the leader.
const PROBE_DEADLINE: Duration = Duration::from_secs(2);

impl Cluster {
    pub fn has_ingest_slo(&self) -> bool {
        *self.meters().probes.has_ingest_slo.borrow()
    }

    /// Whether the tenant's devices may be returning from a disruption, and an SLO needs to know how late they are. A
    /// node that has just started learns of the outage only from the other nodes.
    pub fn may_have_backlogs(&self, slis: &SliCounters) -> bool {
        slis.ingest_threshold().is_some()
            && self.level() >= Level::SLO_PROBES
            && (slis.disruption().is_some() || self.meters().uptime() <= RECOVERY_PERIOD)
    }

    /// Sends telemetry along the write path to one of [`crate::slo::ProbeState::targets`]. The shard's leader admits
    /// it, and confirms with a quorum that the device does not exist.
    pub async fn probe_shard(&self, target: &DeviceKey) -> Result<(), CallError> {
        let command = Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry: TelemetryMessage::default(),
        };
        match self.call(target, command, PROBE_DEADLINE).await {
            Ok(_) | Err(CallError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Handles the message of the listener probe. Returns whether a device's message would have been stored.
    pub async fn accept_probe(&self) -> bool {
        let target = self.meters().probes.healthy_target(self.shard_map());
        match target.filter(|_| self.telemetry_rejection_reason().is_none()) {
            Some(target) => self.probe_shard(&target).await.is_ok(),
            None => false,
        }
    }

    /// Counts a client that this node has turned away through no fault of its own. Without `tenant`, it is
    /// divided among the tenants that use `listener`, a key of `[listen]`.
    pub fn count_turned_away(&self, tenant: Option<TenantId>, listener: &str, peer: SocketAddr) {
        if !self.has_ingest_slo() || tenant.is_none() && is_probe_source(peer) {
            return;
        }
        let only_tenant = || {
            let tenants = self.tenants().borrow().clone();
            let mut ids = tenants.all().map(|it| it.id);
            ids.next().filter(|_| ids.next().is_none())
        };
        let is_identified = tenant.is_some();
        let Some(tenant) = tenant.or_else(only_tenant) else {
            self.meters().unidentified_refusals.note(listener);
            return metrics::counter!("holdfast_slo_unattributed_refusals_total").increment(1);
        };
        // A standby's counts would be added at once when it becomes active.
        if let (Some(meter), true) = (self.meters().existing(tenant), self.freshness().writes.is_open(tenant)) {
            meter.slis.record(SloIndicator::Ingest, None, 1);
            if is_identified {
                meter.slis.note_refusal();
            } else {
                meter.slis.note_disruption(Duration::ZERO);
            }
        }
    }

    /// Counts clients that a listener has failed before they could name a tenant. They are divided among the tenants
    /// as its earlier clients were.
    pub fn count_failed_handshakes(&self, listener: &str, failures: u64) {
        let Some(shares) = self.meters().take_shares(listener, failures) else {
            return metrics::counter!("holdfast_slo_unattributed_refusals_total").increment(failures);
        };
        for (tenant, share) in shares {
            if let (Some(meter), true) = (self.meters().existing(tenant), self.freshness().writes.is_open(tenant)) {
                meter.slis.record(SloIndicator::Ingest, None, share);
            }
        }
    }

    /// Makes this node's replicas remember the messages to devices that end later than `threshold`.
    pub fn keep_late_deliveries(&self, threshold: Option<Duration>) {
        for group in self.running.router.groups() {
            group.shared.published().late_deliveries.set_threshold(threshold);
        }
    }
}
