//! Represents every HTTP API error as an RFC 9457 problem, and maps domain errors to status codes.
//!
//! 429 and 503 mean that nothing was committed; 504 means that the outcome is unknown. Handlers choose a
//! [`AuditRecordKind`], never a status code.

mod features;

use std::fmt;
use std::time::Duration;

use actix_web::body::BoxBody;
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::StatusCode;
use actix_web::{HttpResponse, ResponseError};
use actors::device::{RandomUnavailableError, Refusal};
use actors::ports::CallError;
use cluster::api::MethodError;
use cluster::quota::QuotaKind;
use node_archive::ArchiveError;
use node_backup::service::ErasureRecordError;
use node_erasure::ErasureError;
use node_profiles::DownlinkError;
use node_regions::StampError;
use node_sql::{SqlError, SqlErrorKind};
use serde_json::{Map, Value};

/// Media type of every error body.
pub const PROBLEM_JSON: &str = "application/problem+json";
/// Prefix of `type`; the rest is [`AuditRecordKind::name`].
pub const TYPE_PREFIX: &str = "urn:holdfast:problem:";

macro_rules! kinds {
    ($( $(#[$doc:meta])* $kind:ident = $status:literal $name:literal $title:literal; )*) => {
        /// The category of an error, at the level of detail that a client can act on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemKind { $( $(#[$doc])* $kind, )* }

        impl ProblemKind {
            pub const ALL: &'static [ProblemKind] = &[ $( ProblemKind::$kind, )* ];

            /// The HTTP status.
            pub fn status(self) -> u16 {
                match self { $( ProblemKind::$kind => $status, )* }
            }

            /// The last part of the problem's `type`; stable.
            pub fn name(self) -> &'static str {
                match self { $( ProblemKind::$kind => $name, )* }
            }

            /// The title, which is the same for every occurrence.
            pub fn title(self) -> &'static str {
                match self { $( ProblemKind::$kind => $title, )* }
            }
        }
    };
}

