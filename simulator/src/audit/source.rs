//! The audit's data source for stored messages and twins: the HTTP API, or a test double.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::decoding::ReadBackDecoding;
use super::telemetry::ReadBackMessage;
use super::twin::FinalSection;
use crate::drive::ingest::escape;
use crate::drive::Endpoints;
use crate::history::digest;
use crate::run::api::{SimApiClient, SimApiError};

/// Messages per page; the API maximum.
const PAGE_SIZE: usize = 1_000;
/// Allowed clock skew between a node and the simulator when a device starts, in µs. With a larger value, an earlier run
/// of the same scenario could be mistaken for this one.
pub const CLOCK_SKEW_US: u64 = 5_000_000;

/// Identifies a device by tenant and ID.
#[derive(Clone, Copy, Debug)]
pub struct AuditedDevice<'a> {
    /// `None` means the default tenant.
    pub tenant: Option<&'a str>,
    pub id: &'a str,
}

/// Formats as `lamp` or `lamp@acme`.
impl fmt::Display for AuditedDevice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id)?;
        self.tenant.map_or(Ok(()), |tenant| write!(f, "@{tenant}"))
    }
}

/// The fields of a device's registration that the audit needs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AuditedRegistration {
    /// The first retained sequence number; 1 unless retention removed older messages.
    pub first_seq: u64,
    /// Registration time by a node's clock, in real µs since the start of the run; 0 if earlier or unknown.
    pub created_us: u64,
    /// The registration's ETag as a number; 0 if it is not known.
    pub etag: u64,
}

/// The final state of both twin sections.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FinalTwin {
    pub desired: FinalSection,
    pub reported: FinalSection,
}

/// Read access to the data that the cluster stored.
pub trait AuditSource: Send + Sync {
    /// Returns `None` if the device is not registered.
    fn registration(
        &self,
        device: AuditedDevice<'_>,
    ) -> impl Future<Output = Result<Option<AuditedRegistration>, SimApiError>> + Send;

    /// Returns the messages after sequence number `after`, in order. An empty page marks the end.
    fn telemetry(
        &self,
        device: AuditedDevice<'_>,
        after: u64,
    ) -> impl Future<Output = Result<Vec<ReadBackMessage>, SimApiError>> + Send;

    fn twins(&self, device: AuditedDevice<'_>) -> impl Future<Output = Result<Option<FinalTwin>, SimApiError>> + Send;
}

/// Reads from a cluster over HTTP.
pub struct HttpAuditSource {
    api: SimApiClient,
    deadline: Duration,
    /// Start of the audited run, in µs since the Unix epoch; 0 if unknown.
    start_unix_us: u64,
    /// Duration of the run, in µs.
    duration_us: u64,
}

impl HttpAuditSource {
    pub fn new(endpoints: &Endpoints, deadline: Duration) -> Result<Self, SimApiError> {
        Ok(Self {
            api: SimApiClient::new(endpoints)?,
            deadline,
            start_unix_us: 0,
            duration_us: 0,
        })
    }

    /// Sets the run's start (µs since the Unix epoch) and duration, which classify messages as stored before or during
    /// the run.
    pub fn with_run_window(self, start_unix_us: u64, duration_us: u64) -> Self {
        Self {
            start_unix_us,
            duration_us,
            ..self
        }
    }
}

#[derive(Deserialize)]
struct DeviceRecordBody {
    #[serde(default)]
    created_at: String,
    #[serde(default)]
    etag: String,
    #[serde(default)]
    telemetry: Option<DeviceTelemetry>,
}

#[derive(Deserialize)]
struct DeviceTelemetry {
    #[serde(default)]
    first_seq: u64,
}

#[derive(Deserialize)]
struct StoredTelemetryPage {
    items: Vec<StoredTelemetryItem>,
}

#[derive(Deserialize)]
struct StoredTelemetryItem {
    seq: u64,
    #[serde(default)]
    enqueued_at: String,
    #[serde(default)]
    message_id: Option<String>,
    #[serde(default, deserialize_with = "given")]
    body: Option<Box<RawValue>>,
    #[serde(default)]
    body_base64: Option<String>,
    #[serde(default)]
    content_type: Option<String>,
    #[serde(default)]
    format: Option<String>,
    #[serde(default)]
    decode_error: Option<String>,
}

/// Deserializes a present body as `Some`, even if it is `null`.
fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(deserializer).map(Some)
}

#[derive(Deserialize)]
struct AuditedTwinBody {
    desired: serde_json::Value,
    reported: serde_json::Value,
    versions: AuditedTwinVersions,
}

#[derive(Deserialize)]
struct AuditedTwinVersions {
    desired: u64,
    reported: u64,
}

impl StoredTelemetryItem {
    fn into_stored(self, start_unix_us: u64, duration_us: u64) -> ReadBackMessage {
        let digest = match (&self.body, &self.body_base64) {
            (Some(body), _) => digest(body.get().as_bytes()),
            (None, Some(text)) => digest(&STANDARD.decode(text).unwrap_or_default()),
            (None, None) => 0,
        };
        let enqueued_us = unix_us(&self.enqueued_at);
        let (begin_us, skew_us) = (i128::from(start_unix_us), i128::from(CLOCK_SKEW_US));
        let run_window = begin_us + skew_us..begin_us + i128::from(duration_us) - skew_us;
        let content_type = self.content_type;
        let decoding = match (self.format, self.decode_error) {
            (Some(_), None) => Some(ReadBackDecoding::Decoded),
            (Some(_), Some(error)) => Some(ReadBackDecoding::Failed(error)),
            (None, _) => self.body_base64.map(|_| ReadBackDecoding::NoDecoder { content_type }),
        };
        ReadBackMessage {
            seq: self.seq,
            message_id: self.message_id,
            digest,
            decoding,
            is_earlier: enqueued_us.is_some_and(|at| at + skew_us < begin_us),
            is_during_run: enqueued_us.is_some_and(|at| run_window.contains(&at)),
        }
    }
}

