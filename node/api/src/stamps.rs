//! Stamps, which are linked clusters, and the replication of tenants between them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// On a standby's responses: writes that were acknowledged more than this many milliseconds ago are included.
pub const LAG_HEADER: &str = "x-holdfast-replication-lag-ms";
/// A standby that is further behind warns its readers.
pub const STANDBY_LAG_MAX: std::time::Duration = std::time::Duration::from_secs(30);

pub fn stale_copy_warning(active_stamp: &str) -> String {
    format!(
        "this stamp is a standby, and more than {} s behind; recent writes are only on stamp {active_stamp}",
        STANDBY_LAG_MAX.as_secs()
    )
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StampsView {
    /// Null until `stamp.name` or an invitation names this stamp.
    pub name: Option<String>,
    pub urls: Vec<String>,
    pub shards: u16,
    pub links: Vec<StampLinkView>,
    pub invitations: Vec<PendingInvitationView>,
    /// The replicated tenants.
    pub tenants: Vec<ReplicationView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StampLinkView {
    pub name: String,
    /// `up` or `down`.
    pub state: String,
    pub urls: Vec<String>,
    pub shards: u16,
    /// The time since its last response.
    pub last_contact_ms: Option<u64>,
    /// The duration of the last status request.
    pub round_trip_ms: Option<u64>,
    /// Its active feature level. Known only while the stamps share a tenant.
    #[serde(default)]
    pub feature_level: Option<u16>,
    /// The highest feature level that all its nodes support.
    #[serde(default)]
    pub supported_level: Option<u16>,
    /// Why the link is down, and why this stamp refuses to be the standby of a tenant.
    pub problems: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PendingInvitationView {
    pub name: String,
    pub expires_at: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateInvitationBody {
    /// The name of the stamp to invite.
    pub name: String,
    /// The name of this stamp, if it has none yet.
    pub own_name: Option<String>,
}

#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct InvitationView {
    pub name: String,
    pub from: String,
    pub expires_at: String,
    /// A secret that links one stamp.
    pub invitation: String,
}

#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkStampBody {
    pub invitation: String,
}

/// A tenant's replication as this stamp knows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ReplicationView {
    pub tenant: String,
    /// This stamp's name.
    pub stamp: Option<String>,
    /// `unreplicated`, `active`, `draining`, `fenced`, `copying`, `standby`, `promoting`, `moved` or `removing`.
    pub state: String,
    pub since: Option<String>,
    /// False on an active stamp that cannot rule out a failover.
    pub accepts_writes: bool,
    /// Whether a failover can make this stamp active. Also true while it is `copying`, unless that is its first copy.
    #[serde(default)]
    pub can_take_over: bool,
    /// Null during a switchover or failover.
    pub active_stamp: Option<String>,
    /// The other stamp.
    pub peer: Option<String>,
    /// Its state at the last contact, if that was in the same epoch.
    pub peer_state: Option<String>,
    /// Incremented by every switchover and failover.
    pub epoch: u64,
    /// The standby has every write that was acknowledged longer ago than this.
    pub lag_ms: Option<u64>,
    /// Changes that the standby has not confirmed.
    pub backlog_bytes: u64,
    /// The standby's shards that have a complete copy.
    pub shards_copied: u16,
    pub shards: u16,
    /// Firmware images that the standby lacks.
    pub missing_images: u64,
    /// Set while the standby, or this stamp after a takeover, lacks archived history, or else uploaded files.
    #[serde(default)]
    pub history_gap: Option<HistoryGapView>,
    /// When the digests of both stamps were last equal.
    pub verified_at: Option<String>,
    pub witness: Option<String>,
    /// Whether the standby takes over by itself.
    pub automatic_failover: bool,
    /// The last failover to this stamp.
    pub last_failover: Option<FailoverView>,
    pub conflicts: u64,
    /// What an operator should attend to.
    pub problem: Option<String>,
    /// How the retention of the two stamps differs. Only in responses about a single tenant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retention_warnings: Vec<String>,
    /// The result of the continuous check. Null unless the tenant has a standby.
    #[serde(default)]
    pub check: Option<StandbyCheckView>,
}

/// Whether the standby could serve the tenant now.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct StandbyCheckView {
    pub tenant: String,
    /// Null if the tenant has no standby.
    pub active_stamp: Option<String>,
    pub standby_stamp: Option<String>,
    /// `ready`, `not_ready` or `unknown`.
    pub result: String,
    /// The most severe first.
    pub findings: Vec<CheckFindingView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CheckFindingView {
    /// `copy`, `link`, `lag`, `images`, `history`, `uploads`, `shards`, `settings`, `keys`, `destinations`, `feature_level`,
    /// `disk`, `health` or `witness`.
    pub area: String,
    /// `data_loss`, `not_ready`, `unknown` or `warning`. A standby with only warnings is ready.
    pub severity: String,
    pub detail: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryGapView {
    pub reason: String,
    /// Whether a transfer is under way. Otherwise an operator may have to act.
    pub is_closing: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct FailoverView {
    pub epoch: u64,
    pub at: String,
    /// Writes that were acknowledged within this time before the failover may not have been replicated.
    pub lag_ms: u64,
    /// Whether they have been recovered from the other stamp.
    pub recovered: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicateBody {
    /// The standby.
    pub to: String,
    /// A third stamp that makes the failover automatic. If omitted, the current one stays.
    pub witness: Option<String>,
    #[serde(default)]
    pub remove_witness: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SwitchoverBody {
    /// Defaults to the standby.
    pub to: Option<String>,
    /// Proceeds although the standby lags, lacks images or destinations, or would delete data because of its settings.
    #[serde(default)]
    pub force: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FailoverBody {
    /// Required: unreplicated writes are missing until the other stamp returns.
    #[serde(default)]
    pub accept_data_loss: bool,
    /// Removes the witness instead of asking it. Both stamps may then accept writes until they have contact.
    #[serde(default)]
    pub ignore_witness: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ResumeBody {
    /// Required: if the other stamp has taken over, both then accept writes.
    #[serde(default)]
    pub force: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct VerificationView {
    /// The digests are equal once `verified_at` has reached this time.
    pub started_at: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConflictList {
    pub items: Vec<ConflictView>,
    /// Set if more may follow, even after an empty page. Send it as `after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Selects one page of conflicts. Without a filter, it selects all kinds.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ApplyConflictsBody {
    /// Only this device and its modules.
    pub device: Option<String>,
    /// Only this object, or those with this first word.
    pub object: Option<String>,
    /// The `next` of the previous page.
    pub after: Option<String>,
    /// 1 to 1,000, which is the default.
    pub limit: Option<usize>,
    /// Changes nothing.
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AppliedConflicts {
    pub items: Vec<AppliedConflict>,
    /// Set if more may follow, even after an empty page. Send it as `after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AppliedConflict {
    pub conflict: ConflictView,
    /// `applied`, or `applicable` in a dry run. A conflict stays listed if it is `skipped`, or has `failed` for now.
    pub outcome: String,
    /// Why it was skipped or has failed.
    pub detail: Option<String>,
}

/// A change that the old stamp had acknowledged but not replicated, and that was not reapplied.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConflictView {
    /// Unique on this stamp.
    #[serde(default)]
    pub id: String,
    pub epoch: u64,
    pub device: Option<String>,
    /// What was changed, such as `desired` or `rule hot-pump`.
    pub object: String,
    pub reason: String,
    /// The value that was not applied. For a twin section, it is a merge patch.
    pub value: Option<String>,
    /// Why it cannot be applied in bulk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_applicable: Option<String>,
    pub found_at: String,
}

/// The device CAs of other stamps that the responding stamp trusts for a tenant.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceRootList {
    pub items: Vec<DeviceRootView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceRootView {
    /// The stamp from which the CA was copied.
    pub stamp: String,
    /// Whether the tenant is still replicated with that stamp, so that removing the CA there removes it here.
    pub followed: bool,
    pub subject: String,
    pub sha256: String,
}