kinds! {
    BadRequest = 400 "bad-request" "The request is malformed";
    BadDeviceId = 400 "bad-device-id" "The device id is invalid";
    BadMethodName = 400 "bad-method-name" "The method name is invalid";
    BadParameter = 400 "bad-parameter" "A parameter is invalid";
    BadHeader = 400 "bad-header" "A header is invalid";
    BadFilter = 400 "bad-filter" "The filter is invalid";
    BadCursor = 400 "bad-cursor" "The cursor does not belong to this query";
    MalformedJson = 400 "malformed-json" "The body is not JSON";
    InvalidBody = 400 "invalid-body" "The request body is invalid";
    UnknownField = 400 "unknown-field" "The body has an unknown field";
    TooDeep = 400 "too-deep" "The document is nested too deeply";
    SectionInvalid = 400 "section-invalid" "The twin section is invalid";
    TelemetryInvalid = 400 "telemetry-invalid" "The message is invalid";
    MessageInvalid = 400 "message-invalid" "The message is invalid";
    BadFault = 400 "bad-fault" "The fault lease is invalid";
    BadQuery = 400 "bad-query" "The SQL query is invalid or not read-only";
    Unauthenticated = 401 "unauthenticated" "Authentication failed";
    Forbidden = 403 "forbidden" "The token does not permit this";
    LinkRefused = 403 "link-refused" "The link is not valid";
    JoinRefused = 403 "join-refused" "The join token is not valid";
    DrillsNotAllowed = 403 "drills-not-allowed" "This node does not allow drills";
    SectionForbidden = 403 "section-forbidden" "The caller may not write this twin section";
    NotFound = 404 "not-found" "The path does not exist";
    DeviceNotFound = 404 "device-not-found" "The device is not registered";
    MessageNotFound = 404 "message-not-found" "The device has no such message";
    NodeNotFound = 404 "node-not-found" "The cluster has no such node";
    TokenNotFound = 404 "token-not-found" "The cluster has no such token";
    TenantNotFound = 404 "tenant-not-found" "The cluster has no such tenant";
    PolicyNotFound = 404 "policy-not-found" "The tenant has no such shared access policy";
    ArtifactNotFound = 404 "artifact-not-found" "There is no such image";
    EnrollmentNotFound = 404 "enrollment-not-found" "The cluster has no such enrollment group";
    JobNotFound = 404 "job-not-found" "The tenant has no such job";
    ConfigurationNotFound = 404 "configuration-not-found" "The tenant has no such configuration";
    GroupNotFound = 404 "group-not-found" "The tenant has no such consumer group";
    DeadLetterNotFound = 404 "dead-letter-not-found" "The route has no such dead letter";
    RouteNotFound = 404 "route-not-found" "The tenant has no such route";
    DestinationNotFound = 404 "destination-not-found" "The tenant has no such destination";
    RuleNotFound = 404 "rule-not-found" "The tenant has no such rule or table";
    ModelNotFound = 404 "model-not-found" "The tenant has no such model";
    SloNotFound = 404 "slo-not-found" "The tenant has no such SLO";
    DashboardNotFound = 404 "dashboard-not-found" "The tenant has no such dashboard";
    AssignmentNotFound = 404 "assignment-not-found" "The tenant has no such standing assignment";
    DecoderNotFound = 404 "decoder-not-found" "The tenant has no such decoder";
    ProfileNotFound = 404 "profile-not-found" "There is no such profile";
    AlarmNotFound = 404 "alarm-not-found" "There is no such alarm or notification";
    RetentionPolicyNotFound = 404 "retention-policy-not-found" "The tenant has no such retention policy";
    ErasureNotFound = 404 "erasure-not-found" "The tenant has no such erasure";
    EdgeNotFound = 404 "edge-not-found" "Edge not found";
    NotConfigured = 404 "not-configured" "Not configured";
    EdgeGone = 410 "edge-gone" "The cluster does not know this edge";
    StampNotFound = 404 "stamp-not-found" "The stamp is not linked";
    RunNotFound = 404 "run-not-found" "The node has no such drill run";
    TestRunNotFound = 404 "test-run-not-found" "The cluster has no such test run";
    ShardNotFound = 404 "shard-not-found" "The cluster has no such shard";
    NotConnected = 404 "not-connected" "The device is not connected";
    NotSubscribed = 404 "not-subscribed" "The device is not subscribed to method calls";
    MethodNotAllowed = 405 "method-not-allowed" "The path does not support this method";
    RequestTimeout = 408 "request-timeout" "Timed out reading the request";
    DeviceDisabled = 409 "device-disabled" "The device is disabled";
    Conflict = 409 "conflict" "The device's state does not allow this";
    Managed = 409 "managed" "A configuration manages this setting";
    ProfileInUse = 409 "profile-in-use" "Devices have this profile";
    MessageIdTaken = 409 "message-id-taken" "Another message has this id";
    ClusterConflict = 409 "cluster-conflict" "The cluster's state does not allow this";
    RemovalDeletesTelemetry = 409 "removal-deletes-telemetry" "The remaining nodes would delete telemetry";
    RebalanceDeletesTelemetry = 409 "rebalance-deletes-telemetry" "Additional replicas would delete telemetry";
    LeasesFull = 409 "leases-full" "The node's limit on fault leases is reached";
    DrillRunning = 409 "drill-running" "Another drill is running";
    BackupNotConfigured = 409 "no-depot" "Backups are not configured";
    ArchiveDisabled = 409 "archive-disabled" "The archive is not configured";
    ArchivePaused = 409 "archive-paused" "The archive is paused";
    ConfirmationRequired = 409 "confirmation-required" "The change deletes data and must be confirmed";
    PreconditionFailed = 412 "precondition-failed" "The precondition failed";
    TooLarge = 413 "too-large" "The document is too large";
    /// Nothing was committed.
    TenantMoved = 421 "tenant-moved" "Another stamp serves the tenant";
    HeadTooLarge = 431 "head-too-large" "The request headers are too large";
    ConfigRefused = 422 "config-refused" "The configuration was rejected";
    KeyReused = 422 "idempotency-key-reused" "The idempotency key belongs to another message";
    DigestMismatch = 422 "other-digest" "The digest does not match";
    QueryOutOfMemory = 422 "query-out-of-memory" "The query exceeded its memory limit";
    QueryTimeout = 422 "query-timeout" "The query exceeded its time limit";
    NothingToErase = 422 "nothing-to-erase" "The erasure matches no stored data";
    ModelMismatch = 422 "model-mismatch" "The request contradicts the model of a device";
    RangeNotSatisfiable = 416 "range-not-satisfiable" "The range is outside the image";
    UnsupportedMediaType = 415 "unsupported-media-type" "The content type is not supported here";
    /// Nothing was committed.
    Overloaded = 429 "overloaded" "The node is overloaded";
    /// Nothing was committed.
    QuotaExceeded = 429 "quota-exceeded" "The tenant's quota is exceeded";
    /// Nothing was committed.
    MessageQueueFull = 429 "message-queue-full" "The device's message queue is full";
    Internal = 500 "internal" "Internal error";
    Quarantined = 500 "quarantined" "The device is quarantined";
    /// Nothing was committed.
    NoLeader = 503 "no-leader" "The shard has no reachable leader";
    /// A read that did not finish.
    Unavailable = 503 "unavailable" "The read did not finish in time";
    KeyOutOfReach = 503 "key-out-of-reach" "The required root key is not available";
    BackupStoreUnavailable = 503 "depot-unavailable" "The backup store is unavailable";
    /// Files that the operation had already committed remain. It is safe to repeat.
    ArchiveUnavailable = 503 "archive-unavailable" "The archive's store, shard or worker is unavailable";
    QueryUnavailable = 503 "query-unavailable" "The query's data or worker is unavailable";
    /// The erasure may have been created. It is safe to repeat.
    ErasureUnavailable = 503 "erasure-unavailable" "A storage tier is unavailable";
    /// Nothing was committed.
    TenantInactive = 503 "tenant-inactive" "This stamp cannot serve the tenant now";
    StampUnreachable = 503 "stamp-unreachable" "Another stamp did not respond";
    NotReady = 503 "not-ready" "The node is not ready";
    DiskFull = 507 "disk-full" "The node's disk is nearly full";
    BadResponse = 502 "bad-answer" "The device's response is invalid";
    /// A method call that was definitely not sent to the device.
    NotDelivered = 504 "not-delivered" "The call did not reach the device";
    /// The write may have been committed, or the method call may have been executed.
    Unknown = 504 "unknown" "The outcome is unknown";
}

