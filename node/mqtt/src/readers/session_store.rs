//! Stores an application's persistent session: its offsets, owner and expiry (`docs/internals/adr/0075`).
//!
//! Below [`Level::CONSUMER_SESSIONS`] only the offsets are stored.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::audit::AuditOrigin;
use actors::level::Level;
use actors::ports::CallError;
use cluster::api::{FeedCursor, FeedGroupKey, FeedPartition, SessionAction, SessionCommit};
use cluster::audit::AuditRecordKind;
use node_auth::access::internal_group::MQTT_SESSION;
use node_auth::access::operation::Operation;
use node_auth::consumer_auth::{ConsumerAuthenticator, ConsumerRejection, FeedPrincipal};
use node_backend::Backend;
use node_base::audit::AuditDetails;
use node_base::clock::now;

use super::MqttFeedReader;
use crate::shared::GatewayContext;

/// Added to the expiry while the client is connected, because a node that fails cannot record the disconnection.
const LEASE_SECS: u64 = 90;
/// An idle connection renews its lease this often.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
const DEADLINE: Duration = Duration::from_secs(5);

type Cursors = BTreeMap<FeedPartition, FeedCursor>;

/// Checks that the reader may resume or delete the session of a client id. A denial is logged and audited.
///
/// # Errors
/// `Denied`: another token owns the session. `Unavailable`: the owner could not be read.
pub(super) async fn authorize(
    (shared, authenticator): (&GatewayContext, &ConsumerAuthenticator),
    reader: &FeedPrincipal,
    client_id: &str,
    peer: SocketAddr,
) -> Result<(), ConsumerRejection> {
    if authenticator.backend.level() < Level::CONSUMER_SESSIONS || reader.authorize(Operation::DeleteGroup).is_ok() {
        return Ok(());
    }
    let group = group_of(reader, client_id);
    let owner = authenticator.backend.session_owner(group.clone(), DEADLINE).await;
    let Some(owner) = owner.map_err(|_| ConsumerRejection::Unavailable)? else {
        return Ok(());
    };
    let result = authenticator.authorize_session(reader, &owner).await;
    if let Err(ConsumerRejection::Denied(reason)) = &result {
        tracing::warn!(%peer, client = client_id, token = reader.principal_name(), %reason, "MQTT session takeover denied");
        let by = AuditOrigin {
            who: reader.principal_name(),
            from: peer.ip().to_canonical().to_string(),
            node: authenticator.backend.node(),
            what: "MQTT session takeover".to_owned(),
            ..AuditOrigin::default()
        };
        let record = AuditDetails {
            object: format!("group {}", group.name.escape_debug()),
            ..AuditDetails::default()
        };
        shared
            .audit
            .note((reader.tenant, AuditRecordKind::Refused), by, record, now());
    }
    result
}

/// Writes the session of one connection.
pub(super) struct SessionStore {
    backend: Arc<dyn Backend>,
    pub group: FeedGroupKey,
    owner: String,
    connection: u64,
    expiry_secs: u32,
    /// Time of the last successful commit; `None` if this connection has stored no session.
    committed_at: Cell<Option<Instant>>,
    /// The shard has recorded this connection as the holder of the session.
    is_holder: Cell<bool>,
    is_fenced: Cell<bool>,
}

impl SessionStore {
    pub fn new(backend: Arc<dyn Backend>, reading: &MqttFeedReader, connection: u64) -> Self {
        Self {
            backend,
            group: group_of(&reading.principal, &reading.client_id),
            owner: reading.principal.principal_name(),
            connection,
            expiry_secs: reading.expiry_secs,
            committed_at: Cell::new(None),
            is_holder: Cell::new(false),
            is_fenced: Cell::new(false),
        }
    }

    /// Whether the session was taken over or deleted.
    pub fn is_fenced(&self) -> bool {
        self.is_fenced.get()
    }

    pub fn needs_renewal(&self) -> bool {
        let is_due = |at: Instant| at.elapsed() >= RENEWAL_INTERVAL;
        self.has_sessions() && self.committed_at.get().is_some_and(is_due)
    }

    /// Commits offsets and renews the lease; the first commit opens the session. Returns `false` if the tenant has too
    /// many groups, or if the connection is fenced.
    pub async fn commit(&self, cursors: Cursors) -> Result<bool, CallError> {
        let (has_sessions, was_holder) = (self.has_sessions(), self.is_holder.get());
        let group = self.group.clone();
        let result = if has_sessions {
            let action = if was_holder {
                SessionAction::Renew
            } else {
                SessionAction::Open
            };
            let ttl_secs = ttl_secs(self.expiry_secs).map(|secs| secs + LEASE_SECS);
            let commit = self.request(action, ttl_secs, cursors);
            self.backend.commit_session(group, commit, DEADLINE).await?
        } else {
            self.backend.set_group_offsets(group, Some(cursors), DEADLINE).await?
        };
        if result.is_ok() {
            self.committed_at.set(Some(Instant::now()));
            self.is_holder.set(has_sessions || self.is_holder.get());
        } else if was_holder {
            self.is_fenced.set(true);
        }
        Ok(result.is_ok())
    }

    /// Commits the last offsets and starts the expiry interval, which a DISCONNECT packet may have changed.
    ///
    /// # Errors
    /// The shard did not respond in time; the session then expires with its lease.
    pub async fn close(&self, cursors: Cursors, new_expiry_secs: Option<u32>) -> Result<(), CallError> {
        let expiry_secs = new_expiry_secs.unwrap_or(self.expiry_secs);
        let group = self.group.clone();
        // A rejection means that another connection holds the session.
        if self.is_holder.get() {
            let commit = self.request(SessionAction::Close, ttl_secs(expiry_secs), cursors);
            let _refused = self.backend.commit_session(group, commit, DEADLINE).await?;
        } else if self.committed_at.get().is_some() {
            let cursors = (expiry_secs > 0).then_some(cursors);
            let _refused = self.backend.set_group_offsets(group, cursors, DEADLINE).await?;
        }
        Ok(())
    }

    fn has_sessions(&self) -> bool {
        self.backend.level() >= Level::CONSUMER_SESSIONS
    }

    fn request(&self, action: SessionAction, ttl_secs: Option<u64>, cursors: Cursors) -> SessionCommit {
        SessionCommit {
            action,
            owner: self.owner.clone(),
            connection: self.connection,
            ttl_secs,
            cursors,
        }
    }
}

fn group_of(reader: &FeedPrincipal, client_id: &str) -> FeedGroupKey {
    FeedGroupKey {
        tenant: reader.tenant,
        name: format!("{MQTT_SESSION}{client_id}"),
    }
}

/// The largest interval means "never", and is used for persistent sessions of MQTT 3.1.1.
fn ttl_secs(expiry_secs: u32) -> Option<u64> {
    (expiry_secs != u32::MAX).then_some(u64::from(expiry_secs))
}
