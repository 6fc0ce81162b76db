//! Maps rejections, errors and protocol violations to MQTT reason codes.
//!
//! MQTT 5 clients receive the code. MQTT 3.1.1 has none for most cases, so the connection is just closed. Temporary
//! unavailability never maps to CONNACK code 2, 4 or 5, because SDKs treat those as permanent.

use actors::device::{CloseCause, Refusal};
use actors::ports::CallError;
use rmqtt_codec::error::DecodeError;
use rmqtt_codec::v3::ConnectAckReason as Connack3;
use rmqtt_codec::v5::{ConnectAckReason as Connack5, DisconnectReasonCode, PublishAckReason, SubscribeAckReason};

/// A client's violation of the protocol or of a limit. Each one closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolViolation {
    Malformed,
    Protocol,
    SecondConnect,
    /// A packet that only servers send, or a response to a QoS 2 publish, which no client receives.
    UnexpectedPacket,
    /// The packet is too large, or its response would exceed the client's maximum packet size.
    PacketTooLarge,
    /// The topic of a publish is empty or contains a wildcard or U+0000.
    TopicName,
    TopicAlias,
    Qos2,
    TooManyProperties,
}

impl ProtocolViolation {
    pub fn code(self) -> DisconnectReasonCode {
        match self {
            ProtocolViolation::Malformed => DisconnectReasonCode::MalformedPacket,
            ProtocolViolation::Protocol | ProtocolViolation::SecondConnect | ProtocolViolation::UnexpectedPacket => {
                DisconnectReasonCode::ProtocolError
            }
            ProtocolViolation::PacketTooLarge => DisconnectReasonCode::PacketTooLarge,
            ProtocolViolation::TopicName => DisconnectReasonCode::TopicNameInvalid,
            ProtocolViolation::TopicAlias => DisconnectReasonCode::TopicAliasInvalid,
            ProtocolViolation::Qos2 => DisconnectReasonCode::QosNotSupported,
            // There is no code for "too many properties", so use 0x83. Metrics record the exact reason.
            ProtocolViolation::TooManyProperties => DisconnectReasonCode::ImplementationSpecificError,
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            ProtocolViolation::Malformed => "malformed",
            ProtocolViolation::Protocol => "protocol",
            ProtocolViolation::SecondConnect => "second_connect",
            ProtocolViolation::UnexpectedPacket => "unexpected_packet",
            ProtocolViolation::PacketTooLarge => "packet_too_large",
            ProtocolViolation::TopicName => "topic_name",
            ProtocolViolation::TopicAlias => "topic_alias",
            ProtocolViolation::Qos2 => "qos2",
            ProtocolViolation::TooManyProperties => "too_many_properties",
        }
    }
}

impl From<DecodeError> for ProtocolViolation {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::MaxSizeExceeded { .. } => ProtocolViolation::PacketTooLarge,
            DecodeError::InvalidTopicName => ProtocolViolation::TopicName,
            DecodeError::InvalidTopicFilter => ProtocolViolation::Protocol,
            _ => ProtocolViolation::Malformed,
        }
    }
}

/// Why a connection ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DisconnectCause {
    /// The client sent DISCONNECT, which may change the session expiry.
    Goodbye {
        expiry_secs: Option<u32>,
        /// The reason code is not 0 (0x04: publish the will).
        with_will: bool,
        /// All earlier packets had been acknowledged.
        is_answered: bool,
    },
    /// The socket was closed or failed.
    Lost,
    ProtocolViolation(ProtocolViolation),
    KeepAlive,
    SlowReader,
    /// The node's buffer limit is reached, and this connection uses more than its share.
    BuffersFull,
    TakenOver,
    /// A desired-properties update was lost; the client reads the twin after reconnecting.
    Missed,
    ProfileDeleted,
    NotAuthorised,
    /// The node cannot currently serve feeds to an application; the client reconnects.
    Unavailable,
    Draining,
    /// This stamp does not accept writes for the tenant.
    TenantInactive,
    ShuttingDown,
    /// A command timed out; it may have been committed.
    Unanswered {
        overloaded: bool,
    },
    /// The device actor rejected a command in a way that leaves this session without a next ordinal.
    Broken(&'static str),
}

