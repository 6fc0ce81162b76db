//! The requests of an edge and their responses. Edges are upgraded long after upstream, so the protocol has its own
//! version: append variants, and raise [`VERSION`] for any other change.

mod offer;
mod position;
mod whole;

use actors::device::Refusal;
use actors::edge::{DeviceSnapshot, EdgeQueue};
use actors::id::{DeviceId, ImageId};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;
use cluster::api::{MethodResult, RecordTotal};
use cluster::catalog::DefinitionKind;
use cluster::edge_links::EdgeNotices;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::trust_protocol::{TrustReport, TrustRequest};

pub use cluster::replica::OutboxRow;
pub use offer::{ClockError, Offer, OfferResponse, ParkedDevice, RecordLane, RefusalReason, ReplayOutcome};
pub use position::UploadPosition;
pub use whole::{RuleHealth, WholeFetch, WholeFetchResponse};

use crate::remote::{EdgeErasure, LogQuery, RequestedSettings, SettingsReport};

/// The first byte of every request.
pub const VERSION: u8 = 1;
/// The longest wait of a poll. Proxies commonly close a connection that is idle for 60 s.
pub const POLL_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(30);
/// The largest request that upstream reads, before and after decompression.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;
/// The largest [`EdgeReport`] that upstream accepts, as JSON.
pub const REPORT_BYTES_MAX: usize = 8 * 1024;
/// Devices per [`EdgeRequest::Fetch`].
pub const FETCH_DEVICES_MAX: usize = 256;
/// Earlier times come from a clock that was not set: the start of 2026.
pub const EARLIEST: Timestamp = cluster::CLOCK_EARLIEST;

/// Each variant names the `T` of its response, a `Result<T, EdgeError>`. All are safe to repeat.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum EdgeRequest {
    /// [`Enrollment`]. Binds the key of the connection to the edge.
    Enroll { token: [u8; 32] },
    /// [`PollResponse`].
    Poll(Poll),
    /// [`UploadResponse`].
    Upload { era: u64, rows: Vec<UploadRow> },
    /// `Option<Vec<ScopeEntry>>`; `None` if the list has this digest.
    Scope { digest: u64 },
    /// `Vec<FetchResult>`, for the first devices.
    Fetch(Vec<DeviceFetch>),
    /// `Option<Vec<EdgeDefinition>>`; `None` if the list has this digest.
    Definitions { digest: u64 },
    /// `Bytes`, of an artifact that the desired properties of `device` name.
    Image { device: DeviceId, id: ImageId, offset: u64 },
    /// `()`.
    MethodResponse { call: u64, result: MethodResult },
    /// `()`. Makes the node answer the open poll now. Only in an envelope.
    EndPoll,
    /// [`OfferResponse`]. Replaces `Upload`.
    Offer(Offer),
    /// Like `Scope`, with the children of gateway devices and module identities. Only in an envelope, like the next.
    WholeScope { digest: u64 },
    /// [`WholeFetchResponse`]. Replaces `Fetch`.
    /// It fails in another era, because the edge would take a rollback for an operator's change.
    FetchWhole { era: u64, devices: Vec<WholeFetch> },
    /// See [`TrustRequest`].
    Trust(TrustRequest),
    /// [`UploadPosition`], as upstream had it at the start of this era. It fails in another era.
    Position { era: u64 },
}

