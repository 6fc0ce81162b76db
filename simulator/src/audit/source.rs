//! Where stored messages and twins are read from: the operator's API, or whatever a test brings.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use super::telemetry::Stored;
use super::twin::Final;
use crate::drive::ingest::escape;
use crate::drive::Endpoints;
use crate::history::digest;
use crate::run::api::{Api, ApiError};

/// Messages per page; the API allows no more.
const PAGE: usize = 1_000;
/// The clocks of a node and of the simulator may differ by this when a device begins; wider, and an earlier run of
/// the same scenario would be taken for this one. Unit: µs.
pub const CLOCKS_US: u64 = 5_000_000;

/// A device by its names.
#[derive(Clone, Copy, Debug)]
pub struct Whom<'a> {
    /// `None`: the cluster's default.
    pub tenant: Option<&'a str>,
    pub id: &'a str,
}

/// `lamp`, or `lamp@acme`.
impl fmt::Display for Whom<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.id)?;
        self.tenant.map_or(Ok(()), |tenant| write!(f, "@{tenant}"))
    }
}

/// What a device's registration says of its telemetry.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Registration {
    /// 1 unless retention removed the beginning.
    pub first_seq: u64,
    /// When the device was registered, by a node's clock; real µs since the run began, 0: before, or not known.
    pub created_us: u64,
    /// The registration's ETag as a number; 0 if it is not known.
    pub etag: u64,
}

/// Both sections of a twin in the end.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Twins {
    pub desired: Final,
    pub reported: Final,
}