/// An error response. `detail` gives the cause and how to resolve it.
#[derive(Clone, Debug)]
pub struct HttpProblem {
    pub kind: ProblemKind,
    pub detail: String,
    /// Additional members of the problem object.
    pub members: Map<String, Value>,
    /// Value of the `Allow` header of a 405 response.
    pub allow: Option<String>,
    /// Value of `Retry-After`; defaults to one second.
    retry_secs: Option<u32>,
}

/// `Retry-After` for an exhausted device quota, which is unlikely to clear within seconds.
const DEVICE_QUOTA_RETRY: Duration = Duration::from_secs(60);

/// The kind of operation, which affects how an error is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessKind {
    /// Changes nothing, so its outcome is never unknown.
    Read,
    Write,
    /// A write that creates a missing device, so "not registered" means that a precondition failed.
    Put,
}

impl From<RandomUnavailableError> for HttpProblem {
    fn from(error: RandomUnavailableError) -> Self {
        Self::new(
            ProblemKind::Internal,
            format!("failed to generate a secret: {error}; nothing was changed; check this node's machine"),
        )
    }
}

impl From<ArchiveError> for HttpProblem {
    fn from(error: ArchiveError) -> Self {
        let kind = match error {
            ArchiveError::Disabled => ProblemKind::ArchiveDisabled,
            ArchiveError::Paused(_) => ProblemKind::ArchivePaused,
            ArchiveError::Unconfirmed(_) => ProblemKind::ConfirmationRequired,
            ArchiveError::Invalid(_) => ProblemKind::InvalidBody,
            ArchiveError::NotFound(_) => ProblemKind::NotFound,
            _ => ProblemKind::ArchiveUnavailable,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<SqlError> for HttpProblem {
    fn from(error: SqlError) -> Self {
        let kind = match error.kind {
            SqlErrorKind::Invalid | SqlErrorKind::ReadOnly => ProblemKind::BadQuery,
            SqlErrorKind::TooLong => ProblemKind::TooLarge,
            SqlErrorKind::Busy => ProblemKind::Overloaded,
            SqlErrorKind::OutOfMemory => ProblemKind::QueryOutOfMemory,
            SqlErrorKind::Timeout => ProblemKind::QueryTimeout,
            SqlErrorKind::Cancelled | SqlErrorKind::Unavailable => ProblemKind::QueryUnavailable,
            SqlErrorKind::Internal => ProblemKind::Internal,
        };
        Self::new(kind, error.message)
    }
}

impl From<StampError> for HttpProblem {
    fn from(error: StampError) -> Self {
        match error {
            StampError::Invalid(detail) => Self::new(ProblemKind::InvalidBody, detail),
            StampError::NotFound(detail) => Self::new(ProblemKind::StampNotFound, detail),
            StampError::Conflict(detail) => Self::new(ProblemKind::ClusterConflict, detail),
            StampError::Unreachable(detail) => Self::new(ProblemKind::StampUnreachable, detail),
            StampError::Call(error) => Self::of_call(error, AccessKind::Write),
        }
    }
}

impl From<ErasureError> for HttpProblem {
    fn from(error: ErasureError) -> Self {
        let kind = match error {
            ErasureError::Invalid(_) => ProblemKind::InvalidBody,
            ErasureError::NoMatch(_) => ProblemKind::NothingToErase,
            ErasureError::NotFound(_) => ProblemKind::ErasureNotFound,
            ErasureError::Conflict(_) => ProblemKind::ClusterConflict,
            ErasureError::Unavailable(_) => ProblemKind::ErasureUnavailable,
            ErasureError::Backup(error) => return error.into(),
        };
        Self::new(kind, error.to_string())
    }
}

impl From<ErasureRecordError> for HttpProblem {
    fn from(error: ErasureRecordError) -> Self {
        let (kind, advice) = match &error {
            ErasureRecordError::Spooled(_) => (
                ProblemKind::BackupStoreUnavailable,
                "this node will upload the erasure when the backup store is reachable; repeat the request to confirm \
                 it",
            ),
            ErasureRecordError::Lost(..) => (
                ProblemKind::BackupStoreUnavailable,
                "backups still contain the device; repeat the request",
            ),
        };
        Self::new(
            kind,
            format!("the device was deleted, but writing the erasure to the backup store failed: {error}; {advice}"),
        )
    }
}

impl HttpProblem {
    pub fn new(kind: ProblemKind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
            members: Map::new(),
            allow: None,
            retry_secs: None,
        }
    }

    #[must_use]
    pub fn with(mut self, member: &str, value: impl Into<Value>) -> Self {
        self.members.insert(member.to_owned(), value.into());
        self
    }

    /// Creates the problem for an error response that the HTTP library generated without a body.
    pub fn of_status(status: StatusCode) -> Self {
        let kind = match status.as_u16() {
            404 => ProblemKind::NotFound,
            405 => ProblemKind::MethodNotAllowed,
            408 => ProblemKind::RequestTimeout,
            413 => ProblemKind::TooLarge,
            415 => ProblemKind::UnsupportedMediaType,
            400..=499 => ProblemKind::BadRequest,
            _ => ProblemKind::Internal,
        };
        let reason = status.canonical_reason().unwrap_or("no reason given");
        Self::new(
            kind,
            format!("failed to process the request ({reason}); check it against /openapi.json"),
        )
    }

    /// Maps a domain error to a problem. This is the only such mapping.
    pub fn of_call(error: CallError, access: AccessKind) -> Self {
        match error {
            CallError::Refused(refusal) => Self::of_refusal(refusal, access),
            CallError::NotLeader { shard, leader } => {
                let known = leader.map_or("no leader is known".into(), |node| {
                    format!("node {node} may be the leader")
                });
                Self::new(
                    ProblemKind::NoLeader,
                    format!("failed to reach the leader of shard {shard} ({known}); nothing was committed, try again"),
                )
                .with("shard", shard.0)
            }
            CallError::Overloaded { what } => Self::new(
                ProblemKind::Overloaded,
                format!("{what}: overloaded; nothing was committed, retry at a lower rate"),
            ),
            CallError::Unknown if access == AccessKind::Read => Self::read_timed_out(),
            CallError::Unknown => Self::outcome_unknown(),
        }
    }

    /// Like [`Self::of_call`], for device method calls.
    pub fn of_method(error: MethodError) -> Self {
        let text = error.to_string();
        match error {
            MethodError::Refused(refusal) => Self::of_refusal(refusal, AccessKind::Write),
            MethodError::NotConnected => Self::new(
                ProblemKind::NotConnected,
                format!("{text}, so the call was not sent; retry when the device is connected"),
            ),
            MethodError::NotSubscribed => Self::new(
                ProblemKind::NotSubscribed,
                format!("{text}, so the call was not sent; the device must subscribe to devices/<id>/methods/# first"),
            ),
            MethodError::Overloaded { .. } => Self::new(
                ProblemKind::Overloaded,
                format!("{text}; the call was not sent, retry at a lower rate"),
            ),
            // A variant of its own would not be readable by nodes of earlier versions.
            MethodError::NotDelivered { reason } if reason == DownlinkError::Unsupported("methods").to_string() => {
                Self::new(
                    ProblemKind::BadRequest,
                    format!("{text}, so the call was not sent; send a message instead, or use a profile with methods"),
                )
            }
            MethodError::NotHere | MethodError::NotDelivered { .. } => Self::new(
                ProblemKind::NotDelivered,
                format!("{text}; the call was definitely not sent, so it is safe to retry"),
            ),
            MethodError::Unknown => Self::new(
                ProblemKind::Unknown,
                "the call was sent but timed out, so it may or may not have been executed; it is not retried \
                 automatically, and a late response is dropped",
            ),
            MethodError::InvalidResponse { .. } => Self::new(
                ProblemKind::BadResponse,
                format!(
                    "{text}; the response must be a JSON object with an integer `status` and an optional `payload`"
                ),
            ),
        }
    }

    pub fn read_timed_out() -> Self {
        Self::new(
            ProblemKind::Unavailable,
            "the read did not finish before its deadline; nothing was changed, try again",
        )
    }

    pub fn outcome_unknown() -> Self {
        Self::new(
            ProblemKind::Unknown,
            "the request timed out, so the write may or may not have been committed; read back before retrying, or \
             resend telemetry with the same Idempotency-Key",
        )
    }

    pub fn of_refusal(refusal: Refusal, access: AccessKind) -> Self {
        let text = refusal.to_string();
        match refusal {
            Refusal::NotRegistered if access == AccessKind::Put => Self::new(
                ProblemKind::PreconditionFailed,
                "If-Match was sent for a device that is not registered; omit the header to create it",
            ),
            Refusal::NotRegistered => Self::new(
                ProblemKind::DeviceNotFound,
                format!("{text}; check the id, or create the device"),
            ),
            Refusal::AlreadyRegistered => Self::new(
                ProblemKind::PreconditionFailed,
                format!("{text}; choose another id, or update the existing device"),
            ),
            Refusal::Disabled => Self::new(ProblemKind::DeviceDisabled, format!("{text}; enable it first")),
            Refusal::StaleVersion { expected, current } => Self::new(
                ProblemKind::PreconditionFailed,
                format!("{text}; read the current version and retry"),
            )
            .with("expected", expected)
            .with("current", current),
            Refusal::TelemetryInvalid { .. } => {
                Self::new(ProblemKind::TelemetryInvalid, format!("{text}; nothing was stored"))
            }
            Refusal::MessageInvalid { .. } => {
                Self::new(ProblemKind::MessageInvalid, format!("{text}; nothing was queued"))
            }
            Refusal::MessageTooLarge { max, .. } => Self::new(
                ProblemKind::TooLarge,
                format!("{text}; nothing was queued, send a reference instead"),
            )
            .with("max_bytes", max),
            Refusal::MessageQueueFull { max } => Self::new(
                ProblemKind::MessageQueueFull,
                format!("{text}; nothing was queued, wait until some are delivered or expire, or purge them"),
            )
            .with("max_messages", max),
            Refusal::MessageIdTaken => Self::new(
                ProblemKind::MessageIdTaken,
                format!("{text}; nothing was queued, choose another message_id"),
            ),
            Refusal::AlarmNotFound { .. } => Self::new(
                ProblemKind::AlarmNotFound,
                format!("{text}; it may have been cleared; `holdfast alarm list` shows the open alarms"),
            ),
            Refusal::NotificationNotFound => Self::new(
                ProblemKind::AlarmNotFound,
                format!("{text}; `holdfast delivery list` shows the existing ones"),
            ),
            Refusal::MessageNotFound => Self::new(
                ProblemKind::MessageNotFound,
                format!("{text}; it may have been delivered or have expired, see the device's feedback"),
            ),
            Refusal::StaleSession { .. }
            | Refusal::OrdinalGap { .. }
            | Refusal::TooManySubscriptions { .. }
            | Refusal::FilterInvalid { .. }
            | Refusal::NotProven
            | Refusal::PasswordRequired(_)
            | Refusal::Edge { .. }
            | Refusal::NotGateway { .. } => Self::new(ProblemKind::Conflict, text),
            Refusal::CredentialsInvalid { .. } => {
                Self::new(ProblemKind::InvalidBody, format!("{text}; nothing was changed"))
            }
            Refusal::GatewayInvalid { .. } => Self::new(ProblemKind::InvalidBody, text).with("field", "gateway"),
            Refusal::SectionTooLarge { section, max, .. } => Self::new(
                ProblemKind::TooLarge,
                format!("{text}; move large values out of the twin"),
            )
            .with("section", section.name())
            .with("max_bytes", max),
            Refusal::SectionTooDeep { section, max } => {
                Self::new(ProblemKind::TooDeep, format!("{text}; flatten the document"))
                    .with("section", section.name())
                    .with("max_depth", max)
            }
            Refusal::SectionInvalid { section, .. } => {
                Self::new(ProblemKind::SectionInvalid, format!("{text}; send a JSON object"))
                    .with("section", section.name())
            }
            Refusal::SectionForbidden { section } => Self::new(
                ProblemKind::SectionForbidden,
                format!("{text}: operators write tags and desired, the device itself writes reported"),
            )
            .with("section", section.name()),
            Refusal::Quarantined => Self::new(ProblemKind::Quarantined, text),
            Refusal::TenantInactive => Self::new(
                ProblemKind::TenantInactive,
                format!("{text}; `holdfast stamp status` shows why"),
            ),
            Refusal::Managed { path, configuration } => Self::new(
                ProblemKind::Managed,
                format!(
                    "{text}; change the configuration, or set override=true to use a different value on this device"
                ),
            )
            .with("code", "managed")
            .with("path", path)
            .with("configuration", configuration),
            Refusal::IdReserved { .. } => Self::new(ProblemKind::BadDeviceId, format!("{text}; nothing was created")),
            Refusal::ProfileInvalid { .. } => Self::new(ProblemKind::InvalidBody, text),
            Refusal::LoginTaken { .. } => Self::new(
                ProblemKind::ClusterConflict,
                format!("{text}; choose another login, or remove it from that device"),
            )
            .with("code", "login-taken")
            .with("field", "login"),
            Refusal::TooManyModules => Self::new(ProblemKind::InvalidBody, format!("{text}; nothing was created")),
            Refusal::RandomUnavailable => Self::from(RandomUnavailableError),
            Refusal::TenantFull { max } => Self::new(
                ProblemKind::QuotaExceeded,
                format!("{text}; nothing was created: delete devices, or ask a cluster operator to raise the quota"),
            )
            .with("quota", QuotaKind::Devices.name())
            .with("max", max)
            .with_retry_after(DEVICE_QUOTA_RETRY),
            Refusal::RootKeyUnavailable { root } => Self::new(
                ProblemKind::KeyOutOfReach,
                format!("{text}; restore that root key to security.root_key_file on every node"),
            )
            .with("root", root),
        }
    }

    /// The tenant has exceeded its message rate quota and may retry after `wait`.
    pub fn rate_exceeded(max: u64, wait: Duration) -> Self {
        Self::new(
            ProblemKind::QuotaExceeded,
            format!("the tenant has exceeded its quota of {max} messages a second; nothing was stored"),
        )
        .with("quota", QuotaKind::Messages.name())
        .with("max", max)
        .with_retry_after(wait)
    }

    /// Overrides the default `Retry-After` of one second.
    #[must_use]
    pub(crate) fn with_retry_after(mut self, wait: Duration) -> Self {
        let secs = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
        self.retry_secs = u32::try_from(secs).ok();
        self
    }

    /// Returns the `Retry-After` value in seconds, if the request can be retried.
    pub fn retry_after_secs(&self) -> Option<u32> {
        let retry = self.retry_secs.unwrap_or(1).max(1);
        matches!(self.kind.status(), 429 | 503).then_some(retry)
    }

    /// Returns the response body.
    pub fn to_json(&self) -> Value {
        let mut body = self.members.clone();
        body.insert("type".into(), format!("{TYPE_PREFIX}{}", self.kind.name()).into());
        body.insert("title".into(), self.kind.title().into());
        body.insert("status".into(), self.kind.status().into());
        body.insert("detail".into(), self.detail.clone().into());
        Value::Object(body)
    }
}

impl fmt::Display for HttpProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind.name(), self.detail)
    }
}

