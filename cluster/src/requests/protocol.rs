//! How questions and answers travel: each as a variant of one enum, whose place in it is the first of its bytes.
//!
//! Nodes of two versions work together during an upgrade: variants are appended, never moved, and `protocol.txt` holds
//! the bytes that other versions send.

use std::collections::BTreeSet;

use actors::id::{ImageId, NodeId};
use actors::ports::CallError;
use actors::rules::SkipCount;
use actors::wire::codec::{self, CodecError};
use serde::{Deserialize, Serialize};

use super::alarms::{AwaitRules, ListAlarms, ListNotices, WatchOf};
use super::catalog::{
    AskAdmin, AskAdminFor, ChangeCatalog, ChangeCatalogFor, Holders, HowFar, ReadAudit, ReportFreshness, WriteNotes,
};
use super::consumer_sessions::{CommitSession, ReadSessionOwner, SessionOwner};
use super::dead_letters::{ChangeDeadLetters, CountDeadLetters, ListDeadLetters};
use super::delivery_errors::{DeliveryErrors, ListDeliveryErrors, SetDeliveryError};
use super::devices::{
    CountDevices, Feedback, FindDevices, HandOver, ListDevices, Live, Messages, ReadReceipt, Telemetry,
};
use super::feed::{CheckGroupInactive, GroupsTold, ListGroups, MoveGroup, ReadFeed};
use super::groups::SumGroups;
use super::images::{HeldImages, ImagePiece, ReadImage};
use super::jobs::{DriverReport, ListShares, LowestPlaces, Places, TallyForDriver, TallyJobs};
use super::node::{Flush, LookBack, NodeReport, ReachableLeaders, Report, Scrub, TellDoors, Used};
use super::replicas::{Acked, AckedBy, DigestAt, MarkDigest, Memberships, SendState, TakeStep};
use super::unevaluated::CountUnevaluated;
use super::{Request, Service};
use crate::admin::{AdminDone, Denied};
use crate::api::{
    AlarmPage, DeviceCount, DevicePage, Doors, FeedPage, FeedbackPage, FoundPage, GroupSums, LivePage, MessagePage,
    MessagesTaken, NoticePage, ReceiptState, ReplicaDigest, RuleWatch, ScrubReport, SharePage, TelemetryPage,
};
use crate::api::{DeadLetterCounts, DeadLetterPage};
use crate::audit::AuditTold;
use crate::catalog::jobs::Tally;
use crate::figures::Figures;
use crate::freshness::FreshnessReport;
use crate::one_of::one_of;
use crate::quota::NodeUse;
use crate::raft::membership::Membership;
use crate::router::protocol::Form;
use crate::transport::Class;

macro_rules! requests {
    ($($request:ident,)*) => {
        one_of! {
            /// Any [`Request`].
            Ask { $($request($request),)* }
        }

        impl Ask {
            /// # Errors
            /// As [`Request::answer`].
            pub async fn answer(self, service: &Service) -> AskResult {
                // Boxed, or whoever asks anything would contain the futures of all requests.
                match self {
                    $(Self::$request(request) => Box::pin(request.answer(service)).await.map(Told::from),)*
                }
            }
        }
    };
}

requests! {
    Telemetry,
    ListDevices,
    ReadReceipt,
    MarkDigest,
    DigestAt,
    Report,
    ChangeCatalog,
    SendState,
    AckedBy,
    Scrub,
    Live,
    Messages,
    Feedback,
    HandOver,
    Memberships,
    TakeStep,
    Holders,
    AskAdmin,
    AskAdminFor,
    ChangeCatalogFor,
    WriteNotes,
    ReadAudit,
    Used,
    Flush,
    HowFar,
    FindDevices,
    TallyJobs,
    LowestPlaces,
    ListShares,
    HeldImages,
    ReadImage,
    CountDevices,
    ReadFeed,
    MoveGroup,
    ListGroups,
    TellDoors,
    ListAlarms,
    ListNotices,
    SumGroups,
    WatchOf,
    LookBack,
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
}

one_of! {
    /// The answer to any [`Request`].
    Told {
        Telemetry(TelemetryPage),
        Devices(DevicePage),
        Receipt(ReceiptState),
        Index(u64),
        Digest(ReplicaDigest),
        Report(NodeReport),
        Done(()),
        Acked(Vec<Acked>),
        Scrub(ScrubReport),
        Live(LivePage),
        Messages(MessagePage),
        Feedback(FeedbackPage),
        MessagesTaken(MessagesTaken),
        Memberships(Vec<Membership>),
        Holders(BTreeSet<NodeId>),
        Refused(Refused),
        Admin(Result<AdminDone, Denied>),
        Audit(AuditTold),
        Used(NodeUse),
        Tallies(Vec<Tally>),
        Places(Places),
        Shares(SharePage),
        HeldImages(Vec<ImageId>),
        ImagePiece(ImagePiece),
        Found(FoundPage),
        DeviceCount(DeviceCount),
        Feed(FeedPage),
        FeedGroups(GroupsTold),
        Doors(Doors),
        Alarms(AlarmPage),
        Notices(NoticePage),
        GroupSums(GroupSums),
        RuleWatch(RuleWatch),
        Figures(Vec<Figures>),
        Freshness(FreshnessReport),
        DriverReport(DriverReport),
        DeadLetters(DeadLetterPage),
        DeadLetterCounts(DeadLetterCounts),
        DeliveryErrors(DeliveryErrors),
        Unevaluated(Vec<SkipCount>),
        SessionOwner(SessionOwner),
    }
}

impl Ask {
    /// Over which connection it travels: what is large and can wait keeps nothing else waiting.
    pub fn class(&self) -> Class {
        match self {
            Self::ReadImage(_) => Class::Snapshot,
            _ => Class::Device,
        }
    }
}

pub type AskResult = Result<Told, CallError>;

/// Why something was not done.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Refused(pub String);

impl From<Result<(), Refused>> for Told {
    fn from(done: Result<(), Refused>) -> Self {
        done.map_or_else(Self::Refused, Self::Done)
    }
}

impl TryFrom<Told> for Result<(), Refused> {
    type Error = Told;

    fn try_from(told: Told) -> Result<Self, Told> {
        match told {
            Told::Done(()) => Ok(Ok(())),
            Told::Refused(refused) => Ok(Err(refused)),
            other => Err(other),
        }
    }
}

/// What answers have gained since their bytes were fixed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToldMore {
    /// [`actors::device::DeviceView::messages`] of a page of devices.
    messages: Vec<u32>,
}

impl Form {
    pub fn encode_told(self, result: &AskResult) -> Vec<u8> {
        let mut out = codec::encode(result);
        if self == Self::More {
            let messages = match result {
                Ok(Told::Devices(page)) => page.devices.iter().map(|device| device.messages).collect(),
                _ => Vec::new(),
            };
            codec::encode_into(&mut out, &ToldMore { messages });
        }
        out
    }

    /// # Errors
    /// As [`codec::decode`].
    pub fn decode_told(self, bytes: &[u8]) -> Result<AskResult, CodecError> {
        match self {
            Self::First => codec::decode(bytes),
            Self::More => codec::decode(bytes).map(|(mut result, more): (AskResult, ToldMore)| {
                if let Ok(Told::Devices(page)) = &mut result {
                    let counted = page.devices.iter_mut().zip(more.messages);
                    counted.for_each(|(device, messages)| device.messages = messages);
                }
                result
            }),
        }
    }
}
