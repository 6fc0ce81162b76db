//! The unreplicated changes that could not be reapplied after a failover (`docs/internals/adr/0134`).
//!
//! A device's conflicts are rows of its shard. The others, and all while a stamp is below feature level 3, are
//! definitions in the catalog. Both follow the tenant to its standby. `store` writes and counts them, `list` reads and
//! deletes them, and `apply` turns them into commands.

mod apply;
mod list;
mod store;

use actors::device::CloudToDeviceMessage;
use actors::id::DeviceId;
use actors::time::Timestamp;
use actors::wire::codec;
use cluster::catalog::{DefinitionKind, DefinitionSource, DefinitionType, InvalidDefinition};
use serde::{Deserialize, Serialize};

pub use apply::ConflictOutcome;
pub use list::{ConflictFilter, ConflictPage, ConflictPosition, ListedConflict, CONFLICT_PAGE_MAX};
pub(crate) use store::{ConflictCall, ConflictCounts};

/// Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Conflict {
    /// The epoch that the failover started.
    pub epoch: u64,
    pub device: Option<String>,
    /// What was changed, such as `desired` or `rule hot-pump`.
    pub object: String,
    pub reason: String,
    /// The value that was not applied; for a twin section, a merge patch. Never a secret. Versions below feature level 3
    /// have truncated it.
    pub value: Option<String>,
    /// The complete message, if `object` is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<CloudToDeviceMessage>,
    /// Its position in the other stamp's queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    pub found_at: Timestamp,
}

impl Conflict {
    pub(crate) fn new(device: Option<&DeviceId>, object: &str, reason: &str, value: Option<&str>) -> Self {
        Self {
            device: device.map(|device| device.as_str().to_owned()),
            object: object.to_owned(),
            reason: reason.to_owned(),
            value: value.map(str::to_owned),
            ..Self::default()
        }
    }

    /// The value is the payload, in hexadecimal unless it is text.
    pub(crate) fn of_message(device: &DeviceId, message: &CloudToDeviceMessage, reason: &str) -> Self {
        let hex = |_| {
            message
                .body
                .iter()
                .fold("0x".to_owned(), |text, byte| text + &format!("{byte:02x}"))
        };
        let value = String::from_utf8(message.body.clone()).unwrap_or_else(hex);
        Self {
            message: Some(message.clone()),
            ..Self::new(Some(device), &format!("message {}", message.id), reason, Some(&value))
        }
    }

    /// An unreadable conflict keeps its text as the value.
    pub(crate) fn from_text(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_else(|error| {
            Self::new(
                None,
                "unreadable",
                &format!("failed to read the conflict: {error}"),
                Some(text),
            )
        })
    }

    pub fn device_id(&self) -> Option<DeviceId> {
        DeviceId::parse_stored(self.device.as_deref()?).ok()
    }

    /// Equal for a conflict that a repeated page finds again, and different for another value of the same object.
    /// Conflicts are applied in its order, which for messages is that of their queue.
    fn hash(&self) -> u64 {
        let contents = (&self.object, &self.reason, &self.value, &self.message);
        let hash = xxhash_rust::xxh3::xxh3_64(&codec::encode(&contents));
        self.position.map_or(hash, |position| position << 32 | hash >> 32)
    }
}

impl DefinitionType for Conflict {
    const KIND: DefinitionKind = DefinitionKind::Conflict;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json()
    }
}
