//! Applies the permission table and the reserved group names to Kafka requests.

use actors::audit::AuditOrigin;
use cluster::api::FeedGroupKey;
use cluster::audit::AuditRecordKind;
use node_auth::access::internal_group;
use node_auth::access::operation::Operation;
use node_base::audit::AuditDetails;
use node_base::clock::now;

use super::connection::KafkaClient;
use super::error::KafkaErrorCode;
use super::wire::KafkaApi;

/// The operation that a request needs as a whole. Requests that change a group also call [`KafkaClient::authorize_group`].
pub fn operation(api: KafkaApi) -> Option<Operation> {
    match api {
        KafkaApi::Fetch | KafkaApi::ListOffsets | KafkaApi::Metadata | KafkaApi::DescribeConfigs => {
            Some(Operation::ReadFeed)
        }
        KafkaApi::OffsetFetch | KafkaApi::FindCoordinator | KafkaApi::DescribeGroups | KafkaApi::ListGroups => {
            Some(Operation::DescribeGroups)
        }
        KafkaApi::JoinGroup | KafkaApi::SyncGroup | KafkaApi::Heartbeat | KafkaApi::LeaveGroup => {
            Some(Operation::ConsumeInGroup)
        }
        // Authorized for each group, so that the response can carry the error.
        KafkaApi::OffsetCommit | KafkaApi::DeleteGroups => None,
        // Always rejected.
        KafkaApi::Produce | KafkaApi::InitProducerId => None,
        KafkaApi::ApiVersions | KafkaApi::SaslHandshake | KafkaApi::SaslAuthenticate => None,
    }
}

impl KafkaClient {
    /// Whether the client may join, commit to or delete the group. A denial goes to the audit log.
    ///
    /// # Errors
    /// `GroupAuthorizationFailed`: the name is reserved, or the token lacks the permission.
    pub fn authorize_group(&self, operation: Operation, group: &FeedGroupKey) -> Result<(), KafkaErrorCode> {
        let reason = match self.reader.authorize(operation) {
            Ok(()) if !internal_group::is_reserved(&group.name) => return Ok(()),
            Ok(()) => "the name is reserved for routes, MQTT subscriptions and Event Hubs readers".to_owned(),
            Err(rejection) => rejection.to_string(),
        };
        // The response has no field for the reason.
        tracing::info!(peer = %self.peer, group = ?group.name, reason, "Kafka group request denied");
        self.report_group_rejection(&group.name, &reason);
        let by = AuditOrigin {
            who: self.reader.principal_name(),
            from: self.peer.ip().to_canonical().to_string(),
            node: self.shared.backend.node(),
            what: format!("KAFKA {}", operation.name()),
            ..AuditOrigin::default()
        };
        let record = AuditDetails {
            object: format!("group {}", group.name.escape_debug()),
            ..AuditDetails::default()
        };
        self.shared
            .audit
            .note((self.tenant, AuditRecordKind::Refused), by, record, now());
        Err(KafkaErrorCode::GroupAuthorizationFailed)
    }
}