impl DisconnectCause {
    /// Returns the DISCONNECT reason for an MQTT 5 client, or `None` if the client disconnected or the socket was lost.
    pub fn code(&self) -> Option<DisconnectReasonCode> {
        Some(match self {
            DisconnectCause::Goodbye { .. } | DisconnectCause::Lost => return None,
            DisconnectCause::ProtocolViolation(violation) => violation.code(),
            DisconnectCause::Broken(_) => DisconnectReasonCode::ImplementationSpecificError,
            DisconnectCause::KeepAlive => DisconnectReasonCode::KeepAliveTimeout,
            DisconnectCause::SlowReader | DisconnectCause::BuffersFull => DisconnectReasonCode::QuotaExceeded,
            DisconnectCause::TakenOver => DisconnectReasonCode::SessionTakenOver,
            DisconnectCause::NotAuthorised => DisconnectReasonCode::NotAuthorized,
            DisconnectCause::Missed | DisconnectCause::ProfileDeleted => DisconnectReasonCode::AdministrativeAction,
            DisconnectCause::Unavailable => DisconnectReasonCode::ServerBusy,
            DisconnectCause::Draining | DisconnectCause::TenantInactive => DisconnectReasonCode::UseAnotherServer,
            DisconnectCause::ShuttingDown => DisconnectReasonCode::ServerShuttingDown,
            DisconnectCause::Unanswered { overloaded: true } => DisconnectReasonCode::QuotaExceeded,
            DisconnectCause::Unanswered { overloaded: false } => DisconnectReasonCode::ServerBusy,
        })
    }

    pub fn label(&self) -> &'static str {
        match self {
            DisconnectCause::Goodbye { with_will: false, .. } => "goodbye",
            DisconnectCause::Goodbye { .. } => "goodbye_with_will",
            DisconnectCause::Lost => "lost",
            DisconnectCause::ProtocolViolation(violation) => violation.label(),
            DisconnectCause::KeepAlive => "keep_alive",
            DisconnectCause::SlowReader => "slow_reader",
            DisconnectCause::BuffersFull => "buffers_full",
            DisconnectCause::TakenOver => "taken_over",
            DisconnectCause::NotAuthorised => "not_authorised",
            DisconnectCause::Missed => "missed_desired",
            DisconnectCause::ProfileDeleted => "profile_deleted",
            DisconnectCause::Unavailable => "unavailable",
            DisconnectCause::Draining => "draining",
            DisconnectCause::TenantInactive => "tenant_inactive",
            DisconnectCause::ShuttingDown => "shutting_down",
            DisconnectCause::Unanswered { .. } => "unanswered",
            DisconnectCause::Broken(_) => "broken",
        }
    }

    /// Returns the cause with which to close the session, or `None` after a takeover. A DISCONNECT in `received` takes
    /// precedence even if earlier packets failed, because the client does not want its will published.
    pub fn close_cause_after(&self, received: Option<&DisconnectCause>) -> Option<CloseCause> {
        match (self, received) {
            (DisconnectCause::TakenOver, _) => None,
            (
                DisconnectCause::Goodbye {
                    expiry_secs,
                    with_will,
                    is_answered,
                },
                _,
            )
            | (
                _,
                Some(DisconnectCause::Goodbye {
                    expiry_secs,
                    with_will,
                    is_answered,
                }),
            ) => Some(CloseCause::Goodbye {
                expiry_secs: *expiry_secs,
                with_will: *with_will,
                is_answered: *is_answered,
            }),
            _ => Some(CloseCause::Abrupt),
        }
    }
}

/// Returns the disconnect reason if the rejection ends the session regardless of the command.
pub fn ends_session(refusal: &Refusal) -> Option<DisconnectCause> {
    match refusal {
        Refusal::StaleSession { .. } => Some(DisconnectCause::TakenOver),
        Refusal::TenantInactive => Some(DisconnectCause::TenantInactive),
        Refusal::NotRegistered | Refusal::Disabled => Some(DisconnectCause::NotAuthorised),
        _ => None,
    }
}

