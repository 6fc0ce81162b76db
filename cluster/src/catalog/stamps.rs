//! This cluster as a stamp: its identity, the stamps that it is linked to, and the state of each replicated tenant
//! (`docs/internals/adr/0096`). All types require [`actors::level::Level::STAMPS`]. They are stored, so only append
//! variants.

use std::collections::BTreeMap;

use actors::id::TenantId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::tenant_documents::{DocumentChanges, DocumentHashes};
use super::TenantRecord;
use crate::audit::mirror::ChainSegment;

/// Maximum number of linked stamps, including this one.
pub const STAMPS_MAX: usize = 16;
/// The actor that adds a recovery period to a device CA. Its change does not conflict with an unreplicated one, because
/// it is repeated.
pub const CERTIFICATE_RECOVERY_ACTOR: &str = "certificate-recovery";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamps {
    /// Incremented on every change.
    pub version: u64,
    pub identity: Option<StampIdentity>,
    pub peers: BTreeMap<String, LinkedStamp>,
    /// By the name of the invited stamp.
    pub invitations: BTreeMap<String, PendingInvitation>,
    pub tenants: BTreeMap<TenantId, TenantReplication>,
    /// As a witness: the highest epoch that was claimed for each tenant of other stamps. After a restore, also the
    /// epoch of each tenant that awaits its confirmation, under the name that this stamp had.
    pub claims: BTreeMap<LeaseKey, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampIdentity {
    pub name: String,
    /// The link's private key is derived from this and the cluster secret.
    pub salt: [u8; 32],
}

/// What a stamp announces to its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampProfile {
    pub name: String,
    /// Base URLs of its HTTP API.
    pub urls: Vec<String>,
    /// `host:port` for redirected MQTT clients.
    pub mqtt: String,
    pub shards: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkedStamp {
    pub profile: StampProfile,
    /// A DER-encoded `SubjectPublicKeyInfo`.
    pub public_key: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingInvitation {
    /// SHA-256 of the secret.
    pub hash: [u8; 32],
    pub expires: Timestamp,
}

/// A tenant and the two stamps that hold it, in ascending order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaseKey(TenantId, [String; 2]);

impl LeaseKey {
    pub fn new(tenant: TenantId, mut stamps: [&str; 2]) -> Self {
        stamps.sort_unstable();
        Self(tenant, stamps.map(str::to_owned))
    }

    pub fn stamps(&self) -> &[String; 2] {
        &self.1
    }

    pub fn involves(&self, stamp: &str) -> bool {
        self.1.iter().any(|name| name == stamp)
    }
}

/// This stamp's part in the replication of one tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantReplication {
    /// [`Stamps::version`] at the last change. The shards adopt roles only in this order.
    pub revision: u64,
    /// The revision at which this stamp last had proof that it is the active one.
    pub confirmed_revision: u64,
    pub peer: String,
    /// Incremented whenever the other stamp takes over.
    pub epoch: u64,
    pub phase: ReplicationPhase,
    /// When the phase began.
    pub since: Timestamp,
    /// Identifies the replication logs that this stamp starts. Offsets of different timelines are unrelated. 0 if the
    /// record [is detached](Self::is_detached).
    pub timeline: u64,
    pub witness: Option<WitnessSetting>,
    /// The last forced failover to this stamp.
    pub failover: Option<FailoverRecord>,
    /// Digests from before this time are computed again.
    pub verify_from: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationPhase {
    /// Replication has ended. The tenant is served here and has no standby.
    Unreplicated,
    Active,
    /// A switchover has stopped writes and waits for the standby.
    Draining,
    /// The other stamp took over by force, and has not recovered this stamp's unreplicated writes yet.
    Fenced,
    /// A standby without a complete copy.
    Copying,
    Standby,
    Promoting,
    /// The tenant moved to a stamp with more shards, which cannot replicate back.
    Moved,
    /// The standby's copy is being deleted.
    Removing,
    /// A standby that keeps an outdated copy while it takes a new one. Requires [`actors::level::Level::RESYNC`]. Users
    /// and other stamps see it as `Copying`.
    Resyncing,
}

impl ReplicationPhase {
    pub fn accepts_writes(self) -> bool {
        matches!(self, Self::Unreplicated | Self::Active)
    }

    /// Whether writes wait for the end of the phase.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Draining | Self::Promoting)
    }

    /// Whether the standby follows this stamp.
    pub fn is_source(self) -> bool {
        matches!(self, Self::Active | Self::Draining)
    }

    pub fn is_follower(self) -> bool {
        matches!(self, Self::Copying | Self::Resyncing | Self::Standby)
    }

    /// Whether a read sees all rows of the tenant at some point in time.
    pub fn has_complete_copy(self) -> bool {
        !matches!(self, Self::Copying | Self::Resyncing | Self::Removing)
    }

    /// Whether a forced failover can make this stamp active.
    pub fn can_take_over(self) -> bool {
        matches!(self, Self::Standby | Self::Resyncing | Self::Fenced)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Unreplicated => "unreplicated",
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Fenced => "fenced",
            Self::Copying | Self::Resyncing => "copying",
            Self::Standby => "standby",
            Self::Promoting => "promoting",
            Self::Moved => "moved",
            Self::Removing => "removing",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessSetting {
    pub stamp: String,
    pub stage: WitnessStage,
}

/// The active stamp depends on its lease from before the standby relies on the witness until after it has stopped to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WitnessStage {
    Joining,
    InForce,
    Leaving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverRecord {
    /// The epoch that it started.
    pub epoch: u64,
    pub at: Timestamp,
    /// The replication lag at that time: older writes were replicated.
    pub lag_ms: u64,
    /// The unreplicated writes of the other stamp have been recovered.
    pub is_recovered: bool,
}

impl TenantReplication {
    /// A copy that enters `phase` at `now`.
    #[must_use]
    pub fn entering(&self, phase: ReplicationPhase, now: Timestamp) -> Self {
        Self {
            phase,
            since: now,
            ..self.clone()
        }
    }

    /// Whether the shards and the peer know nothing of this record, as after a restore. While it is `Active`, the stamp
    /// awaits the confirmation that no other one serves the tenant. Once it is `Unreplicated`, it has that confirmation.
    pub fn is_detached(&self) -> bool {
        self.timeline == 0
    }

    pub fn awaits_confirmation(&self) -> bool {
        self.is_detached() && self.phase == ReplicationPhase::Active
    }

    /// The witness, if a failover must go through it.
    pub fn witness_in_force(&self) -> Option<&str> {
        let in_force = self.witness.as_ref().filter(|it| it.stage == WitnessStage::InForce);
        in_force.map(|witness| witness.stamp.as_str())
    }

    /// Whether writes require an unexpired lease.
    pub fn needs_lease(&self) -> bool {
        self.witness
            .as_ref()
            .is_some_and(|it| it.stage != WitnessStage::Joining)
    }

    /// The failover that started the current epoch, if it was forced.
    pub fn current_failover(&self) -> Option<FailoverRecord> {
        self.failover.filter(|failover| failover.epoch == self.epoch)
    }

    pub fn awaits_recovery(&self) -> bool {
        self.current_failover().is_some_and(|failover| !failover.is_recovered)
    }

    /// Whether the other stamp took over before this one had recovered its writes.
    pub fn has_interrupted_recovery(&self) -> bool {
        self.phase == ReplicationPhase::Fenced && self.failover.is_some_and(|failover| !failover.is_recovered)
    }

    /// Whether the change to `next` is the first forced takeover since the last complete recovery.
    pub(super) fn diverges_with(&self, next: &Self) -> bool {
        let is_takeover =
            next.phase == ReplicationPhase::Promoting && next.epoch > self.epoch && next.awaits_recovery();
        is_takeover && !self.has_interrupted_recovery()
    }
}

impl Stamps {
    pub fn name(&self) -> Option<&str> {
        self.identity.as_ref().map(|identity| identity.name.as_str())
    }

    pub fn phase(&self, tenant: TenantId) -> ReplicationPhase {
        let record = self.tenants.get(&tenant);
        record.map_or(ReplicationPhase::Unreplicated, |record| record.phase)
    }

    /// The stamp that serves the tenant instead of this one.
    pub fn redirect(&self, tenant: TenantId) -> Option<&StampProfile> {
        let record = self.tenants.get(&tenant)?;
        let is_elsewhere = !record.phase.accepts_writes() && !record.phase.is_transient();
        Some(&self.peers.get(&record.peer).filter(|_| is_elsewhere)?.profile)
    }

    /// The tenants that this stamp shares, or last shared, with `peer`.
    pub fn shared_with<'a>(&'a self, peer: &'a str) -> impl Iterator<Item = (TenantId, &'a TenantReplication)> {
        self.attached().filter(move |(_, record)| record.peer == peer)
    }

    /// The records that are not [detached](TenantReplication::is_detached).
    pub fn attached(&self) -> impl Iterator<Item = (TenantId, &TenantReplication)> {
        let attached = self.tenants.iter().filter(|(_, record)| !record.is_detached());
        attached.map(|(tenant, record)| (*tenant, record))
    }

    /// Whether a failover may have left gaps in the offsets of a feed.
    pub fn may_have_gaps(&self) -> bool {
        self.version > 0
    }

    /// A tenant that needs the link to `peer`.
    pub fn user_of(&self, peer: &str) -> Option<TenantId> {
        let uses = |record: &TenantReplication| {
            record.phase != ReplicationPhase::Unreplicated
                && (record.peer == peer || record.witness.as_ref().is_some_and(|it| it.stamp == peer))
        };
        self.attached().find(|(_, record)| uses(record)).map(|(id, _)| id)
    }
}

/// A change with `if_revision` is rejected unless that is the revision of the tenant's record; 0 means none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum StampChange {
    /// Rejected if the stamp has another name and is linked.
    Identify(StampIdentity),
    Invite(String, PendingInvitation),
    /// Adds or updates a link, and consumes the stamp's invitation.
    Link(LinkedStamp),
    /// Rejected while a tenant needs the link.
    Unlink(String),
    /// `is_confirmed` sets [`TenantReplication::confirmed_revision`].
    SetTenant {
        tenant: TenantId,
        if_revision: u64,
        record: Box<TenantReplication>,
        is_confirmed: bool,
    },
    /// Creates the standby of a tenant.
    AddStandby {
        tenant: Box<TenantRecord>,
        if_revision: u64,
        record: Box<TenantReplication>,
    },
    /// Deletes a standby whose shards have no rows left.
    RemoveStandby {
        tenant: TenantId,
        if_revision: u64,
    },
    /// Rejected unless the tenant is a standby in this epoch.
    CopyDocuments {
        tenant: TenantId,
        epoch: u64,
        changes: DocumentChanges,
    },
    /// Rejected like `CopyDocuments`.
    CopyAuditRecords {
        tenant: TenantId,
        epoch: u64,
        segment: ChainSegment,
    },
    /// Reapplies unreplicated changes. Rejected unless the tenant is active and the documents have these hashes.
    RecoverDocuments {
        tenant: TenantId,
        expected: DocumentHashes,
        changes: DocumentChanges,
    },
    /// As a witness. Rejected if a higher epoch was claimed.
    Claim(LeaseKey, u64),
}
