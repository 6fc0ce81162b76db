//! Applies the permission table and the reserved group names to Kafka requests.

use actors::audit::By;
use cluster::api::FeedGroupKey;
use cluster::audit::Kind;
use node_base::access::internal_group;
use node_base::access::operation::Operation;
use node_base::audit::Told;
use node_base::clock::now;

use super::connection::Client;
use super::error::Code;
use super::wire::Api;

/// The operation that a request needs as a whole. Requests that change a group also call [`Client::authorize_group`].
pub fn operation(api: Api) -> Option<Operation> {
    match api {
        Api::Fetch | Api::ListOffsets | Api::Metadata | Api::DescribeConfigs => Some(Operation::ReadFeed),
        Api::OffsetFetch | Api::FindCoordinator | Api::DescribeGroups | Api::ListGroups => {
            Some(Operation::DescribeGroups)
        }
        Api::JoinGroup | Api::SyncGroup | Api::Heartbeat | Api::LeaveGroup => Some(Operation::ConsumeInGroup),
        // Authorized for each group, so that the response can carry the error.
        Api::OffsetCommit | Api::DeleteGroups => None,
        // Always refused.
        Api::Produce | Api::InitProducerId => None,
        Api::ApiVersions | Api::SaslHandshake | Api::SaslAuthenticate => None,
    }
}

impl Client {
    /// Whether the client may join, commit to or delete the group. A denial goes to the audit log.
    ///
    /// # Errors
    /// `GroupAuthorizationFailed`: the name is reserved, or the token lacks the permission.
    pub fn authorize_group(&self, operation: Operation, group: &FeedGroupKey) -> Result<(), Code> {
        let reason = match self.reader.authorize(operation) {
            Ok(()) if !internal_group::is_reserved(&group.name) => return Ok(()),
            Ok(()) => "the name is reserved for routes, MQTT subscriptions and Event Hubs readers".to_owned(),
            Err(refused) => refused.to_string(),
        };
        // The response has no field for the reason.
        tracing::info!(peer = %self.peer, group = ?group.name, reason, "Kafka group request denied");
        let by = By {
            who: self.reader.who(),
            from: self.peer.ip().to_canonical().to_string(),
            node: self.shared.backend.node(),
            what: format!("KAFKA {}", operation.name()),
            ..By::default()
        };
        let record = Told {
            object: format!("group {}", group.name.escape_debug()),
            ..Told::default()
        };
        self.shared.desk.note((self.tenant, Kind::Refused), by, record, now());
        Err(Code::GroupAuthorizationFailed)
    }
}
