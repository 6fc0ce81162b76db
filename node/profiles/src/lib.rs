//! Device profiles: files that map the topics of a finished device to telemetry, twin, presence, messages and methods
//! (`docs/internals/adr/0155`).
//!
//! Everything here is pure. [`Profile::interpret`] tells what a publish means, and the `render_` methods produce the
//! topic and payload of a downlink. A topic never selects the device: it can name only a child, and the caller checks
//! that the device is that child's gateway.

mod bindings;
mod built_in;
mod compile;
mod downlink;
mod downlink_template;
mod explain;
mod expression;
mod names;
mod pattern;
mod payload_template;
mod sparkplug;
mod table;
#[cfg(test)]
mod tests;
mod uplink;

use std::sync::Arc;

pub use actors::payload::sparkplug::NAME_PROPERTY;
pub use actors::payload::TOPIC_PROPERTY;
pub use bindings::Bindings;
pub use built_in::{built_in, BUILT_IN_NAMES};
pub use downlink::{Downlink, DownlinkContext, DownlinkError, DownlinkKind, PendingReply, TwinReply};
pub use explain::Explanation;
pub use names::{child_id, child_name, stream_name};
pub use sparkplug::{SparkplugKind, SparkplugTopic};
pub use table::ProfileError;
pub use uplink::{problem_property, TelemetryFields, Uplink, UplinkAction, UplinkProblem};

use downlink_template::DownlinkTemplate;
use expression::{BodyProjection, Expression};
use pattern::TopicPattern;

/// Maximum number of `[[publish]]` entries per profile.
pub const ENTRIES_MAX: usize = 32;
pub const SOURCE_BYTES_MAX: usize = 32 * 1024;

/// A compiled profile.
#[derive(Debug)]
pub struct Profile {
    source: String,
    description: String,
    is_sparkplug: bool,
    rejects_unmatched: bool,
    registers_children: bool,
    has_children: bool,
    entries: Vec<PublishEntry>,
    /// The topic variables whose first value is kept in [`Bindings`].
    session_variables: Vec<String>,
    messages: Option<DownlinkTemplate>,
    desired: Option<DownlinkTemplate>,
    methods: Option<DownlinkTemplate>,
}

/// A `[[publish]]` entry.
#[derive(Debug)]
struct PublishEntry {
    line: usize,
    topics: Vec<TopicPattern>,
    to: PublishDestination,
    when: Option<Expression>,
    child: Option<Expression>,
    time: Option<Expression>,
    /// The parts of the message ID.
    message_id: Vec<Expression>,
    rid: Option<Expression>,
    select: Option<Expression>,
    status: Option<Expression>,
    if_version: Option<Expression>,
    stream: Option<TopicPattern>,
    /// Its own `reply`, or `[twin]`.
    reply: Option<Arc<DownlinkTemplate>>,
    projection: BodyProjection,
}

/// The value of `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PublishDestination {
    Telemetry,
    Reported,
    TwinGet,
    MethodResponse,
    Presence,
    Ignore,
}

impl Profile {
    pub fn source(&self) -> &str {
        &self.source
    }

    pub fn description(&self) -> &str {
        &self.description
    }

    /// The number of `[[publish]]` entries.
    pub fn entries(&self) -> usize {
        self.entries.len()
    }

    /// Whether unknown children are registered under the gateway.
    pub fn registers_children(&self) -> bool {
        self.registers_children
    }

    /// Whether a publish can name a child.
    pub fn has_children(&self) -> bool {
        self.has_children
    }

    /// Whether the Sparkplug B code handles publishes before the entries do.
    pub fn is_sparkplug(&self) -> bool {
        self.is_sparkplug
    }
}
