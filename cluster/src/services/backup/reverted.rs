//! Finds the access that a restore would grant again: everything that is valid at the restore point but was revoked,
//! disabled, deleted or given new keys in a later state of the same backup.

use std::io;

use actors::device::{DeviceCredentials, DeviceRegistration, RegistrationStatus, SecretKey};
use actors::edge::{EdgeIdentity, EdgeState};
use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;
use serde::Serialize;

use super::state_restore::GENERATION;
use super::{GroupReplay, StateRestore};
use crate::catalog::restore::Grants;
use crate::keys::{self, KeyRange, KeySpace};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RevertedKind {
    Token,
    Policy,
    Enrollment,
    Tenant,
    Edge,
    Device,
}

/// One change that a restore undoes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct RevertedChange {
    pub kind: RevertedKind,
    /// The tenant's name; `None` for a cluster-wide token.
    pub tenant: Option<String>,
    pub id: String,
    /// Name and role of a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// What happened after the restore point: `revoked`, `deleted`, `disabled` or `credentials changed`.
    pub change: &'static str,
    /// The credentials changed because the device obtained a certificate, which it can renew after the restore.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub renewed: bool,
}

const CREDENTIALS_CHANGED: &str = "credentials changed";

impl StateRestore {
    /// Compares a restored group with `later`, a later state of it. The catalog must already be restored. Tokens that
    /// have expired by `now` are omitted.
    pub fn reverted(&self, later: &GroupReplay, now: Timestamp) -> io::Result<Vec<RevertedChange>> {
        let restored = Grants::read(&*self.store)?;
        let (later_space, later_view) = later.shared.pinned()?;
        let shard = later.shard();
        if shard == ShardId::CATALOG {
            return Ok(catalog_changes(&restored, &Grants::read(&*later.shared.store)?, now));
        }
        let registration = |core: &[u8]| {
            let (state, _) = crate::shard::rows::decode_core(core)?;
            io::Result::Ok(state.registration)
        };
        let generation = GENERATION;
        let (space, mut found) = (KeySpace { shard, generation }, Vec::new());
        let mut compare = |row: &[u8], core: &[u8]| -> io::Result<()> {
            let (Some(key), Some(before)) = (keys::parse_device(row), registration(core)?) else {
                return Ok(());
            };
            if key.device.is_login() {
                return Ok(());
            }
            let after = later_view.get(&later_space.device(&key))?;
            let after = after.map(|core| registration(&core)).transpose()?.flatten();
            let identity = |row: Option<Vec<u8>>| EdgeState::decode_row(&row?).ok()?.identity;
            let may_be_edge = before.gateway.is_none() && after.is_some();
            let row = if may_be_edge {
                later_view.get(&later_space.edge_state(&key))?
            } else {
                None
            };
            if let Some(later) = identity(row) {
                let earlier = identity(self.store.get(&space.edge_state(&key))?);
                let change = earlier.and_then(|earlier| edge_change(&earlier, &later));
                let edge = (RevertedKind::Edge, key.tenant, key.device.as_str());
                found.extend(change.map(|change| entry(&restored, edge, change)));
            }
            let changes = device_changes(&before, after.as_ref()).into_iter();
            let id = key.device.as_str();
            let credentials = after.as_ref().and_then(|it| it.credentials.as_deref());
            // An operator who replaces the list resets the count.
            let was_issued = matches!(credentials, Some(DeviceCredentials::Issued(it)) if it.period.1 > 0);
            found.extend(changes.map(|change| RevertedChange {
                renewed: was_issued && change == CREDENTIALS_CHANGED,
                ..entry(&restored, (RevertedKind::Device, key.tenant, id), change)
            }));
            Ok(())
        };
        let KeyRange { from, to } = space.devices();
        let mut outcome = Ok(());
        self.store.view().scan(&from, &to, &mut |row, core| {
            outcome = compare(row, core);
            outcome.is_ok()
        })?;
        outcome.map(|()| found)
    }
}

fn entry(
    restored: &Grants,
    (kind, tenant, id): (RevertedKind, TenantId, &str),
    change: &'static str,
) -> RevertedChange {
    RevertedChange {
        kind,
        tenant: restored.tenants.get(tenant).map(|tenant| tenant.name.clone()),
        id: id.to_owned(),
        name: None,
        change,
        renewed: false,
    }
}

