//! The one table from refusals, errors and offences to MQTT reason codes.
//!
//! MQTT 5 gets the code; 3.1.1 has none for most cases, so that the connection is closed. What is
//! unavailable never becomes 2, 4 or 5 in a CONNACK: real SDKs take those as final.

use actors::device::{CloseCause, Refusal};
use actors::ports::CallError;
use rmqtt_codec::error::DecodeError;
use rmqtt_codec::v3::ConnectAckReason as Connack3;
use rmqtt_codec::v5::{
    ConnectAckReason as Connack5, DisconnectReasonCode as Bye, PublishAckReason, SubscribeAckReason,
};

/// What a client did against the protocol or the bounds. Each ends the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolViolation {
    Malformed,
    Protocol,
    SecondConnect,
    /// A packet that only servers send, or one of the QoS 2 exchange.
    UnexpectedPacket,
    /// Or one that has to be answered with a packet larger than the client takes.
    PacketTooLarge,
    /// A wildcard, nothing, or U+0000 in the topic of a publish.
    TopicName,
    TopicAlias,
    Qos2,
    TooManyProperties,
}

impl ProtocolViolation {
    pub fn code(self) -> Bye {
        match self {
            ProtocolViolation::Malformed => Bye::MalformedPacket,
            ProtocolViolation::Protocol | ProtocolViolation::SecondConnect | ProtocolViolation::UnexpectedPacket => {
                Bye::ProtocolError
            }
            ProtocolViolation::PacketTooLarge => Bye::PacketTooLarge,
            ProtocolViolation::TopicName => Bye::TopicNameInvalid,
            ProtocolViolation::TopicAlias => Bye::TopicAliasInvalid,
            ProtocolViolation::Qos2 => Bye::QosNotSupported,
            // No code says "too many properties"; 0x83 is the honest one, and the reason is counted.
            ProtocolViolation::TooManyProperties => Bye::ImplementationSpecificError,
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
    /// DISCONNECT, and the session expiry it may change.
    Goodbye {
        expiry_secs: Option<u32>,
        /// Its reason is not 0 (0x04: publish the will).
        with_will: bool,
        /// All that was sent before it had been answered.
        is_answered: bool,
    },
    /// The socket was closed or failed.
    Lost,
    ProtocolViolation(ProtocolViolation),
    KeepAlive,
    SlowReader,
    /// The node buffers as much as it may, and this connection more than its share.
    BuffersFull,
    TakenOver,
    /// A change of desired properties was lost on its way; the client reads them when it is back.
    Missed,
    NotAuthorised,
    /// The node cannot serve a back end's feeds at present; the client reconnects.
    Unavailable,
    Draining,
    ShuttingDown,
    /// Nothing came of a command within its deadline; it may have been committed.
    Unanswered {
        overloaded: bool,
    },
    /// The device refuses in a way that leaves this session without a next ordinal.
    Broken(&'static str),
}

impl DisconnectCause {
    /// What an MQTT 5 client is told; `None` when it spoke last or cannot hear.
    pub fn code(&self) -> Option<Bye> {
        Some(match self {
            DisconnectCause::Goodbye { .. } | DisconnectCause::Lost => return None,
            DisconnectCause::ProtocolViolation(violation) => violation.code(),
            DisconnectCause::Broken(_) => Bye::ImplementationSpecificError,
            DisconnectCause::KeepAlive => Bye::KeepAliveTimeout,
            DisconnectCause::SlowReader | DisconnectCause::BuffersFull => Bye::QuotaExceeded,
            DisconnectCause::TakenOver => Bye::SessionTakenOver,
            DisconnectCause::NotAuthorised => Bye::NotAuthorized,
            DisconnectCause::Missed => Bye::AdministrativeAction,
            DisconnectCause::Unavailable => Bye::ServerBusy,
            DisconnectCause::Draining => Bye::UseAnotherServer,
            DisconnectCause::ShuttingDown => Bye::ServerShuttingDown,
            DisconnectCause::Unanswered { overloaded: true } => Bye::QuotaExceeded,
            DisconnectCause::Unanswered { overloaded: false } => Bye::ServerBusy,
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
            DisconnectCause::Unavailable => "unavailable",
            DisconnectCause::Draining => "draining",
            DisconnectCause::ShuttingDown => "shutting_down",
            DisconnectCause::Unanswered { .. } => "unanswered",
            DisconnectCause::Broken(_) => "broken",
        }
    }

    /// How the session ends; `None` when it is no longer this connection's. A goodbye that was `said` counts,
    /// whatever became of what came before it: its client wants no will.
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

/// A refusal that ends the session, whatever was asked.
pub fn ends_session(refusal: &Refusal) -> Option<DisconnectCause> {
    match refusal {
        Refusal::StaleSession { .. } => Some(DisconnectCause::TakenOver),
        Refusal::NotRegistered | Refusal::Disabled => Some(DisconnectCause::NotAuthorised),
        _ => None,
    }
}

/// Why a publish was not carried out.
pub fn puback(refusal: &Refusal) -> PublishAckReason {
    match refusal {
        Refusal::NotRegistered
        | Refusal::Disabled
        | Refusal::NotProven
        | Refusal::SectionForbidden { .. }
        | Refusal::NotGateway { .. } => PublishAckReason::NotAuthorized,
        Refusal::SectionTooLarge { .. }
        | Refusal::TooManySubscriptions { .. }
        | Refusal::MessageQueueFull { .. }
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
        | Refusal::Managed { .. }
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

/// The `status` of a twin response, after HTTP.
pub fn twin_status(refusal: &Refusal) -> u16 {
    match refusal {
        Refusal::NotRegistered
        | Refusal::MessageNotFound
        | Refusal::AlarmNotFound { .. }
        | Refusal::NotificationNotFound => 404,
        Refusal::NotProven => 401,
        Refusal::Disabled | Refusal::SectionForbidden { .. } | Refusal::NotGateway { .. } => 403,
        Refusal::StaleVersion { .. } => 412,
        Refusal::SectionTooLarge { .. } | Refusal::TooManySubscriptions { .. } | Refusal::MessageTooLarge { .. } => 413,
        Refusal::SectionTooDeep { .. }
        | Refusal::SectionInvalid { .. }
        | Refusal::TelemetryInvalid { .. }
        | Refusal::FilterInvalid { .. }
        | Refusal::MessageInvalid { .. }
        | Refusal::CredentialsInvalid { .. }
        | Refusal::IdReserved { .. }
        | Refusal::GatewayInvalid { .. } => 400,
        Refusal::AlreadyRegistered
        | Refusal::StaleSession { .. }
        | Refusal::OrdinalGap { .. }
        | Refusal::Managed { .. }
        | Refusal::MessageIdTaken => 409,
        Refusal::MessageQueueFull { .. } | Refusal::TenantFull { .. } => 429,
        Refusal::Quarantined | Refusal::RootKeyUnavailable { .. } | Refusal::RandomUnavailable => 500,
    }
}

/// A CONNECT that is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectRejection {
    UnsupportedProtocol,
    BadClientId,
    NotAuthorised,
    /// No leader, too much load, an unknown outcome: come back.
    Unavailable,
    Draining,
    /// As many connections as there may be, or too many at once: come back.
    Busy,
    PacketTooLarge,
    Malformed,
    BadAuthMethod,
    /// The will's topic is not telemetry of this device.
    WillTopic,
    /// Its properties or size break the rules of telemetry.
    WillInvalid,
    WillQos,
    TooManyProperties,
    /// A device whose state is damaged.
    Quarantined,
}

impl ConnectRejection {
    /// `None`: 3.1.1 has no code for it, the connection is closed.
    pub fn code3(self) -> Option<Connack3> {
        Some(match self {
            ConnectRejection::UnsupportedProtocol => Connack3::UnacceptableProtocolVersion,
            ConnectRejection::BadClientId => Connack3::IdentifierRejected,
            ConnectRejection::NotAuthorised | ConnectRejection::WillTopic => Connack3::NotAuthorized,
            ConnectRejection::Unavailable
            | ConnectRejection::Draining
            | ConnectRejection::Busy
            | ConnectRejection::Quarantined => Connack3::ServiceUnavailable,
            _ => return None,
        })
    }

    pub fn code5(self) -> Connack5 {
        match self {
            ConnectRejection::UnsupportedProtocol => Connack5::UnsupportedProtocolVersion,
            ConnectRejection::BadClientId => Connack5::ClientIdentifierNotValid,
            ConnectRejection::NotAuthorised => Connack5::NotAuthorized,
            ConnectRejection::Unavailable | ConnectRejection::Quarantined => Connack5::ServerUnavailable,
            ConnectRejection::Draining => Connack5::UseAnotherServer,
            ConnectRejection::Busy => Connack5::QuotaExceeded,
            ConnectRejection::PacketTooLarge => Connack5::PacketTooLarge,
            ConnectRejection::Malformed => Connack5::MalformedPacket,
            ConnectRejection::BadAuthMethod => Connack5::BadAuthenticationMethod,
            ConnectRejection::WillTopic => Connack5::TopicNameInvalid,
            ConnectRejection::WillInvalid => Connack5::PayloadFormatInvalid,
            ConnectRejection::WillQos => Connack5::QosNotSupported,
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
            ConnectRejection::Busy => "busy",
            ConnectRejection::PacketTooLarge => "packet_too_large",
            ConnectRejection::Malformed => "malformed",
            ConnectRejection::BadAuthMethod => "bad_auth_method",
            ConnectRejection::WillTopic => "will_topic",
            ConnectRejection::WillInvalid => "will_invalid",
            ConnectRejection::WillQos => "will_qos",
            ConnectRejection::TooManyProperties => "too_many_properties",
            ConnectRejection::Quarantined => "quarantined",
        }
    }
}

/// What a failed `OpenSession` means: `None`, try again.
pub fn connect_rejection(error: &CallError) -> Option<ConnectRejection> {
    match error {
        CallError::Refused(Refusal::NotRegistered | Refusal::Disabled | Refusal::NotProven) => {
            Some(ConnectRejection::NotAuthorised)
        }
        CallError::Refused(Refusal::IdReserved { .. }) => Some(ConnectRejection::BadClientId),
        CallError::Refused(Refusal::Quarantined) => Some(ConnectRejection::Quarantined),
        CallError::Refused(_) => Some(ConnectRejection::Unavailable),
        // Even if the first attempt committed: the next one finds its session, by the CONNECT's id.
        CallError::NotLeader { .. } | CallError::Overloaded { .. } | CallError::Unknown => None,
    }
}

/// Why a command has to be sent again.
pub fn retry_label(error: &CallError) -> &'static str {
    match error {
        CallError::Refused(_) => "ordinal_gap",
        CallError::NotLeader { .. } => "not_leader",
        CallError::Overloaded { .. } => "overloaded",
        CallError::Unknown => "unknown",
    }
}
