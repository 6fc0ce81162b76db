//! Device requests, sent to the shard leader, and live event queries, which any replica can serve.

use std::io;

use actors::device::{Command, CommandResponse, Event};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::ports::CallError;
use actors::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};

use super::service::{barrier, read};
use super::{NodeRequest, RequestService};
use crate::api::{
    DeviceCount, DevicePage, DeviceQuery, FeedbackPage, FindQuery, FoundPage, ListQuery, LivePage, LiveQuery,
    MessagePage, MessageQuery, MessagesTaken, ReceiptState, SortedPage, TakeMessages, TelemetryPage, TelemetryQuery,
    WireCountQuery, WireSortQuery,
};
use crate::payload::PAYLOAD_APP;
use crate::raft::group::RaftGroup;
use crate::shard::search::SearchContext;
use crate::shard::{batch, live, messages, reads};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadTelemetry {
    pub key: DeviceKey,
    pub query: TelemetryQuery,
}

impl NodeRequest for ReadTelemetry {
    type Response = TelemetryPage;

    async fn handle(self, service: &RequestService) -> Result<TelemetryPage, CallError> {
        let Self { key, mut query } = self;
        // `ReadDevice` orders the read after all acknowledged writes and confirms that the device exists. The rows are
        // read once it completes.
        let rows = service.call_then_read(key, Command::ReadDevice, move |shared, key, response| {
            // Expired messages may still be stored.
            if let CommandResponse::Device(device) = response {
                query.after_seq = query.after_seq.max(device.first_seq.saturating_sub(1));
            }
            reads::telemetry(shared, key, &query)
        });
        rows.await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListDevices {
    pub shard: ShardId,
    pub query: ListQuery,
}

impl NodeRequest for ListDevices {
    type Response = DevicePage;

    async fn handle(self, service: &RequestService) -> Result<DevicePage, CallError> {
        let query: DeviceQuery = self.query.into();
        let handle = service.shard_handle(self.shard)?;
        barrier(&handle).await?;
        let devices = move || reads::devices(&handle.group.shared, &query, reads::SCAN_ROWS_MAX);
        service.scan(devices).await
    }
}

/// Finds devices by expression, optionally with their twins. Requires [`actors::level::Level::EXPRESSIONS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindDevices {
    pub shard: ShardId,
    pub query: FindQuery,
}

impl NodeRequest for FindDevices {
    type Response = FoundPage;

    async fn handle(self, service: &RequestService) -> Result<FoundPage, CallError> {
        let (work, twins) = (self.query.work as usize, self.query.twin_bytes);
        let query = self.query.parse().ok_or(CallError::Unknown)?;
        let twins = twins.map(|bytes| bytes as usize);
        scan_shard(service, self.shard, move |ground| {
            reads::find(ground, &query, twins, work)
        })
        .await
    }
}

/// Counts matching devices. Requires [`actors::level::Level::EXPRESSIONS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountDevices {
    pub shard: ShardId,
    pub query: WireCountQuery,
}

impl NodeRequest for CountDevices {
    type Response = DeviceCount;

    async fn handle(self, service: &RequestService) -> Result<DeviceCount, CallError> {
        let work = self.query.work as usize;
        let query = self.query.parse().ok_or(CallError::Unknown)?;
        scan_shard(service, self.shard, move |ground| reads::count(ground, &query, work)).await
    }
}

/// Returns the first matching devices in an order. Requires [`actors::level::Level::SORTED_LISTS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SortDevices {
    pub shard: ShardId,
    pub query: WireSortQuery,
}

impl NodeRequest for SortDevices {
    type Response = SortedPage;

    async fn handle(self, service: &RequestService) -> Result<SortedPage, CallError> {
        let Self { shard, query: part } = self;
        let query = part.parse().ok_or(CallError::Unknown)?;
        scan_shard(service, shard, move |context| reads::sort(context, &query, &part)).await
    }
}

/// Returns those of the devices that exist. Requires [`actors::level::Level::SORTED_LISTS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadDevices {
    pub shard: ShardId,
    pub tenant: TenantId,
    pub ids: Vec<DeviceId>,
    pub with_twins: bool,
}

impl NodeRequest for ReadDevices {
    type Response = FoundPage;

    async fn handle(self, service: &RequestService) -> Result<FoundPage, CallError> {
        scan_shard(service, self.shard, move |context| {
            reads::named(context, self.tenant, self.ids, self.with_twins)
        })
        .await
    }
}

