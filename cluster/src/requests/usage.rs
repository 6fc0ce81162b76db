//! Requests of metering and SLOs. All require [`actors::level::Level::METERING`].

use std::collections::BTreeMap;
use std::time::Duration;

use actors::expr::{ExprDialect, FieldPath};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::usage::{DeviceActivity, DeviceUsage};
use serde::{Deserialize, Serialize};

use super::feed::propose;
use super::protocol::RequestRejection;
use super::service::barrier;
use super::{NodeRequest, RequestService};
use crate::api::{DeviceUsageRow, UsageCounts, UsageEvent, UsageReport, LABEL_BYTES_MAX};
use crate::feed::ShardCommand;
use crate::keys::KeySpace;
use crate::raft::machine::GroupShared;
use crate::shard::metering;
use crate::shard::search::{search, DeviceSearch, SearchContext};
use crate::slo::history::{SloHead, SloHistory, SloKey, SloTotals};
use crate::slo::{Objective, SliSample, SloStatus, HISTORY_SHARD};
use crate::storage::StateView;

const SCAN_ROWS_MAX: usize = 10_000;
const CONTACT_AGE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordUsage {
    pub shard: ShardId,
    pub tenant: TenantId,
    pub at: Timestamp,
    pub event: UsageEvent,
}

impl NodeRequest for RecordUsage {
    type Response = Result<(), RequestRejection>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        let Self {
            shard,
            tenant,
            at,
            event,
        } = self;
        propose(
            &service.shard_handle(shard)?.group,
            &ShardCommand::Usage { tenant, at, event },
        )
        .await
        .map(|_| Ok(()))
    }
}

/// The boundaries must be whole hours.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadUsage {
    pub shard: ShardId,
    pub tenants: Vec<TenantId>,
    pub boundaries: Vec<Timestamp>,
    pub now: Timestamp,
}

impl NodeRequest for ReadUsage {
    type Response = UsageReport<UsageCounts>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        let report = ReadUsageWithDevices(self).handle(service).await?;
        let periods = report.periods.into_iter().map(|(key, it)| (key, it.counts));
        Ok(UsageReport {
            periods: periods.filter(|(_, it)| *it != UsageCounts::default()).collect(),
            counted_since: report.counted_since,
            missing_shards: report.missing_shards,
        })
    }
}

/// The boundaries must be quarter-hours. Requires [`actors::level::Level::DEVICE_COUNTS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadUsageWithDevices(pub ReadUsage);

impl NodeRequest for ReadUsageWithDevices {
    type Response = UsageReport;

    async fn handle(self, service: &RequestService) -> Result<UsageReport, CallError> {
        let Self(request) = self;
        scan_current(service, request.shard, move |_, space, view| {
            metering::query::read(view, space, &request.tenants, &request.boundaries, request.now)
        })
        .await
    }
}

/// Lists the devices that were active recently.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScanDeviceUsage {
    pub shard: ShardId,
    pub tenant: TenantId,
    /// A device field in canonical text form.
    pub by: String,
    pub after: Option<DeviceId>,
    pub now: Timestamp,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeviceUsagePage {
    pub devices: Vec<DeviceUsageRow>,
    pub next: Option<DeviceId>,
}

impl NodeRequest for ScanDeviceUsage {
    type Response = DeviceUsagePage;

    async fn handle(self, service: &RequestService) -> Result<DeviceUsagePage, CallError> {
        let by = FieldPath::parse_list(&self.by, ExprDialect::Device).map_err(|_| CallError::Unknown)?;
        scan_current(service, self.shard, move |shared, space, view| {
            let mut devices = Vec::new();
            // Without a filter, the skip index is not used.
            let context = SearchContext {
                space,
                view,
                index: &shared.published().index,
                as_of: 0,
                now: Some(self.now),
            };
            let query = DeviceSearch {
                tenant: self.tenant,
                after: self.after.as_ref(),
                filter: None,
                by: &by,
                work_max: SCAN_ROWS_MAX,
            };
            let next = search(context, &query, &mut |mut found| {
                let activity = found.usage.recent(self.now);
                if activity != DeviceActivity::default() {
                    devices.push(DeviceUsageRow {
                        id: found.key.device,
                        group: found
                            .labels
                            .pop()
                            .filter(|label| label.len() <= LABEL_BYTES_MAX)
                            .unwrap_or_else(|| "null".to_owned()),
                        created_at: found.view.created_at,
                        sending_since: found.usage.sending_since(self.now),
                        last_telemetry_at: found.view.last_telemetry_at,
                        activity,
                    });
                }
                true
            })?;
            Ok(DeviceUsagePage { devices, next })
        })
        .await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadDeviceUsage {
    pub shard: ShardId,
    pub devices: Vec<DeviceKey>,
}

impl NodeRequest for ReadDeviceUsage {
    type Response = BTreeMap<DeviceId, DeviceUsage>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        scan_current(service, self.shard, move |_, space, view| {
            let mut found = BTreeMap::new();
            for key in self.devices {
                if let Some(row) = view.get(&space.device(&key))? {
                    found.insert(key.device, crate::shard::rows::decode_core(&row)?.1);
                }
            }
            Ok(found)
        })
        .await
    }
}

/// Sent to every node by the SLO evaluator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SampleSlis;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeSliSample {
    pub boot: u64,
    pub uptime: Duration,
    /// The shards that it leads in contact with a quorum. Only evaluators of feature level 2 read it.
    pub led: Vec<ShardId>,
    /// Unused, but part of the format.
    pub blocked_shards: u16,
    pub tenants: BTreeMap<TenantId, SliSample>,
}

