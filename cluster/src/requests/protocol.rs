//! Wire format of requests and responses. Each is a variant of one enum, and the variant index is its first byte.
//!
//! Nodes of two versions communicate during a rolling upgrade, so variants are only appended, never reordered.
//! `protocol.txt` records the bytes that other versions send.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::{ImageId, NodeId};
use actors::ports::CallError;
use actors::rules::SkipCount;
use actors::wire::codec::{self, CodecError};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::alarms::{AwaitRules, GetRuleStatus, ListAlarms, ListNotifications};
use super::archive::{CommitManifest, ReadFeedExtent, ReadManifest, ReadTelemetryPacks, ScanTelemetry};
use super::archive_deletions::{GetOldestArchiveReader, StartArchiveDeletions};
use super::batch::{BatchResults, RequestBatch};
use super::catalog::{
    AdminCall, AuditedAdminCall, AuditedCatalogChange, ChangeCatalog, GetCatalogReadIndex, GetShardHolders, ReadAudit,
    ReportFreshness, WriteAuditRecords,
};
use super::consumer_sessions::{CommitSession, ReadSessionOwner, SessionOwner};
use super::control::{ControlNode, ControlReply};
use super::dead_letters::{ChangeDeadLetters, CountDeadLetters, ListDeadLetters};
use super::delivery_errors::{DeliveryErrors, ListDeliveryErrors, SetDeliveryError};
use super::dependencies::{DependencyReport, GetDependencyReport};
use super::device_trace::{DeviceTraceBatch, PollDeviceTrace};
use super::devices::{
    CountDevices, FindDevices, ListDevices, ListModules, ModuleList, ReadDeviceMessages, ReadDevices, ReadFeedback,
    ReadLiveEvents, ReadReceipt, ReadTelemetry, ReadTenantReceipt, SortDevices, TakeDeviceMessages,
};
use super::edge_children::{ChildPage, ScanChildren, ScanMirrors};
use super::edges::{
    EdgeLinkList, EdgeMethodResult, EdgeScope, FormerDevices, InvokeThroughEdge, ListEdgeLinks, ListFormerDevices,
    ScanEdgeScope,
};
use super::erasure::{
    ApplyErasureStep, CommitBarrier, GetErasureCutoff, GetErasureVersion, InspectReplica, ListStoredIdentities,
    PurgeFiles, ReadErasures, SearchReplica, SearchReplicaForAll,
};
use super::feed::{CheckGroupInactive, CommitIfUnchanged, ConsumerGroupList, ListGroups, ReadFeed, UpdateGroupOffsets};
use super::groups::SumGroups;
use super::images::{ImageChunk, ListStoredImages, ReadImage};
use super::jobs::{
    DriverReport, ListJobExecutions, LowestRolloutPositions, RolloutPositions, TallyForDriver, TallyJobs,
};
use super::logins::ScanAliases;
use super::node::{
    AdvanceSizeCutoff, GetListenerAddresses, GetMetricsHistory, GetNodeReport, GetProgressReport, GetResourceSamples,
    GetTenantUsage, NodeProgressReport, NodeReport, ReachableLeaders, StartFlush, StartScrub,
};
use super::replicas::{
    AckedEntry, ApplyMembershipStep, GetDigest, ListAckedEntries, ListMemberships, MarkDigest, SendState,
};
use super::security::{GetSecurityReport, NodeSecurityReport};
use super::settings::{AwaitSettings, CountExcess, ExcessPage};
use super::slos::{CountOverdue, NodeProbeSample, OverdueCounts, SampleProbes};
use super::spellings::{FindSpellings, IdSpellings};
use super::stamps::{StampCall, StampReply};
use super::unevaluated::CountUnevaluated;
use super::usage::{
    DeviceUsagePage, NodeSliSample, ReadDeviceUsage, ReadSloStatus, ReadSloTotals, ReadUsage, ReadUsageWithDevices,
    RecordUsage, SampleSlis, ScanDeviceUsage,
};
use super::{NodeRequest, RequestService};
use crate::admin::{AdminRejection, AnyAdminResponse};
use crate::api::{
    AlarmPage, DeadLetterCounts, DeadLetterPage, DeviceCount, DevicePage, ErasureRecord, ErasureSearchPage, FeedExtent,
    FeedPage, FeedbackPage, FoundPage, GroupAggregates, JobExecutionPage, ListenerAddresses, LivePage, ManifestPage,
    MessagePage, MessagesTaken, NotificationPage, PurgeStatus, ReceiptState, ReplicaFindings, ReplicaStateDigest,
    RuleNodeStats, ScrubReport, SortedPage, StoredIdentities, StoredTelemetryPage, TelemetryPage, TelemetryScanPage,
    UsageReport,
};
use crate::audit::AuditReadResponse;
use crate::catalog::jobs::JobTotals;
use crate::freshness::FreshnessReport;
use crate::metrics_history::{MetricsSample, ResourceSample};
use crate::one_of::one_of;
use crate::quota::NodeUsage;
use crate::raft::membership::GroupMembership;
use crate::router::protocol::WireFormat;
use crate::slo::{history::SloKey, SloStatus};
use crate::transport::TrafficClass;