/// Scans a shard that this node leads. The scan sees all previously acknowledged writes.
pub(super) async fn scan_shard<T: Send + 'static>(
    service: &RequestService,
    shard: ShardId,
    rows: impl FnOnce(SearchContext<'_>) -> io::Result<T> + Send + 'static,
) -> Result<T, CallError> {
    let handle = service.shard_handle(shard)?;
    barrier(&handle).await?;
    let shared = handle.group.shared.clone();
    let clock = service.admin.get().map(|admin| admin.clock.clone());
    service
        .scan_rows(&handle.group.shared, move |space, view| {
            rows(SearchContext {
                now: clock.map(|clock| clock.now()),
                ..reads::search_context(&shared, space, view)?
            })
        })
        .await
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadReceipt(pub Receipt);

impl NodeRequest for ReadReceipt {
    type Response = ReceiptState;

    async fn handle(self, service: &RequestService) -> Result<ReceiptState, CallError> {
        let Self(receipt) = self;
        let handle = service.shard_handle(receipt.shard)?;
        barrier(&handle).await?;
        let state = reads::receipt_state(&handle.group.shared, &receipt);
        let is_mismatch = state == ReceiptState::Committed && has_seq_mismatch(&handle.group, &receipt);
        Ok(if is_mismatch { ReceiptState::Absent } else { state })
    }
}

/// Like [`ReadReceipt`], for a tenant that other stamps may have served. Requires [`actors::level::Level::STAMPS`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadTenantReceipt(pub actors::id::TenantId, pub Receipt);

impl NodeRequest for ReadTenantReceipt {
    type Response = ReceiptState;

    async fn handle(self, service: &RequestService) -> Result<ReceiptState, CallError> {
        let Self(tenant, receipt) = self;
        let handle = service.shard_handle(receipt.shard)?;
        barrier(&handle).await?;
        let Some((state, history)) = handle.group.shared.tenant_shard(tenant) else {
            return ReadReceipt(receipt).handle(service).await;
        };
        let (epoch, term) = crate::api::epoch_of_term(receipt.term);
        if epoch == state.epoch && state.role.accepts_writes() {
            return ReadReceipt(Receipt { term, ..receipt }).handle(service).await;
        }
        let otherwise = if state.role.accepts_writes() {
            ReceiptState::Absent
        } else {
            ReceiptState::Unknown
        };
        let known = history
            .state_of((receipt.term, receipt.index), state.epoch)
            .filter(|_| state.copy.is_none());
        Ok(known.unwrap_or(otherwise))
    }
}

/// Whether the entry is still in the log and contains no telemetry with the receipt's seq. After the entry is purged,
/// only term and index can be checked.
fn has_seq_mismatch(group: &RaftGroup, receipt: &Receipt) -> bool {
    let Some(payload) = group.payload_at(receipt.index) else {
        return false;
    };
    if receipt.seq == 0 || payload.first() != Some(&PAYLOAD_APP) {
        return false;
    }
    let mut events = batch::items(&payload[1..]).flatten().flat_map(|item| item.events);
    !events.any(|event| matches!(event, Event::TelemetryRecorded(recorded) if recorded.seq == receipt.seq))
}

/// Long-polls for recent events of a shard of which the receiver has a replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadLiveEvents(pub LiveQuery);

impl NodeRequest for ReadLiveEvents {
    type Response = LivePage;

    async fn handle(self, service: &RequestService) -> Result<LivePage, CallError> {
        let group = service.group(self.0.shard)?;
        super::feed::ensure_has_state(&group)?;
        live::page(&group, &self.0).await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadDeviceMessages {
    pub key: DeviceKey,
    pub query: MessageQuery,
}

impl NodeRequest for ReadDeviceMessages {
    type Response = MessagePage;

    async fn handle(self, service: &RequestService) -> Result<MessagePage, CallError> {
        let Self { key, query } = self;
        let rows = service.call_then_read(key, Command::ReadMessages, move |shared, key, answer| {
            let CommandResponse::Messages(view) = answer else {
                return Ok(MessagePage::default());
            };
            messages::page(shared, key, *view, &query)
        });
        rows.await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadFeedback {
    pub key: DeviceKey,
    pub after_seq: u64,
    pub limit: u32,
}

impl NodeRequest for ReadFeedback {
    type Response = FeedbackPage;

    async fn handle(self, service: &RequestService) -> Result<FeedbackPage, CallError> {
        let Self { key, after_seq, limit } = self;
        let rows = service.call_then_read(key, Command::ReadDevice, move |shared, key, _| {
            messages::feedback(shared, key, after_seq, limit)
        });
        rows.await
    }
}

/// Assigns queued messages to a connection. Their contents are read after the assignment is committed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TakeDeviceMessages {
    pub key: DeviceKey,
    pub take: TakeMessages,
}

impl NodeRequest for TakeDeviceMessages {
    type Response = MessagesTaken;

    async fn handle(self, service: &RequestService) -> Result<MessagesTaken, CallError> {
        let Self { key, take } = self;
        let command = Command::TakeMessages {
            generation: take.generation,
            held: take.held,
            count_max: take.count_max,
        };
        let rows = service.call_then_read(key, command, |shared, key, answer| {
            let CommandResponse::MessagesTaken { taken, more, ended } = answer else {
                return Ok(MessagesTaken::default());
            };
            let messages = messages::contents(shared, key, taken)?;
            Ok(MessagesTaken { messages, more, ended })
        });
        rows.await
    }
}

/// Lists the modules of a device, which need not exist. Requires [`actors::level::Level::SECURITY`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListModules(pub DeviceKey);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ModuleList {
    pub registered: Vec<actors::device::DeviceView>,
    /// The archive and backups may still have their data.
    pub deleted: Vec<actors::id::DeviceId>,
}

impl ModuleList {
    pub fn into_ids(self) -> impl Iterator<Item = actors::id::DeviceId> {
        self.registered.into_iter().map(|it| it.id).chain(self.deleted)
    }
}

impl NodeRequest for ListModules {
    type Response = ModuleList;

    /// Reads few rows, and so does not wait for the scan thread.
    async fn handle(self, service: &RequestService) -> Result<ModuleList, CallError> {
        let handle = service.shard_handle(service.router.shard_of(&self.0))?;
        barrier(&handle).await?;
        read(|| {
            let (space, view) = handle.group.shared.pinned()?;
            let (range, mut modules) = (
                space.devices_of(self.0.tenant, None, &self.0.device.module_prefix()),
                ModuleList::default(),
            );
            view.scan(&range.from, &range.to, &mut |key, row| {
                let module = crate::keys::parse_device(key).zip(crate::shard::rows::decode_core(row).ok());
                if let Some((key, (state, _))) = module {
                    match actors::device::device_view(&key.device, &state) {
                        Some(view) => modules.registered.push(view),
                        None => modules.deleted.push(key.device),
                    }
                }
                true
            })?;
            Ok(modules)
        })
    }
}