fn device_changes(before: &DeviceRegistration, after: Option<&DeviceRegistration>) -> Vec<&'static str> {
    let is_enabled = before.status == RegistrationStatus::Enabled;
    let Some(after) = after else {
        return Vec::from_iter(is_enabled.then_some("deleted"));
    };
    let same_credentials = match (before.credentials.as_deref(), after.credentials.as_deref()) {
        (
            Some(DeviceCredentials::Keys { primary, secondary }),
            Some(DeviceCredentials::Keys {
                primary: later_primary,
                secondary: later_secondary,
            }),
        ) => still_valid([primary, secondary], [later_primary, later_secondary]),
        (Some(DeviceCredentials::Password(hash)), Some(DeviceCredentials::Password(later))) => {
            hash.digest() == later.digest()
        }
        (before, after) => before == after,
    };
    let disabled = (is_enabled && after.status == RegistrationStatus::Disabled).then_some("disabled");
    let is_revoked = after.credentials.as_deref().is_some_and(DeviceCredentials::is_revoked);
    let has_lost_token = before
        .login()
        .is_some_and(|it| it.is_token() && Some(it) != after.login());
    let changed =
        (!same_credentials || has_lost_token).then_some(if is_revoked { "revoked" } else { CREDENTIALS_CHANGED });
    disabled.into_iter().chain(changed).collect()
}

fn edge_change(before: &EdgeIdentity, after: &EdgeIdentity) -> Option<&'static str> {
    if before.revoked_at.is_some() {
        None
    } else if after.revoked_at.is_some() {
        Some("revoked")
    } else {
        (!before.public_key.is_empty() && before.public_key != after.public_key).then_some(CREDENTIALS_CHANGED)
    }
}

/// Compares digests, because rotating the root key changes the stored bytes of every key.
fn still_valid(before: [&SecretKey; 2], after: [&SecretKey; 2]) -> bool {
    let after = after.map(SecretKey::digest);
    before.iter().all(|key| after.contains(&key.digest()))
}

fn catalog_changes(restored: &Grants, later: &Grants, now: Timestamp) -> Vec<RevertedChange> {
    let mut found = Vec::new();
    for (id, token) in restored.access.tokens.iter() {
        if token.expires > now && !later.access.tokens.contains_key(id) {
            let tenant = token.tenant.unwrap_or(crate::audit::CLUSTER);
            found.push(RevertedChange {
                name: Some(format!("{} ({})", token.name, token.role)),
                ..entry(restored, (RevertedKind::Token, tenant, id), "revoked")
            });
        }
    }
    for (at, policy) in &restored.access.policies {
        let change = match later.access.policies.get(at) {
            None => "deleted",
            Some(after) if still_valid([&policy.primary, &policy.secondary], [&after.primary, &after.secondary]) => {
                continue
            }
            Some(_) => CREDENTIALS_CHANGED,
        };
        found.push(entry(restored, (RevertedKind::Policy, at.0, &at.1), change));
    }
    for (at, group) in restored.catalog.enrollments.iter().filter(|(_, group)| group.enabled) {
        let change = match later.catalog.enrollments.get(at) {
            None => "deleted",
            Some(after) if !after.enabled => "disabled",
            Some(after)
                if still_valid([&group.primary, &group.secondary], [&after.primary, &after.secondary])
                    && group.authorities.iter().all(|known| after.authorities.contains(known)) =>
            {
                continue
            }
            Some(_) => CREDENTIALS_CHANGED,
        };
        found.push(entry(restored, (RevertedKind::Enrollment, at.0, &at.1), change));
    }
    for tenant in restored.tenants.all() {
        if tenant.enabled && !later.tenants.is_enabled(tenant.id) {
            found.push(entry(
                restored,
                (RevertedKind::Tenant, tenant.id, &tenant.name),
                "disabled",
            ));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edge_whose_key_would_be_valid_again_is_listed() {
        let edge = |key: &[u8], is_revoked: bool| EdgeIdentity {
            public_key: key.to_vec(),
            revoked_at: is_revoked.then_some(Timestamp(1)),
            ..EdgeIdentity::default()
        };
        for (before, after, expected) in [
            (edge(b"a", false), edge(b"a", false), None),
            (edge(b"a", false), edge(b"a", true), Some("revoked")),
            (edge(b"a", false), edge(b"b", false), Some(CREDENTIALS_CHANGED)),
            (edge(b"a", true), edge(b"b", false), None),
            (edge(b"", false), edge(b"a", false), None),
        ] {
            assert_eq!(edge_change(&before, &after), expected, "{before:?} {after:?}");
        }
    }
}