/// Returns the PUBACK reason for a rejected publish.
pub fn puback(refusal: &Refusal) -> PublishAckReason {
    match refusal {
        Refusal::NotRegistered
        | Refusal::Disabled
        | Refusal::NotProven
        | Refusal::PasswordRequired(_)
        | Refusal::SectionForbidden { .. }
        | Refusal::Edge { .. }
        | Refusal::NotGateway { .. } => PublishAckReason::NotAuthorized,
        Refusal::SectionTooLarge { .. }
        | Refusal::TooManySubscriptions { .. }
        | Refusal::MessageQueueFull { .. }
        | Refusal::TooManyModules
        | Refusal::TenantFull { .. } => PublishAckReason::QuotaExceeded,
        Refusal::SectionTooDeep { .. } | Refusal::SectionInvalid { .. } | Refusal::TelemetryInvalid { .. } => {
            PublishAckReason::PayloadFormatInvalid
        }
        Refusal::AlreadyRegistered
        | Refusal::StaleVersion { .. }
        | Refusal::StaleSession { .. }
        | Refusal::OrdinalGap { .. }
        | Refusal::FilterInvalid { .. }
        | Refusal::GatewayInvalid { .. }
        | Refusal::MessageInvalid { .. }
        | Refusal::MessageTooLarge { .. }
        | Refusal::MessageIdTaken
        | Refusal::MessageNotFound
        | Refusal::AlarmNotFound { .. }
        | Refusal::NotificationNotFound
        | Refusal::CredentialsInvalid { .. }
        | Refusal::RootKeyUnavailable { .. }
        | Refusal::RandomUnavailable
        | Refusal::IdReserved { .. }
        | Refusal::ProfileInvalid { .. }
        | Refusal::LoginTaken { .. }
        | Refusal::Managed { .. }
        | Refusal::TenantInactive
        | Refusal::Quarantined => PublishAckReason::ImplementationSpecificError,
    }
}

pub fn suback(refusal: &Refusal) -> SubscribeAckReason {
    match refusal {
        Refusal::TooManySubscriptions { .. } => SubscribeAckReason::QuotaExceeded,
        Refusal::NotRegistered | Refusal::Disabled | Refusal::NotGateway { .. } => SubscribeAckReason::NotAuthorized,
        Refusal::FilterInvalid { .. } => SubscribeAckReason::TopicFilterInvalid,
        _ => SubscribeAckReason::UnspecifiedError,
    }
}

/// Returns the `status` of a twin response, using HTTP status codes.
pub fn twin_status(refusal: &Refusal) -> u16 {
    match refusal {
        Refusal::NotRegistered
        | Refusal::MessageNotFound
        | Refusal::AlarmNotFound { .. }
        | Refusal::NotificationNotFound => 404,
        Refusal::NotProven | Refusal::PasswordRequired(_) => 401,
        Refusal::Disabled | Refusal::SectionForbidden { .. } | Refusal::Edge { .. } | Refusal::NotGateway { .. } => 403,
        Refusal::StaleVersion { .. } => 412,
        Refusal::SectionTooLarge { .. } | Refusal::TooManySubscriptions { .. } | Refusal::MessageTooLarge { .. } => 413,
        Refusal::SectionTooDeep { .. }
        | Refusal::SectionInvalid { .. }
        | Refusal::TelemetryInvalid { .. }
        | Refusal::FilterInvalid { .. }
        | Refusal::MessageInvalid { .. }
        | Refusal::CredentialsInvalid { .. }
        | Refusal::IdReserved { .. }
        | Refusal::ProfileInvalid { .. }
        | Refusal::GatewayInvalid { .. } => 400,
        Refusal::AlreadyRegistered
        | Refusal::StaleSession { .. }
        | Refusal::OrdinalGap { .. }
        | Refusal::Managed { .. }
        | Refusal::LoginTaken { .. }
        | Refusal::MessageIdTaken => 409,
        Refusal::MessageQueueFull { .. } | Refusal::TooManyModules | Refusal::TenantFull { .. } => 429,
        Refusal::Quarantined | Refusal::RootKeyUnavailable { .. } | Refusal::RandomUnavailable => 500,
        Refusal::TenantInactive => 503,
    }
}

/// Reason for rejecting a CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectRejection {
    UnsupportedProtocol,
    BadClientId,
    NotAuthorised,
    /// No leader, overload or an unknown outcome; the client should retry.
    Unavailable,
    Draining,
    /// Another stamp serves the tenant.
    Redirected,
    /// The connection limit or connection rate limit is reached; the client should retry.
    Busy,
    /// The tenant's own quota is exhausted. Clients see it as `Busy`.
    OverQuota,
    PacketTooLarge,
    Malformed,
    BadAuthMethod,
    /// The will's topic is not a telemetry topic of this device.
    WillTopic,
    /// The will's properties or size are not valid for telemetry.
    WillInvalid,
    TooManyProperties,
    /// The device's profile does not exist. Clients retry, because it may be created again.
    ProfileUnknown,
    /// The device's state is corrupt.
    Quarantined,
    /// Too many logins of this device have failed from this address; the client should retry.
    TooManyFailures,
}

impl ConnectRejection {
    /// Whether the cluster is at fault, as opposed to the client or its tenant.
    pub fn is_server_failure(self) -> bool {
        matches!(
            self,
            Self::Unavailable | Self::Draining | Self::Busy | Self::Quarantined
        )
    }