macro_rules! requests {
    ($($request:ident,)*) => {
        one_of! {
            /// Any [`NodeRequest`].
            AnyRequest { $($request($request),)* }
        }

        impl AnyRequest {
            /// Calls [`NodeRequest::handle`]. Boxed, because every crate that awaits an `async fn` compiles it again,
            /// together with everything that it awaits.
            #[inline(never)]
            pub fn answer(self, service: &RequestService) -> BoxFuture<'_, RpcResult> {
                match self {
                    $(Self::$request(request) => Box::pin(async move {
                        request.handle(service).await.map(AnyResponse::from)
                    }),)*
                }
            }
        }
    };
}

requests! {
    ReadTelemetry,
    ListDevices,
    ReadReceipt,
    MarkDigest,
    GetDigest,
    GetNodeReport,
    ChangeCatalog,
    SendState,
    ListAckedEntries,
    StartScrub,
    ReadLiveEvents,
    ReadDeviceMessages,
    ReadFeedback,
    TakeDeviceMessages,
    ListMemberships,
    ApplyMembershipStep,
    GetShardHolders,
    AdminCall,
    AuditedAdminCall,
    AuditedCatalogChange,
    WriteAuditRecords,
    ReadAudit,
    GetTenantUsage,
    StartFlush,
    GetCatalogReadIndex,
    FindDevices,
    TallyJobs,
    LowestRolloutPositions,
    ListJobExecutions,
    ListStoredImages,
    ReadImage,
    CountDevices,
    ReadFeed,
    UpdateGroupOffsets,
    ListGroups,
    GetListenerAddresses,
    ListAlarms,
    ListNotifications,
    SumGroups,
    GetRuleStatus,
    GetMetricsHistory,
    AwaitRules,
    ReportFreshness,
    TallyForDriver,
    ChangeDeadLetters,
    ListDeadLetters,
    CountDeadLetters,
    SetDeliveryError,
    ListDeliveryErrors,
    CountUnevaluated,
    ReachableLeaders,
    CommitSession,
    ReadSessionOwner,
    CheckGroupInactive,
    CommitIfUnchanged,
    CommitManifest,
    ReadManifest,
    ReadFeedExtent,
    ScanTelemetry,
    GetErasureCutoff,
    CommitBarrier,
    ApplyErasureStep,
    SearchReplica,
    ReadErasures,
    PurgeFiles,
    ReadTenantReceipt,
    StampCall,
    RequestBatch,
    ListEdgeLinks,
    InvokeThroughEdge,
    ScanEdgeScope,
    ListFormerDevices,
    GetSecurityReport,
    ListModules,
    RecordUsage,
    ReadUsage,
    ScanDeviceUsage,
    SampleSlis,
    ReadSloStatus,
    ReadDeviceUsage,
    GetResourceSamples,
    GetProgressReport,
    AdvanceSizeCutoff,
    ControlNode,
    PollDeviceTrace,
    GetDependencyReport,
    CountExcess,
    AwaitSettings,
    FindSpellings,
    SearchReplicaForAll,
    ListStoredIdentities,
    InspectReplica,
    ReadTelemetryPacks,
    GetOldestArchiveReader,
    StartArchiveDeletions,
    GetErasureVersion,
    ScanChildren,
    ScanMirrors,
    ReadUsageWithDevices,
    SortDevices,
    ReadDevices,
    ReadSloTotals,
    SampleProbes,
    CountOverdue,
    ScanAliases,
}

