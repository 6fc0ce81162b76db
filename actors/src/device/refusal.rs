//! The reasons for rejecting a command. A rejected command has no effect.

use serde::{Deserialize, Serialize};

use super::{SecretKey, TwinSection};
use crate::id::DeviceId;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    #[error("the device is not registered")]
    NotRegistered,
    #[error("the device is already registered")]
    AlreadyRegistered,
    #[error("the device is disabled")]
    Disabled,
    /// The registration or twin has changed; the client must read it again.
    #[error("the condition expects version {expected}, but the current version is {current}")]
    StaleVersion { expected: u64, current: u64 },
    #[error("session generation {given} is not the current one ({live:?})")]
    StaleSession { given: u64, live: Option<u64> },
    /// The gateway must resend from `expected`.
    #[error("received ordinal {given}, but expected {expected}")]
    OrdinalGap { given: u64, expected: u64 },
    #[error("section {} has {bytes} bytes, at most {max} are allowed", section.name())]
    SectionTooLarge { section: TwinSection, bytes: u64, max: u64 },
    #[error("section {} nests deeper than {max} levels", section.name())]
    SectionTooDeep { section: TwinSection, max: u64 },
    #[error("section {}: {reason}", section.name())]
    SectionInvalid { section: TwinSection, reason: String },
    /// Devices write `reported`, operators `tags` and `desired`.
    #[error("section {} is read-only for this caller", section.name())]
    SectionForbidden { section: TwinSection },
    #[error("more than {max} subscriptions")]
    TooManySubscriptions { max: u64 },
    #[error("the device is quarantined because its state is corrupt; see docs/operate/troubleshooting.md")]
    Quarantined,
    #[error("telemetry: {reason}")]
    TelemetryInvalid { reason: String },
    #[error("subscription filter: {reason}")]
    FilterInvalid { reason: String },
    #[error("{gateway} is not the gateway of this device")]
    NotGateway { gateway: DeviceId },
    #[error("gateway: {reason}")]
    GatewayInvalid { reason: String },
    #[error("message: {reason}")]
    MessageInvalid { reason: String },
    #[error("the message's payload has {bytes} bytes, at most {max} are allowed")]
    MessageTooLarge { bytes: u64, max: u64 },
    #[error("the device's queue is full ({max} messages)")]
    MessageQueueFull { max: u64 },
    /// A different message already has this ID.
    #[error("the message id is already used by another message")]
    MessageIdTaken,
    #[error("message not found")]
    MessageNotFound,
    /// The proof presented at CONNECT does not match the device's credentials.
    #[error("device authentication failed")]
    NotProven,
    #[error("credentials: {reason}")]
    CredentialsInvalid { reason: String },
    /// A server-side failure: this node cannot unwrap the stored key.
    #[error(
        "failed to unwrap the key: this node does not have root key {root}, or the key was wrapped for a different \
         owner"
    )]
    RootKeyUnavailable { root: String },
    /// The tenant has reached its device quota. Decided outside the device actor.
    #[error("the tenant has reached its quota of {max} devices")]
    TenantFull { max: u64 },
    /// A server-side failure: a key could not be wrapped.
    #[error("failed to get random bytes from the operating system")]
    RandomUnavailable,
    /// The ID is `.` or `..`, which clients remove from URL paths so that the device could not be managed, or it is
    /// reserved for a group.
    #[error("a device cannot be called {id}: . and .. are special in URL paths, and @group-… is reserved for groups")]
    IdReserved { id: DeviceId },
    #[error("desired.{path} is managed by the configuration {configuration}")]
    Managed { path: String, configuration: String },
    #[error("the rule {rule} has no alarm for this device")]
    AlarmNotFound { rule: String },
    #[error("dead-lettered notification not found")]
    NotificationNotFound,
    /// Decided outside the device actor. Requires [`crate::level::Level::STAMPS`].
    #[error("this stamp does not accept writes for the tenant")]
    TenantInactive,
    /// The command conflicts with the role of an edge. Requires [`crate::level::Level::EDGES`].
    #[error("{reason}")]
    Edge { reason: String },
    /// Decided outside the device actor. Requires [`crate::level::Level::SECURITY`].
    #[error("the device already has {} modules", crate::id::MODULES_PER_DEVICE_MAX)]
    TooManyModules,
    /// Requires [`crate::level::Level::PROFILES`], as does the next variant.
    #[error("{reason}")]
    ProfileInvalid { reason: String },
    /// Decided outside the device actor.
    #[error("the device {device} already has this login")]
    LoginTaken { device: DeviceId },
    /// The gateway must verify the client's password against this stored hash, and repeat `OpenSession` with
    /// [`super::AuthProof::VerifiedPassword`]. Requires [`crate::level::Level::PROFILES`].
    #[error("the device authenticates with a password")]
    PasswordRequired(SecretKey),
}

impl Refusal {
    pub fn edge(reason: impl Into<String>) -> Self {
        Self::Edge { reason: reason.into() }
    }
}
