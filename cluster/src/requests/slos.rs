//! Requests of the SLO evaluator. All require [`actors::level::Level::SLO_PROBES`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::usage::{scan_current, NodeSliSample, SampleSlis};
use super::{NodeRequest, RequestService};
pub use crate::shard::late_deliveries::OverdueQuery;
use crate::slo::{ListenerSet, ProbeSubject, RecoveryCounts, SloIndicator};

/// Evaluations are 5 s apart, so a longer time means that one has failed.
const EVALUATION_DELAY_MAX: Duration = Duration::from_secs(9);

/// Extends [`SampleSlis`] by the results of the probes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SampleProbes {
    pub since_evaluation: Duration,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeProbeSample {
    pub slis: NodeSliSample,
    /// Since the last evaluation.
    pub downtime: BTreeMap<ProbeSubject, Duration>,
    /// By tenant, SLO name and [`crate::slo::Objective::since`].
    pub recovery: BTreeMap<TenantId, BTreeMap<(String, Timestamp), RecoveryCounts>>,
    /// Of the tenants with an `ingest` SLO.
    pub listeners: BTreeMap<TenantId, ListenerSet>,
    /// The tenants that have device connections.
    pub connected: BTreeSet<TenantId>,
    /// The time since the start of the general disruption from which a tenant's devices may still be returning.
    pub disruptions: BTreeMap<TenantId, Duration>,
}

impl NodeRequest for SampleProbes {
    type Response = NodeProbeSample;

    async fn handle(self, service: &RequestService) -> Result<NodeProbeSample, CallError> {
        let meters = &service.meters;
        // A node that has restarted does not know when the outage began.
        if self.since_evaluation > meters.uptime().min(EVALUATION_DELAY_MAX) {
            meters.note_disruption(self.since_evaluation);
        }
        let recovery = meters.all().into_iter();
        let recovery = recovery.map(|(tenant, meter)| (tenant, meter.slis.sample_recovery()));
        let counted = meters.all().into_iter();
        let counted = counted.filter(|(_, meter)| meter.slis.is_counting(SloIndicator::Ingest));
        let connected = meters.all().into_iter();
        let connected = connected.filter(|(_, meter)| meter.used().connections > 0);
        let disruptions = meters.all().into_iter().filter_map(|(tenant, meter)| {
            let disruption = meter.slis.disruption().filter(|it| it.is_general)?;
            Some((tenant, disruption.noted_at.elapsed() + disruption.length))
        });
        Ok(NodeProbeSample {
            disruptions: disruptions.collect(),
            connected: connected.map(|(tenant, _)| tenant).collect(),
            listeners: counted.map(|(tenant, it)| (tenant, it.slis.listeners.used())).collect(),
            recovery: recovery.filter(|(_, counts)| !counts.is_empty()).collect(),
            downtime: meters.probes.downtime(Instant::now(), self.since_evaluation),
            slis: SampleSlis.handle(service).await?,
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountOverdue {
    pub shard: ShardId,
    pub queries: Vec<OverdueQuery>,
}

/// One count for each query.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OverdueCounts(pub Vec<u64>);

impl NodeRequest for CountOverdue {
    type Response = OverdueCounts;

    async fn handle(self, service: &RequestService) -> Result<OverdueCounts, CallError> {
        scan_current(service, self.shard, move |shared, space, view| {
            let late = &shared.published().late_deliveries;
            late.count(view, space, &self.queries).map(OverdueCounts)
        })
        .await
    }
}