impl NodeRequest for SampleSlis {
    type Response = NodeSliSample;

    async fn handle(self, service: &RequestService) -> Result<NodeSliSample, CallError> {
        let is_active = |tenant: TenantId| service.freshness.writes.is_open(tenant);
        service.meters.count_unidentified_refusals(is_active);
        let meters = service.meters.all().into_iter();
        let groups = service.router.groups().into_iter();
        let has_quorum = |group: &crate::raft::group::RaftGroup| {
            let voters = group.voters();
            2 * voters
                .iter()
                .filter(|node| **node == service.router.node || group.has_contact_with(**node, CONTACT_AGE_MAX))
                .count()
                > voters.len()
        };
        Ok(NodeSliSample {
            boot: service.meters.boot,
            uptime: service.meters.uptime(),
            led: groups
                .filter(|group| group.role().leading && has_quorum(group))
                .map(|group| group.shard)
                .collect(),
            blocked_shards: 0,
            tenants: meters
                .filter_map(|(tenant, meter)| Some((tenant, meter.slis.sample()?)))
                .collect(),
        })
    }
}

/// Carries the stored definitions, which the shard's leader may not have received yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadSloStatus(pub Vec<(SloKey, String)>);

impl NodeRequest for ReadSloStatus {
    type Response = BTreeMap<SloKey, SloStatus>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        super::archive::read_current(service, HISTORY_SHARD, move |shared| {
            let (space, view) = shared.pinned()?;
            let history = SloHistory { view: &*view, space };
            let known = self
                .0
                .into_iter()
                .filter_map(|(slo, text)| Some((slo, Objective::from_stored(&text)?)));
            known
                .map(|(slo, objective)| SloStatus::read(&history, &slo, &objective).map(|status| (slo, status)))
                .collect()
        })
        .await
    }
}

/// Reads the running totals of histories, each given with its start, at the same times. Requires
/// [`actors::level::Level::SLO_PERIODS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadSloTotals {
    pub histories: Vec<(SloKey, Timestamp)>,
    pub times: Vec<Timestamp>,
}

impl ReadSloTotals {
    pub fn read(&self, history: &SloHistory<'_>) -> std::io::Result<Vec<Vec<SloTotals>>> {
        let of_history = |(slo, since): &(SloKey, Timestamp)| {
            let head = history.head(slo)?.filter(|head| head.since == *since);
            let head = head.unwrap_or_else(|| SloHead::new(*since));
            self.times
                .iter()
                .map(|at| history.totals_at(slo, &head, at.0))
                .collect()
        };
        self.histories.iter().map(of_history).collect()
    }
}

impl NodeRequest for ReadSloTotals {
    type Response = Vec<Vec<SloTotals>>;

    async fn handle(self, service: &RequestService) -> Result<Self::Response, CallError> {
        scan_current(service, HISTORY_SHARD, move |_, space, view| {
            self.read(&SloHistory { view, space })
        })
        .await
    }
}

/// Runs `rows` on the scan thread, once all acknowledged writes are applied.
pub(super) async fn scan_current<T: Send + 'static>(
    service: &RequestService,
    shard: ShardId,
    rows: impl FnOnce(&GroupShared, KeySpace, &dyn StateView) -> std::io::Result<T> + Send + 'static,
) -> Result<T, CallError> {
    let handle = service.shard_handle(shard)?;
    barrier(&handle).await?;
    let shared = handle.group.shared.clone();
    service
        .scan_rows(&handle.group.shared, move |space, view| rows(&shared, space, view))
        .await
}