/// What an operator asks a connected edge to do. Sent as JSON, like the response that each variant names, which may
/// have [`cluster::api::METHOD_BYTES_MAX`] bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EdgeOperation {
    /// `String`.
    ReadLog(LogQuery),
    /// `()`. The next report has the outcome.
    Configure(RequestedSettings),
    /// `bool`: whether the erasure has finished on the edge.
    Erase(Box<EdgeErasure>),
    /// [`ReplayOutcome`]. Offers the parked records of a device, or of all, again. With `discard`, those that upstream
    /// still refuses are deleted.
    Replay { device: Option<DeviceId>, discard: bool },
    /// Does nothing. Like any call it ends the poll, so the edge sends its current status.
    Report,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrollment {
    pub tenant: String,
    pub is_production: bool,
    /// The certificates of the CAs that issue device certificates, as PEM.
    pub device_ca: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poll {
    pub id: u64,
    /// The preceding poll, if its response has arrived.
    pub previous: Option<u64>,
    pub wait_ms: u64,
    /// [`PollResponse::definitions`] as the edge knows it.
    pub definitions: u64,
    /// The age of the oldest record that is not uploaded.
    pub lag_ms: u64,
    /// An [`EdgeReport`] as JSON. In an envelope, it is empty if it is that of `previous`.
    pub report: String,
}

/// What an edge reports about itself. Sent and stored as JSON, so fields can be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EdgeReport {
    pub version: String,
    /// `None` if the edge supports neither settings, logs nor erasures from upstream.
    pub settings: Option<SettingsReport>,
    pub devices: u64,
    /// The limit in effect, which the disk may keep below the configured one.
    pub buffer_bytes: u64,
    pub configured_buffer_bytes: u64,
    /// The backlog, in the order of [`EdgeQueue::ALL`].
    pub queues: [RecordTotal; 4],
    pub oldest_unsent_at: Option<Timestamp>,
    pub uploaded: u64,
    pub dropped: u64,
    /// Buffered records that were lost to damage on the edge's disk.
    pub damaged: u64,
    pub rejected: u64,
    /// See [`cluster::api::OutboxExtension`].
    pub parked: RecordTotal,
    pub erased: u64,
    pub discarded: u64,
    pub lost_in_restore: u64,
    /// Upstream keeps the stored one until the edge knows the current era.
    pub position: Option<UploadPosition>,
    /// Those with the most parked records.
    pub parked_devices: Vec<ParkedDevice>,
    /// The [`OfferResponse::erasures`] for which the parked records were checked.
    pub erasures: Option<u64>,
    /// Whether `holdfast edge agent` has reported recently.
    pub has_agent: bool,
    pub trust: TrustReport,
    /// Whether the edge has applied all upstream changes that it knows of.
    pub is_synchronized: bool,
    pub problems: Vec<String>,
    /// Whether it can send [`EdgeRequest::FetchWhole`].
    pub mirrors_children: bool,
    /// Only those with a fault.
    pub rules: Vec<RuleHealth>,
    /// Set by upstream from [`actors::level::Level::UNATTENDED_EDGES`] on, as long as it is a problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub empty_disk: Option<EmptyDiskStart>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmptyDiskStart {
    pub at: Timestamp,
    /// The records that the last report from the previous disk listed as not uploaded.
    pub backlog: u64,
}

impl EdgeReport {
    /// Omits the last rules and problems if upstream would reject the report for its size.
    pub(crate) fn shorten(&mut self) {
        // Upstream may add problems.
        while serde_json::to_vec(self).is_ok_and(|json| json.len() > REPORT_BYTES_MAX - 768) {
            if self.rules.pop().is_none() && self.problems.pop().is_none() {
                return;
            }
        }
    }