    /// Returns `None` if MQTT 3.1.1 has no matching code; the connection is then just closed.
    pub fn code3(self) -> Option<Connack3> {
        Some(match self {
            ConnectRejection::UnsupportedProtocol => Connack3::UnacceptableProtocolVersion,
            ConnectRejection::BadClientId => Connack3::IdentifierRejected,
            ConnectRejection::NotAuthorised | ConnectRejection::WillTopic => Connack3::NotAuthorized,
            ConnectRejection::Unavailable
            | ConnectRejection::Redirected
            | ConnectRejection::Draining
            | ConnectRejection::Busy
            | ConnectRejection::OverQuota
            | ConnectRejection::TooManyFailures
            | ConnectRejection::ProfileUnknown
            | ConnectRejection::Quarantined => Connack3::ServiceUnavailable,
            _ => return None,
        })
    }

    pub fn code5(self) -> Connack5 {
        match self {
            ConnectRejection::UnsupportedProtocol => Connack5::UnsupportedProtocolVersion,
            ConnectRejection::BadClientId => Connack5::ClientIdentifierNotValid,
            ConnectRejection::NotAuthorised => Connack5::NotAuthorized,
            ConnectRejection::Unavailable | ConnectRejection::ProfileUnknown | ConnectRejection::Quarantined => {
                Connack5::ServerUnavailable
            }
            ConnectRejection::Draining | ConnectRejection::Redirected => Connack5::UseAnotherServer,
            ConnectRejection::Busy | ConnectRejection::OverQuota => Connack5::QuotaExceeded,
            ConnectRejection::TooManyFailures => Connack5::ConnectionRateExceeded,
            ConnectRejection::PacketTooLarge => Connack5::PacketTooLarge,
            ConnectRejection::Malformed => Connack5::MalformedPacket,
            ConnectRejection::BadAuthMethod => Connack5::BadAuthenticationMethod,
            ConnectRejection::WillTopic => Connack5::TopicNameInvalid,
            ConnectRejection::WillInvalid => Connack5::PayloadFormatInvalid,
            ConnectRejection::TooManyProperties => Connack5::ImplementationSpecificError,
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            ConnectRejection::UnsupportedProtocol => "unsupported_protocol",
            ConnectRejection::BadClientId => "bad_client_id",
            ConnectRejection::NotAuthorised => "not_authorised",
            ConnectRejection::Unavailable => "unavailable",
            ConnectRejection::Draining => "draining",
            ConnectRejection::Redirected => "redirected",
            ConnectRejection::Busy | ConnectRejection::OverQuota => "busy",
            ConnectRejection::PacketTooLarge => "packet_too_large",
            ConnectRejection::Malformed => "malformed",
            ConnectRejection::BadAuthMethod => "bad_auth_method",
            ConnectRejection::WillTopic => "will_topic",
            ConnectRejection::WillInvalid => "will_invalid",
            ConnectRejection::TooManyProperties => "too_many_properties",
            ConnectRejection::TooManyFailures => "too_many_failures",
            ConnectRejection::ProfileUnknown => "profile_unknown",
            ConnectRejection::Quarantined => "quarantined",
        }
    }
}

/// Maps a failed `OpenSession` to a rejection, or to `None` if it should be retried.
pub fn connect_rejection(error: &CallError) -> Option<ConnectRejection> {
    match error {
        CallError::Refused(
            Refusal::NotRegistered
            | Refusal::Disabled
            | Refusal::NotProven
            | Refusal::PasswordRequired(_)
            | Refusal::Edge { .. },
        ) => Some(ConnectRejection::NotAuthorised),
        CallError::Refused(Refusal::IdReserved { .. }) => Some(ConnectRejection::BadClientId),
        CallError::Refused(Refusal::TelemetryInvalid { .. }) => Some(ConnectRejection::WillInvalid),
        CallError::Refused(Refusal::Quarantined) => Some(ConnectRejection::Quarantined),
        CallError::Refused(_) => Some(ConnectRejection::Unavailable),
        // Safe even if the first attempt committed: the retry finds its session by the CONNECT's id.
        CallError::NotLeader { .. } | CallError::Overloaded { .. } | CallError::Unknown => None,
    }
}

/// Returns the metric label for a retried command.
pub fn retry_label(error: &CallError) -> &'static str {
    match error {
        CallError::Refused(_) => "ordinal_gap",
        CallError::NotLeader { .. } => "not_leader",
        CallError::Overloaded { .. } => "overloaded",
        CallError::Unknown => "unknown",
    }
}