impl ResponseError for HttpProblem {
    fn status_code(&self) -> StatusCode {
        StatusCode::from_u16(self.kind.status()).expect("the table holds valid statuses")
    }

    fn error_response(&self) -> HttpResponse<BoxBody> {
        let mut response = HttpResponse::build(self.status_code());
        response.insert_header((header::CONTENT_TYPE, PROBLEM_JSON));
        if let Some(seconds) = self.retry_after_secs() {
            response.insert_header((header::RETRY_AFTER, seconds.to_string()));
        }
        if self.kind == ProblemKind::Unauthenticated {
            response.insert_header((header::WWW_AUTHENTICATE, "Bearer realm=\"holdfast\""));
        }
        if let Some(allow) = self.allow.as_deref().and_then(|a| HeaderValue::from_str(a).ok()) {
            response.insert_header((header::ALLOW, allow));
        }
        let mut response = response.body(self.to_json().to_string());
        response.extensions_mut().insert(self.clone());
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actors::device::TwinSection;
    use actors::id::ShardId;

    /// Every domain error has one status. 429 and 503 mean that nothing was committed, 504 that the outcome is unknown.
    #[test]
    fn each_domain_error_has_one_status_and_type() {
        let refused = |refusal| CallError::Refused(refusal);
        let section = TwinSection::Tags;
        let rows = [
            (
                refused(Refusal::NotRegistered),
                AccessKind::Read,
                404,
                "device-not-found",
            ),
            (
                refused(Refusal::NotRegistered),
                AccessKind::Put,
                412,
                "precondition-failed",
            ),
            (
                refused(Refusal::AlreadyRegistered),
                AccessKind::Put,
                412,
                "precondition-failed",
            ),
            (refused(Refusal::Disabled), AccessKind::Write, 409, "device-disabled"),
            (
                refused(Refusal::StaleVersion {
                    expected: 1,
                    current: 2,
                }),
                AccessKind::Write,
                412,
                "precondition-failed",
            ),
            (
                refused(Refusal::StaleSession { given: 1, live: None }),
                AccessKind::Write,
                409,
                "conflict",
            ),
            (
                refused(Refusal::OrdinalGap { given: 3, expected: 2 }),
                AccessKind::Write,
                409,
                "conflict",
            ),
            (
                refused(Refusal::TooManySubscriptions { max: 1 }),
                AccessKind::Write,
                409,
                "conflict",
            ),
            (
                refused(Refusal::SectionTooLarge {
                    section,
                    bytes: 9,
                    max: 8,
                }),
                AccessKind::Write,
                413,
                "too-large",
            ),
            (
                refused(Refusal::SectionTooDeep { section, max: 10 }),
                AccessKind::Write,
                400,
                "too-deep",
            ),
            (
                refused(Refusal::SectionInvalid {
                    section,
                    reason: "x".into(),
                }),
                AccessKind::Write,
                400,
                "section-invalid",
            ),
            (
                refused(Refusal::SectionForbidden { section }),
                AccessKind::Write,
                403,
                "section-forbidden",
            ),
            (
                refused(Refusal::TelemetryInvalid { reason: "x".into() }),
                AccessKind::Write,
                400,
                "telemetry-invalid",
            ),
            (
                refused(Refusal::FilterInvalid { reason: "x".into() }),
                AccessKind::Write,
                409,
                "conflict",
            ),
            (
                refused(Refusal::MessageInvalid { reason: "x".into() }),
                AccessKind::Write,
                400,
                "message-invalid",
            ),
            (
                refused(Refusal::MessageTooLarge { bytes: 2, max: 1 }),
                AccessKind::Write,
                413,
                "too-large",
            ),
            (
                refused(Refusal::MessageQueueFull { max: 50 }),
                AccessKind::Write,
                429,
                "message-queue-full",
            ),
            (
                refused(Refusal::MessageIdTaken),
                AccessKind::Write,
                409,
                "message-id-taken",
            ),
            (
                refused(Refusal::MessageNotFound),
                AccessKind::Read,
                404,
                "message-not-found",
            ),
            (refused(Refusal::Quarantined), AccessKind::Read, 500, "quarantined"),
            (CallError::no_leader(ShardId(3)), AccessKind::Write, 503, "no-leader"),
            (
                CallError::Overloaded {
                    what: "shard queue".into(),
                },
                AccessKind::Write,
                429,
                "overloaded",
            ),
            (CallError::Unknown, AccessKind::Write, 504, "unknown"),
            (CallError::Unknown, AccessKind::Put, 504, "unknown"),
            (CallError::Unknown, AccessKind::Read, 503, "unavailable"),
        ];
        for (error, access, status, name) in rows {
            let text = format!("{error:?} for {access:?}");
            let problem = HttpProblem::of_call(error, access);
            assert_eq!((problem.kind.status(), problem.kind.name()), (status, name), "{text}");
            let retry = problem.error_response().headers().contains_key(header::RETRY_AFTER);
            assert_eq!(retry, matches!(status, 429 | 503), "{text}");
        }
    }

    #[test]
    fn problem_names_are_unique() {
        let mut names: Vec<_> = ProblemKind::ALL.iter().map(|k| k.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), ProblemKind::ALL.len());
    }
}
