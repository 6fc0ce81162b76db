//! Consumer groups that belong to one client: the persistent MQTT sessions of applications (`docs/internals/adr/0075`).
//!
//! These types are stored and exchanged starting with [`actors::level::Level::CONSUMER_SESSIONS`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{FeedCursor, FeedPartition};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerSession {
    /// The credential that last opened the session, as named in the audit log.
    pub owner: String,
    /// The only connection that may commit; `None` after it has closed.
    pub connection: Option<u64>,
    /// The group is deleted this long after its last commit; `None` means never.
    pub ttl_secs: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionAction {
    /// Creates the session or takes it over, and fences its previous connection. The caller authorizes this.
    Open,
    /// Rejected unless the connection holds the session.
    Renew,
    /// Like `Renew`, and releases the session. With a TTL of 0 it deletes the group.
    Close,
}

/// An offset commit by the connection of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionCommit {
    pub action: SessionAction,
    pub owner: String,
    pub connection: u64,
    pub ttl_secs: Option<u64>,
    pub cursors: BTreeMap<FeedPartition, FeedCursor>,
}