one_of! {
    /// The response to any [`NodeRequest`].
    AnyResponse {
        Telemetry(TelemetryPage),
        Devices(DevicePage),
        Receipt(ReceiptState),
        Index(u64),
        Digest(ReplicaStateDigest),
        Report(NodeReport),
        Done(()),
        Acked(Vec<AckedEntry>),
        Scrub(ScrubReport),
        Live(LivePage),
        Messages(MessagePage),
        Feedback(FeedbackPage),
        MessagesTaken(MessagesTaken),
        Memberships(Vec<GroupMembership>),
        Holders(BTreeSet<NodeId>),
        Refused(RequestRejection),
        Admin(Result<AnyAdminResponse, AdminRejection>),
        Audit(AuditReadResponse),
        Used(NodeUsage),
        Tallies(Vec<JobTotals>),
        RolloutPositions(RolloutPositions),
        JobExecutions(JobExecutionPage),
        StoredImages(Vec<ImageId>),
        ImageChunk(ImageChunk),
        Found(FoundPage),
        DeviceCount(DeviceCount),
        Feed(FeedPage),
        FeedGroups(ConsumerGroupList),
        ListenerAddresses(ListenerAddresses),
        Alarms(AlarmPage),
        Notifications(NotificationPage),
        GroupSums(GroupAggregates),
        RuleStats(RuleNodeStats),
        MetricsSamples(Vec<MetricsSample>),
        Freshness(FreshnessReport),
        DriverReport(DriverReport),
        DeadLetters(DeadLetterPage),
        DeadLetterCounts(DeadLetterCounts),
        DeliveryErrors(DeliveryErrors),
        Unevaluated(Vec<SkipCount>),
        SessionOwner(SessionOwner),
        Manifest(ManifestPage),
        FeedExtent(FeedExtent),
        TelemetryScan(TelemetryScanPage),
        ErasureSearch(ErasureSearchPage),
        Erasures(Vec<ErasureRecord>),
        Purge(PurgeStatus),
        Stamp(StampReply),
        Batch(BatchResults),
        EdgeLinks(EdgeLinkList),
        EdgeMethod(EdgeMethodResult),
        EdgeScope(EdgeScope),
        FormerDevices(FormerDevices),
        Security(NodeSecurityReport),
        ModuleList(ModuleList),
        MeteredUsage(UsageReport<crate::api::UsageCounts>),
        DeviceUsage(DeviceUsagePage),
        Slis(NodeSliSample),
        UsageByDevice(BTreeMap<actors::id::DeviceId, actors::usage::DeviceUsage>),
        SloStatuses(BTreeMap<SloKey, SloStatus>),
        ResourceSamples(Vec<ResourceSample>),
        Progress(NodeProgressReport),
        Control(ControlReply),
        DeviceTrace(DeviceTraceBatch),
        Dependencies(DependencyReport),
        Excess(ExcessPage),
        Spellings(IdSpellings),
        StoredIdentities(StoredIdentities),
        ReplicaFindings(ReplicaFindings),
        StoredTelemetry(StoredTelemetryPage),
        Children(ChildPage),
        SloTotals(Vec<Vec<crate::slo::history::SloTotals>>),
        UsageWithDevices(UsageReport),
        Sorted(SortedPage),
        Probes(NodeProbeSample),
        Overdue(OverdueCounts),
    }
}

impl AnyRequest {
    /// The connection class for this request. Large, low-priority transfers must not delay other requests.
    pub fn class(&self) -> TrafficClass {
        match self {
            Self::ReadImage(_) => TrafficClass::Snapshot,
            _ => TrafficClass::Device,
        }
    }
}

pub type RpcResult = Result<AnyResponse, CallError>;

/// The reason why a request was rejected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestRejection(pub String);

impl From<Result<(), RequestRejection>> for AnyResponse {
    fn from(done: Result<(), RequestRejection>) -> Self {
        done.map_or_else(Self::Refused, Self::Done)
    }
}

impl TryFrom<AnyResponse> for Result<(), RequestRejection> {
    type Error = AnyResponse;

    fn try_from(response: AnyResponse) -> Result<Self, AnyResponse> {
        match response {
            AnyResponse::Done(()) => Ok(Ok(())),
            AnyResponse::Refused(refused) => Ok(Err(refused)),
            other => Err(other),
        }
    }
}

/// Response fields added after the original encoding was frozen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RpcResponseExtension {
    /// [`actors::device::DeviceView::messages`] of a page of devices.
    messages: Vec<u32>,
}

impl WireFormat {
    pub fn encode_response(self, result: &RpcResult) -> Vec<u8> {
        let mut out = codec::encode(result);
        if self == Self::Extended {
            let messages = match result {
                Ok(AnyResponse::Devices(page)) => page.devices.iter().map(|device| device.messages).collect(),
                _ => Vec::new(),
            };
            codec::encode_into(&mut out, &RpcResponseExtension { messages });
        }
        out
    }

    pub fn decode_response(self, bytes: &[u8]) -> Result<RpcResult, CodecError> {
        match self {
            Self::Original => codec::decode(bytes),
            Self::Extended => codec::decode(bytes).map(|(mut result, more): (RpcResult, RpcResponseExtension)| {
                if let Ok(AnyResponse::Devices(page)) = &mut result {
                    let counted = page.devices.iter_mut().zip(more.messages);
                    counted.for_each(|(device, messages)| device.messages = messages);
                }
                result
            }),
        }
    }
}
