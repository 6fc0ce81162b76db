//! The types that edge nodes add to the device state machine (`docs/internals/adr/0098`).
//!
//! A device that is assigned to an edge has two actors: the authoritative one *upstream*, and a *mirror* on the edge.
//! The mirror turns its events into [`EdgeRecord`]s, which the upstream actor validates like commands. The decisions are
//! in `device::decide::edge`.

mod alarm_summary;
mod command;
mod deferred;
mod directory;
mod instances;
mod order;
mod outbound;
mod record;
mod sent;
mod state;
mod withheld;

pub use alarm_summary::AlarmSummary;
pub use command::{
    DeviceExtras, DeviceSnapshot, DeviceSync, EdgeCommand, EdgeDeviceState, RecordOffer, RecordUpload, UpstreamMessage,
    WholeSync,
};
pub use deferred::DeferredRecord;
pub(crate) use deferred::{defer_rule_records, release_deferred_record};
pub use directory::{EdgeContact, EdgeDirectory, EdgeOptions};
pub use instances::{instance_of, EdgeInstances, InstanceClaim, InstanceRank};
pub(crate) use order::CLOCK_TOLERANCE_MS;
pub use order::{Excursion, MessageMarker, OrderedReading, OrderedReplay, ReadingPosition, RuleOrder};
pub(crate) use outbound::{affects_mirror, check_local_change, outbound_event, reported_event};
pub use outbound::{LocalEdge, OutboundPolicy};
pub use record::{AlarmRecord, EdgeQueue, EdgeRecord, Presence, RecordBody, StateRecord, TwinProposal};
pub use sent::{RuleSelectors, SentRule, SentTags, SentVersions};
pub use state::{
    AlarmRequest, DeviceMirror, EdgeEvent, EdgeExtension, EdgeIdentity, EdgeState, FormerEdge, Inheritance, LocalValue,
    MirrorExtension, OutboundRecord, TwinConflict, UploadCursor, RETIRED_RUNS_MAX,
};
pub use withheld::{EvaluatedMessages, WithheldSender, WithheldTelemetry};

/// The property with the time at which the edge stored a message.
pub const EDGE_TIME_PROPERTY: &str = "hf-edge-time";
/// Marks an alarm that has ended upstream, because the edge has raised another one in its place.
pub(crate) const LOST_ALARM_NOTE: &str = "the edge has lost the state of this alarm";
/// Maximum number of devices of one edge, including the children of its gateway devices.
pub const EDGE_DEVICES_MAX: usize = 10_000;
/// The `cause` that rules see when an edge has lost its uplink, and the name of the rule that raises the alarm.
pub const EDGE_OFFLINE: &str = "edge-offline";
