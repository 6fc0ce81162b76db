//! Describes rejected Kafka clients and requests for [`node_trace::rejections`].

use std::io;
use std::net::SocketAddr;

use node_trace::rejections::{report, ClientRejection, RejectedOperation};

use super::connection::{KafkaClient, KafkaConnectionError};
use super::error::KafkaErrorCode;

const PROTOCOL: &str = "kafka";

/// Reports a rejected request of a client that has not authenticated. `client` is its client ID, if known.
pub fn before_login(peer: SocketAddr, client: &str, describe: impl FnOnce() -> ClientRejection) {
    report(|| describe().over(PROTOCOL, peer).client(client));
}

/// Reports why a connection ended before authentication, unless that is already reported.
pub fn login_failed(peer: SocketAddr, error: &KafkaConnectionError) {
    let rejection = match error {
        KafkaConnectionError::TooLong(size) => ClientRejection::wrong_protocol(&size.to_be_bytes()),
        // The client sent less than the size that its first bytes seemed to announce.
        KafkaConnectionError::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            ClientRejection::wrong_protocol(&[])
        }
        KafkaConnectionError::Malformed(_) => ClientRejection::wrong_protocol(&[]),
        KafkaConnectionError::Unsupported(text) => ClientRejection::connection("kafka_version").detail(text),
        KafkaConnectionError::TimedOut(_) => ClientRejection::connection("login_timeout"),
        KafkaConnectionError::Access(rejection) if rejection.is_retryable() => {
            rejection.describe(RejectedOperation::Connection)
        }
        KafkaConnectionError::Access(_) | KafkaConnectionError::Refused(_) | KafkaConnectionError::Io(_) => return,
    };
    before_login(peer, "", || rejection);
}

impl KafkaClient {
    /// Reports why the node has closed the connection.
    pub fn report_closed(&self, error: &KafkaConnectionError) {
        let closed = |reason| ClientRejection::new(RejectedOperation::Session, reason).detail(error);
        let rejection = match error {
            KafkaConnectionError::Io(_) | KafkaConnectionError::TimedOut(_) => return,
            KafkaConnectionError::Access(rejection) => rejection.describe(RejectedOperation::Session),
            KafkaConnectionError::Unsupported(_) => closed("kafka_version"),
            KafkaConnectionError::TooLong(_) | KafkaConnectionError::Refused(_) => closed("too_large"),
            KafkaConnectionError::Malformed(_) => closed("invalid_request"),
        };
        self.report(|| rejection);
    }

    pub fn report_producer(&self) {
        self.report(|| ClientRejection::new(RejectedOperation::Message, "read_only_feed"));
    }

    pub fn report_unknown_topic(&self, topic: &str) {
        self.report(|| ClientRejection::new(RejectedOperation::Subscription, "unknown_feed").subject(topic));
    }

    pub fn report_unknown_partition(&self, topic: &str, partition: i32) {
        self.report(|| {
            let count = self.shared.backend.shard_count();
            ClientRejection::new(RejectedOperation::Subscription, "unknown_feed")
                .subject(topic)
                .detail(format!(
                    "partition {partition} was requested, and each topic has {count}"
                ))
        });
    }

    /// Reports an error of JoinGroup or OffsetCommit, unless the client recovers from it by itself.
    pub fn report_group_error(&self, group: &str, code: KafkaErrorCode) {
        let detail = match code {
            KafkaErrorCode::InvalidGroupId => "the group id is empty, too long, . or ..",
            KafkaErrorCode::InvalidSessionTimeout => "session.timeout.ms is out of range",
            KafkaErrorCode::InconsistentGroupProtocol => "the members have no assignment strategy in common",
            KafkaErrorCode::FencedInstanceId => "another member has the same group.instance.id",
            KafkaErrorCode::GroupMaxSizeReached => "there are too many groups or members",
            KafkaErrorCode::OffsetMetadataTooLarge => "the metadata of an offset is too large",
            KafkaErrorCode::OffsetOutOfRange => "an offset is beyond the end of its partition",
            KafkaErrorCode::UnknownTopicOrPartition => "an offset is for an unknown topic or partition",
            _ => return,
        };
        self.report_group_rejection(group, detail);
    }

    pub fn report_group_rejection(&self, group: &str, detail: &str) {
        self.report(|| {
            ClientRejection::new(RejectedOperation::Request, "kafka_group")
                .subject(group)
                .detail(detail)
        });
    }

    fn report(&self, describe: impl FnOnce() -> ClientRejection) {
        report(|| {
            let mut rejection = describe().over(PROTOCOL, self.peer).client(&self.name.borrow());
            let tenants = self.shared.backend.tenants().borrow().clone();
            let name = tenants.get(self.tenant).map(|record| record.name.clone());
            rejection.tenant = name.unwrap_or_default();
            rejection
        });
    }
}
