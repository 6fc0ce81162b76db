//! The Kafka error codes that this server returns.

use actors::ports::CallError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i16)]
pub enum KafkaErrorCode {
    None = 0,
    OffsetOutOfRange = 1,
    UnknownTopicOrPartition = 3,
    NotLeaderOrFollower = 6,
    OffsetMetadataTooLarge = 12,
    CoordinatorLoadInProgress = 14,
    CoordinatorNotAvailable = 15,
    NotCoordinator = 16,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    ClusterAuthorizationFailed = 31,
    UnsupportedSaslMechanism = 33,
    IllegalSaslState = 34,
    UnsupportedVersion = 35,
    InvalidRequest = 42,
    SaslAuthenticationFailed = 58,
    GroupIdNotFound = 69,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
    NonEmptyGroup = 68,
}

impl KafkaErrorCode {
    /// Maps a failed shard read to a code that makes the client look up the leader again.
    pub fn from_shard_error(error: &CallError) -> Self {
        tracing::debug!(%error, "failed to read a feed; the client will retry");
        Self::NotLeaderOrFollower
    }

    /// Maps a failed call to a group's shard to a coordinator error.
    pub fn from_group_error(error: &CallError) -> Self {
        match error {
            CallError::NotLeader { .. } => Self::NotCoordinator,
            _ => Self::CoordinatorNotAvailable,
        }
    }
}