/// What is stored.
pub trait Source: Send + Sync {
    /// `None`: nobody knows the device.
    fn registration(&self, device: Whom<'_>) -> impl Future<Output = Result<Option<Registration>, ApiError>> + Send;

    /// Messages behind `after`, in the order of `seq`; an empty page is the end.
    fn telemetry(&self, device: Whom<'_>, after: u64) -> impl Future<Output = Result<Vec<Stored>, ApiError>> + Send;

    fn twins(&self, device: Whom<'_>) -> impl Future<Output = Result<Option<Twins>, ApiError>> + Send;
}

/// A cluster, over HTTP.
pub struct HttpSource {
    api: Api,
    deadline: Duration,
    /// When the run began that is read back, µs since 1970; 0: not known.
    begin_unix_us: u64,
    /// How long it went on, µs.
    long_us: u64,
}

impl HttpSource {
    /// # Errors
    /// There is nobody to ask.
    pub fn new(endpoints: &Endpoints, deadline: Duration) -> Result<Self, ApiError> {
        Ok(Self {
            api: Api::new(endpoints)?,
            deadline,
            begin_unix_us: 0,
            long_us: 0,
        })
    }

    /// Tells what was stored before the run, which began at `begin_unix_us`, µs since 1970, and what while it went on.
    pub fn during(self, begin_unix_us: u64, long_us: u64) -> Self {
        Self {
            begin_unix_us,
            long_us,
            ..self
        }
    }
}

#[derive(Deserialize)]
struct Device {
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
struct Page {
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    seq: u64,
    #[serde(default)]
    enqueued_at: String,
    #[serde(default)]
    message_id: Option<String>,
    #[serde(default, deserialize_with = "given")]
    body: Option<Box<RawValue>>,
    #[serde(default)]
    body_base64: Option<String>,
}

/// A body that is there, also where it is `null`.
fn given<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(deserializer).map(Some)
}

#[derive(Deserialize)]
struct Twin {
    desired: serde_json::Value,
    reported: serde_json::Value,
    versions: Versions,
}

#[derive(Deserialize)]
struct Versions {
    desired: u64,
    reported: u64,
}

impl Item {
    fn stored(self, begin_unix_us: u64, long_us: u64) -> Stored {
        let digest = match (&self.body, &self.body_base64) {
            (Some(body), _) => digest(body.get().as_bytes()),
            (None, Some(text)) => digest(&STANDARD.decode(text).unwrap_or_default()),
            (None, None) => 0,
        };
        let enqueued_us = unix_us(&self.enqueued_at);
        let (begin_us, clocks_us) = (i128::from(begin_unix_us), i128::from(CLOCKS_US));
        let certainly = begin_us + clocks_us..begin_us + i128::from(long_us) - clocks_us;
        Stored {
            seq: self.seq,
            message_id: self.message_id,
            digest,
            is_earlier: enqueued_us.is_some_and(|at| at + clocks_us < begin_us),
            is_meanwhile: enqueued_us.is_some_and(|at| certainly.contains(&at)),
        }
    }
}

/// µs since 1970 of a time as the API tells it.
fn unix_us(text: &str) -> Option<i128> {
    let at = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    Some(at.unix_timestamp_nanos() / 1_000)
}

/// The mark that a write of the simulator's leaves in a section.
pub fn mark(section: &serde_json::Value) -> Option<(u32, u64)> {
    let number = |name: &str| section.pointer(&format!("/sim/{name}"))?.as_u64();
    Some((u32::try_from(number("run")?).ok()?, number("k")?))
}

impl Source for HttpSource {
    async fn registration(&self, device: Whom<'_>) -> Result<Option<Registration>, ApiError> {
        let path = format!("/api/v1/devices/{}", escape(device.id));
        let tenant_api = self.api.of(device.tenant);
        let found = tenant_api.get::<Device>(&path, self.deadline).await?;
        let since_begin = |at: i128| u64::try_from(at - i128::from(self.begin_unix_us)).unwrap_or(0);
        Ok(found.map(|device| Registration {
            created_us: unix_us(&device.created_at).map_or(0, since_begin),
            etag: device.etag.parse().unwrap_or(0),
            first_seq: device.telemetry.map_or(1, |telemetry| telemetry.first_seq.max(1)),
        }))
    }

    async fn telemetry(&self, device: Whom<'_>, after: u64) -> Result<Vec<Stored>, ApiError> {
        let path = format!(
            "/api/v1/devices/{}/telemetry?after_seq={after}&limit={PAGE}",
            escape(device.id)
        );
        let tenant_api = self.api.of(device.tenant);
        let page = tenant_api.get::<Page>(&path, self.deadline).await?;
        let items = page.map_or_else(Vec::new, |page| page.items);
        let stored = items
            .into_iter()
            .map(|item| item.stored(self.begin_unix_us, self.long_us));
        Ok(stored.collect())
    }

    async fn twins(&self, device: Whom<'_>) -> Result<Option<Twins>, ApiError> {
        let path = format!("/api/v1/devices/{}/twin", escape(device.id));
        let tenant_api = self.api.of(device.tenant);
        let twin = tenant_api.get::<Twin>(&path, self.deadline).await?;
        Ok(twin.map(|twin| Twins {
            desired: Final {
                version: twin.versions.desired,
                mark: mark(&twin.desired),
            },
            reported: Final {
                version: twin.versions.reported,
                mark: mark(&twin.reported),
            },
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(item: &str) -> Stored {
        serde_json::from_str::<Item>(item)
            .unwrap()
            .stored(1_767_225_600_000_000, 60_000_000)
    }

    /// Rows: what was sent, and how the API shows it.
    #[test]
    fn a_payload_reads_back_as_it_was_sent() {
        let rows: [(&[u8], &str); 6] = [
            (b"{\"t\": 1.50}", r#""body": {"t": 1.50}"#),
            (b" {\"t\":1}\r\n", r#""body": {"t":1}"#),
            (b"null", r#""body": null"#),
            (b"null\n", r#""body": null"#),
            (b"21.5 C\n", r#""body_base64": "MjEuNSBDCg==""#),
            (b"", r#""body_base64": """#),
        ];
        for (sent, shown) in rows {
            let stored = read(&format!(r#"{{"seq": 1, {shown}}}"#));
            assert_eq!(stored.digest, digest(sent), "{shown}");
        }
        assert_ne!(read(r#"{"seq": 1, "body": null}"#).digest, digest(b""));
    }

    /// The run begins with the year 2026.
    #[test]
    fn what_was_stored_before_and_during_the_run_is_told() {
        for (enqueued_at, is_earlier, is_meanwhile) in [
            ("2025-12-31T23:59:50.000Z", true, false),
            ("2025-12-31T23:59:58.000Z", false, false), // by the clock of another machine
            ("2026-01-01T00:00:01.000Z", false, false),
            ("2026-01-01T00:00:30.000Z", false, true),
            ("2026-01-01T00:01:30.000Z", false, false),
        ] {
            let stored = read(&format!(r#"{{"seq": 1, "body": 1, "enqueued_at": "{enqueued_at}"}}"#));
            assert_eq!(
                (stored.is_earlier, stored.is_meanwhile),
                (is_earlier, is_meanwhile),
                "{enqueued_at}"
            );
        }
    }
}