/// Parses an API timestamp into µs since the Unix epoch.
fn unix_us(text: &str) -> Option<i128> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    Some(at.unix_timestamp_nanos() / 1_000)
}

/// Returns the marker (run and write number) that a simulator write leaves in a twin section.
pub fn write_marker(section: &serde_json::Value) -> Option<(u32, u64)> {
    let number = |name: &str| section.pointer(&format!("/sim/{name}"))?.as_u64();
    Some((u32::try_from(number("run")?).ok()?, number("k")?))
}

impl AuditSource for HttpAuditSource {
    async fn registration(&self, device: AuditedDevice<'_>) -> Result<Option<AuditedRegistration>, SimApiError> {
        let path = format!("/api/v1/devices/{}", escape(device.id));
        let tenant_api = self.api.for_tenant(device.tenant);
        let found = tenant_api.get::<DeviceRecordBody>(&path, self.deadline).await?;
        let since_start = |at: i128| u64::try_from(at - i128::from(self.start_unix_us)).unwrap_or(0);
        Ok(found.map(|device| AuditedRegistration {
            created_us: unix_us(&device.created_at).map_or(0, since_start),
            etag: device.etag.parse().unwrap_or(0),
            first_seq: device.telemetry.map_or(1, |telemetry| telemetry.first_seq.max(1)),
        }))
    }

    async fn telemetry(&self, device: AuditedDevice<'_>, after: u64) -> Result<Vec<ReadBackMessage>, SimApiError> {
        let path = format!(
            "/api/v1/devices/{}/telemetry?after_seq={after}&limit={PAGE_SIZE}",
            escape(device.id)
        );
        let tenant_api = self.api.for_tenant(device.tenant);
        let page = tenant_api.get::<StoredTelemetryPage>(&path, self.deadline).await?;
        let items = page.map_or_else(Vec::new, |page| page.items);
        let stored = items
            .into_iter()
            .map(|item| item.into_stored(self.start_unix_us, self.duration_us));
        Ok(stored.collect())
    }

    async fn twins(&self, device: AuditedDevice<'_>) -> Result<Option<FinalTwin>, SimApiError> {
        let path = format!("/api/v1/devices/{}/twin", escape(device.id));
        let tenant_api = self.api.for_tenant(device.tenant);
        let twin = tenant_api.get::<AuditedTwinBody>(&path, self.deadline).await?;
        Ok(twin.map(|twin| FinalTwin {
            desired: FinalSection {
                version: twin.versions.desired,
                mark: write_marker(&twin.desired),
            },
            reported: FinalSection {
                version: twin.versions.reported,
                mark: write_marker(&twin.reported),
            },
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(item: &str) -> ReadBackMessage {
        serde_json::from_str::<StoredTelemetryItem>(item)
            .unwrap()
            .into_stored(1_767_225_600_000_000, 60_000_000)
    }

    /// Each case is a sent payload and its representation in the API.
    #[test]
    fn payload_digest_survives_round_trip() {
        let rows: [(&[u8], &str); 6] = [
            (b"{\"t\": 1.50}", r#""body": {"t": 1.50}"#),
            (b" {\"t\":1}\r\n", r#""body": {"t":1}"#),
            (b"null", r#""body": null"#),
            (b"null\n", r#""body": null"#),
            (b"21.5 C\n", r#""body_base64": "MjEuNSBDCg==""#),
            (b"", r#""body_base64": """#),
        ];
        for (sent, field) in rows {
            let stored = read(&format!(r#"{{"seq": 1, {field}}}"#));
            assert_eq!(stored.digest, digest(sent), "{field}");
        }
        assert_ne!(read(r#"{"seq": 1, "body": null}"#).digest, digest(b""));
    }

    #[test]
    fn binary_payload_that_lost_a_whitespace_byte_is_altered() {
        let stored = |base64: &str| read(&format!(r#"{{"seq": 1, "body_base64": "{base64}"}}"#)).digest;
        assert_eq!(stored("CgFh"), digest(b"\n\x01a"));
        assert_ne!(stored("AWE="), digest(b"\n\x01a"));
    }

    /// The run starts at 2026-01-01T00:00:00Z.
    #[test]
    fn classifies_messages_stored_before_and_during_run() {
        for (enqueued_at, is_earlier, is_during_run) in [
            ("2025-12-31T23:59:50.000Z", true, false),
            ("2025-12-31T23:59:58.000Z", false, false), // within the allowed clock skew
            ("2026-01-01T00:00:01.000Z", false, false),
            ("2026-01-01T00:00:30.000Z", false, true),
            ("2026-01-01T00:01:30.000Z", false, false),
        ] {
            let stored = read(&format!(r#"{{"seq": 1, "body": 1, "enqueued_at": "{enqueued_at}"}}"#));
            assert_eq!(
                (stored.is_earlier, stored.is_during_run),
                (is_earlier, is_during_run),
                "{enqueued_at}"
            );
        }
    }
}