    pub fn backlog(&self) -> RecordTotal {
        let sum = |part: fn(&RecordTotal) -> u64| self.queues.iter().map(part).fold(0, u64::saturating_add);
        RecordTotal {
            records: sum(|it| it.records),
            bytes: sum(|it| it.bytes),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PollResponse {
    pub now: Timestamp,
    /// See [`actors::edge::DeviceSync::era`].
    pub era: u64,
    /// Changes with the tenant's edge rules, their tables, and its profiles; 0 if it has neither rules nor profiles.
    pub definitions: u64,
    pub notices: EdgeNotices,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadRow {
    pub queue: EdgeQueue,
    /// Added to the times of the records, if the edge's clock was wrong.
    pub correction_ms: i64,
    pub row: OutboxRow,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadResponse {
    /// How many of the rows were processed. The tenant's quota may defer the others.
    pub rows: usize,
    /// Messages and reports that will never be accepted.
    pub rejected: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceFetch {
    pub device: DeviceId,
    /// `created_at` and `last_message` of the [`actors::edge::DeviceMirror`], if there is one.
    pub known: Option<(Timestamp, u64)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FetchResult {
    /// With the artifacts that its desired properties name, and their sizes.
    Device(Box<DeviceSnapshot>, Vec<(ImageId, u64)>),
    /// The device does not exist, or is not assigned to this edge.
    OutOfScope,
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeDefinition {
    pub kind: DefinitionKind,
    pub name: String,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum EdgeError {
    /// The edge is not allowed to connect until an operator acts.
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    /// A retry may succeed, possibly at another node.
    #[error("{0}")]
    Unavailable(String),
}

impl From<CallError> for EdgeError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(refusal) if refusal != Refusal::TenantInactive => Self::Invalid(refusal.to_string()),
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<std::io::Error> for EdgeError {
    fn from(error: std::io::Error) -> Self {
        Self::Unavailable(format!("a disk operation failed: {error}"))
    }
}

impl EdgeRequest {
    pub fn encode(&self) -> Bytes {
        codec::encode(&(VERSION, self)).into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, EdgeError> {
        let request = bytes
            .strip_prefix(&[VERSION])
            .and_then(|request| codec::decode(request).ok());
        request.ok_or_else(|| {
            EdgeError::Invalid(format!(
                "upstream supports only version {VERSION} of the edge protocol; upgrade it before its edges"
            ))
        })
    }
}

pub fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, EdgeError> {
    codec::decode(bytes)
        .map_err(|error| EdgeError::Invalid(format!("failed to decode a response from upstream: {error}")))?
}

#[cfg(test)]
mod tests {
    use actors::device::TelemetryMessage;
    use actors::edge::{EdgeRecord, RecordBody};
    use rand::{Rng, SeedableRng};

    use super::*;

    fn upload() -> EdgeRequest {
        let message = TelemetryMessage {
            body: b"1".to_vec(),
            ..TelemetryMessage::default()
        };
        let record = EdgeRecord {
            device: DeviceId::parse("a").unwrap(),
            at: Timestamp(9),
            body: RecordBody::Telemetry(message),
        };
        let mut row = OutboxRow {
            run: 7,
            first: 8,
            at: record.at,
            records: Vec::new(),
        };
        actors::feed::append(&mut row.records, |out| codec::encode_into(out, &record));
        EdgeRequest::Upload {
            era: 6,
            rows: vec![UploadRow {
                queue: EdgeQueue::Low,
                correction_ms: 0,
                row,
            }],
        }
    }

    #[test]
    fn an_upload_of_version_1_is_understood() {
        let bytes = [
            1, 2, 6, 1, 3, 0, 7, 8, 9, 15, 11, 0, 0, 0, 1, b'a', 9, 0, 0, 0, 0, 0, 0, 1, b'1',
        ];
        assert_eq!(EdgeRequest::decode(&bytes), Ok(upload()));
        assert!(EdgeRequest::decode(&[&[2], &bytes[1..]].concat()).is_err());
    }

    #[test]
    fn a_poll_of_version_1_and_its_response_keep_their_bytes() {
        let poll = EdgeRequest::Poll(Poll {
            id: 9,
            previous: Some(8),
            wait_ms: 7,
            definitions: 6,
            lag_ms: 5,
            report: "{}".to_owned(),
        });
        assert_eq!(EdgeRequest::decode(&[1, 1, 9, 1, 8, 7, 6, 5, 2, b'{', b'}']), Ok(poll));
        let response = PollResponse {
            now: Timestamp(9),
            era: 8,
            definitions: 7,
            notices: EdgeNotices::default(),
        };
        assert_eq!(codec::encode(&Ok::<_, EdgeError>(response)), [0, 9, 8, 7, 0, 0, 0]);
    }

    #[test]
    fn a_damaged_request_is_rejected_or_decodes_consistently() {
        let mut random = rand::rngs::StdRng::seed_from_u64(40);
        for _ in 0..20_000 {
            let mut bytes = upload().encode().to_vec();
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(1..bytes.len());
                bytes[at] = random.random();
            }
            let _ = codec::decode::<EdgeRecord>(&bytes[14..]);
            if let Ok(request) = EdgeRequest::decode(&bytes) {
                assert_eq!(EdgeRequest::decode(&request.encode()), Ok(request));
            }
        }
    }
}
