//! Tenants and the host names that map devices to them.
//!
//! Stored separately from the catalog, because every CONNECT reads it and changes do not increment the epoch. Ids are
//! never reused, so a new tenant cannot inherit old data. Those of temporary tenants are random, and their rows are
//! deleted with them.

use super::stamps::Stamps;
use std::collections::BTreeMap;
use std::sync::Arc;

use actors::id::TenantId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Maximum number of tenants. Temporary tenants are counted separately.
pub const TENANTS_MAX: usize = 1_000;
/// Maximum number of host names per tenant.
pub const HOSTS_MAX: usize = 16;
/// Maximum length of a tenant name.
pub const NAME_BYTES_MAX: usize = 32;
/// Maximum length of a DNS host name.
pub const HOST_BYTES_MAX: usize = 253;
/// Maximum length of an id scope.
pub const SCOPE_BYTES_MAX: usize = 64;
/// Name of the tenant that every cluster has: [`TenantId::DEFAULT`].
pub const DEFAULT: &str = "default";
/// Valid quota values. To allow nothing, disable the tenant.
pub const QUOTA_RANGE: std::ops::RangeInclusive<u64> = 1..=1_000_000_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenants {
    /// Incremented on every change.
    pub version: u64,
    by_id: BTreeMap<TenantId, TenantRecord>,
    names: BTreeMap<String, TenantId>,
    hosts: BTreeMap<String, TenantId>,
    scopes: BTreeMap<String, TenantId>,
    /// The next tenant id. Never decreases.
    next: u32,
    /// Stored in its own row. Its changes also increment `version`.
    #[serde(skip)]
    stamps: Arc<Stamps>,
    /// Stored in its own row. Only a restore sets it.
    #[serde(skip)]
    pub(super) implicit: Option<TenantId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantRecord {
    pub id: TenantId,
    pub name: String,
    /// Lowercase host names that its devices connect to, unique across tenants. Self-registering devices are assigned
    /// the first.
    pub hosts: Vec<String>,
    /// Registrations with this id scope belong to this tenant.
    pub id_scope: Option<String>,
    /// Whether its devices may connect and its tokens are valid.
    pub enabled: bool,
    pub quota: TenantQuota,
    /// The version of [`Tenants`] at this tenant's last change.
    pub version: u64,
    pub created: Timestamp,
    pub updated: Timestamp,
}

/// A tenant's cluster-wide limits. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantQuota {
    /// Registered devices.
    pub devices: Option<u64>,
    /// MQTT and AMQP connections of devices.
    pub connections: Option<u64>,
    /// Messages that devices send, over MQTT, AMQP and HTTP.
    pub messages_per_sec: Option<u64>,
}

impl TenantQuota {
    fn all(&self) -> [Option<u64>; 3] {
        [self.devices, self.connections, self.messages_per_sec]
    }

    pub fn is_unlimited(&self) -> bool {
        self.all() == [None; 3]
    }
}

/// A partial update: fields that are `None` are left unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantSettings {
    pub hosts: Option<Vec<String>>,
    /// `Some(None)` removes the id scope.
    pub id_scope: Option<Option<String>>,
    pub enabled: Option<bool>,
    pub quota: QuotaSettings,
}

/// A partial quota update. `Some(None)` removes a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaSettings {
    pub devices: Option<Option<u64>>,
    pub connections: Option<Option<u64>>,
    pub messages_per_sec: Option<Option<u64>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TenantChange {
    /// Rejected if the name exists.
    Create {
        name: String,
        settings: TenantSettings,
        at: Timestamp,
    },
    /// Rejected if the tenant's version differs from `if_version`.
    Set {
        name: String,
        settings: TenantSettings,
        if_version: Option<u64>,
        at: Timestamp,
    },
}

/// The reason a tenant change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TenantRefusal {
    #[error("tenant {0} does not exist")]
    Missing(String),
    #[error("tenant {0} does not have the expected version; read it again")]
    Stale(String),
    #[error("{0}")]
    Taken(String),
    #[error("{0}")]
    Invalid(String),
}

impl Default for Tenants {
    fn default() -> Self {
        let default = TenantRecord {
            id: TenantId::DEFAULT,
            name: DEFAULT.to_owned(),
            hosts: Vec::new(),
            id_scope: None,
            enabled: true,
            quota: TenantQuota::default(),
            version: 0,
            created: Timestamp(0),
            updated: Timestamp(0),
        };
        Self {
            version: 0,
            names: BTreeMap::from([(default.name.clone(), default.id)]),
            by_id: BTreeMap::from([(default.id, default)]),
            hosts: BTreeMap::new(),
            scopes: BTreeMap::new(),
            next: TenantId::DEFAULT.0 + 1,
            stamps: Arc::default(),
            implicit: None,
        }
    }
}

impl Tenants {
    pub fn get(&self, id: TenantId) -> Option<&TenantRecord> {
        self.by_id.get(&id)
    }

    pub fn by_name(&self, name: &str) -> Option<&TenantRecord> {
        self.get(*self.names.get(name)?)
    }

    /// Looks up a tenant by host name, ignoring case.
    pub fn by_host(&self, host: &str) -> Option<&TenantRecord> {
        self.get(*self.hosts.get(&host.to_ascii_lowercase())?)
    }

    pub fn by_id_scope(&self, scope: &str) -> Option<&TenantRecord> {
        self.get(*self.scopes.get(scope)?)
    }

    /// The tenant of clients that name none: `default`, unless this cluster has renamed its own.
    pub fn implicit(&self) -> TenantId {
        let renamed = self.implicit.filter(|id| self.by_id.contains_key(id));
        renamed.unwrap_or(TenantId::DEFAULT)
    }

    /// Returns `false` for an unknown tenant.
    pub fn is_enabled(&self, id: TenantId) -> bool {
        self.get(id).is_some_and(|tenant| tenant.enabled)
    }

    /// Whether the tenant is enabled, and is not served by another stamp.
    pub fn is_active(&self, id: TenantId) -> bool {
        self.is_enabled(id) && self.stamps.phase(id).accepts_writes()
    }

    pub fn stamps(&self) -> &Arc<Stamps> {
        &self.stamps
    }

    pub(super) fn set_stamps(&mut self, stamps: Stamps) {
        self.stamps = Arc::new(stamps);
    }

    /// New tenants get ids from `first` on.
    pub(super) fn number_from(&mut self, first: u32) {
        self.next = first;
    }

    /// Stores the record of another stamp with its version. Nothing changes on an error.
    pub(super) fn store(&mut self, tenant: TenantRecord) -> Result<(), TenantRefusal> {
        let mut after = self.clone();
        after.version = after.version.max(tenant.version) + 1;
        after.put(tenant)?;
        *self = after;
        Ok(())
    }

    /// Adds a tenant of another stamp under its own id. It replaces a tenant with the same name, and another one with
    /// its id gets a new id. The caller checks that they are empty.
    pub fn add_standby(&mut self, tenant: TenantRecord) -> Result<(), TenantRefusal> {
        if let Some(namesake) = self.by_name(&tenant.name).map(|known| known.id) {
            self.unindex(namesake);
        }
        let (id, displaced) = (tenant.id, self.unindex(tenant.id));
        self.store(tenant)?;
        if let Some(displaced) = displaced {
            let id = self.next_id();
            self.store(TenantRecord { id, ..displaced })?;
        }
        if self.count_like(id) <= TENANTS_MAX {
            Ok(())
        } else {
            Err(TenantRefusal::Taken(format!(
                "the limit of {TENANTS_MAX} tenants is reached"
            )))
        }
    }

    /// Removes a standby. The default tenant is reset and disabled instead, because its devices belong to another stamp.
    pub(super) fn remove(&mut self, id: TenantId) {
        self.unindex(id);
        if let Some(initial) = Self::default().unindex(id) {
            self.put(TenantRecord {
                enabled: false,
                ..initial
            })
            .expect("the initial default tenant has no host names");
        }
    }

    /// Gives `default` another name and id, and adds an empty `default`.
    pub(super) fn rename_default(&mut self, id: TenantId, name: &str) -> Result<(), TenantRefusal> {
        let name = self.new_tenant(id, name, Timestamp(0))?.name;
        if let Some(other) = self.get(id) {
            let reason = format!("the name {name} results in the number of tenant {}", other.name);
            return Err(TenantRefusal::Taken(reason));
        }
        if let Some(record) = self.unindex(TenantId::DEFAULT) {
            self.store(TenantRecord { id, name, ..record })?;
        }
        let empty = Self::default().unindex(TenantId::DEFAULT);
        empty.map_or(Ok(()), |record| self.put(record))
    }

    pub(super) fn touch(&mut self, id: TenantId, at: Timestamp) {
        self.by_id.entry(id).and_modify(|tenant| tenant.updated = at);
    }

    fn unindex(&mut self, id: TenantId) -> Option<TenantRecord> {
        for index in [&mut self.names, &mut self.hosts, &mut self.scopes] {
            index.retain(|_, of| *of != id);
        }
        self.by_id.remove(&id)
    }

    /// Skips the ids of other stamps' tenants.
    fn next_id(&mut self) -> TenantId {
        while self.by_id.contains_key(&TenantId(self.next)) {
            self.next += 1;
        }
        self.next += 1;
        TenantId(self.next - 1)
    }

    /// All tenants, sorted by name.
    pub fn all(&self) -> impl Iterator<Item = &TenantRecord> {
        self.names.values().filter_map(|id| self.get(*id))
    }

    /// Returns `false` if the change was rejected.
    pub(super) fn apply(&mut self, change: &TenantChange) -> bool {
        match self.with_change(change) {
            Ok(changed) => {
                *self = changed;
                true
            }
            Err(_) => false,
        }
    }

    /// Like [`Self::apply`]. A cluster that is not a stamp yet has no range of ids, and derives a new tenant's id from its
    /// name, so that it can later be linked to a cluster with other tenants.
    pub(super) fn apply_with_unique_id(&mut self, change: &TenantChange) -> bool {
        /// Above the ranges of stamps. The ids end below [`TenantId::TEMPORARY`].
        const FIRST: u32 = 1 << 28;
        let next = self.next;
        if let (TenantChange::Create { name, .. }, 0) = (change, self.stamps.version) {
            self.next = FIRST + (xxhash_rust::xxh3::xxh3_64(name.as_bytes()) >> 34) as u32;
        }
        let is_accepted = self.apply(change);
        if !is_accepted {
            self.next = next;
        }
        is_accepted
    }

    /// Returns a copy with the temporary tenant of a test run, which uses none of this stamp's ids.
    pub fn with_temporary(&self, name: &str, at: Timestamp) -> Result<Self, TenantRefusal> {
        let (first, count) = (
            TenantId::TEMPORARY.start,
            TenantId::TEMPORARY.end - TenantId::TEMPORARY.start,
        );
        // A name that is used again gets another id.
        let mut offset = xxhash_rust::xxh3::xxh3_64_with_seed(name.as_bytes(), at.0) as u32 % count;
        while self.by_id.contains_key(&TenantId(first + offset)) {
            offset = (offset + 1) % count;
        }
        let mut after = self.clone();
        after.version += 1;
        let mut tenant = self.new_tenant(TenantId(first + offset), name, at)?;
        tenant.version = after.version;
        after.put(tenant)?;
        Ok(after)
    }

    /// Returns a copy with the change applied.
    pub fn with_change(&self, change: &TenantChange) -> Result<Self, TenantRefusal> {
        let mut after = self.clone();
        after.version += 1;
        let (mut tenant, settings) = match change {
            TenantChange::Create { name, settings, at } => (self.new_tenant(after.next_id(), name, *at)?, settings),
            TenantChange::Set {
                name,
                settings,
                if_version,
                at,
            } => {
                let known = self.by_name(name).ok_or_else(|| TenantRefusal::Missing(name.clone()))?;
                if if_version.is_some_and(|expected| expected != known.version) {
                    return Err(TenantRefusal::Stale(name.clone()));
                }
                let updated = *at;
                (
                    TenantRecord {
                        updated,
                        ..known.clone()
                    },
                    settings,
                )
            }
        };
        tenant.version = after.version;
        tenant.apply_settings(settings)?;
        after.put(tenant)?;
        Ok(after)
    }

    /// The number of tenants that count against the same limit as `id`.
    fn count_like(&self, id: TenantId) -> usize {
        let ids = self.by_id.keys();
        ids.filter(|other| other.is_temporary() == id.is_temporary()).count()
    }

    fn new_tenant(&self, id: TenantId, name: &str, at: Timestamp) -> Result<TenantRecord, TenantRefusal> {
        if !is_valid_name(name) {
            let rule = "a tenant name must have 1 to 32 characters from a-z, 0-9 and '-', start with a letter and not \
                 end with '-'";
            return Err(TenantRefusal::Invalid(format!("invalid tenant name {name:?}; {rule}")));
        }
        if self.names.contains_key(name) {
            return Err(TenantRefusal::Taken(format!("tenant {name} already exists")));
        }
        if self.count_like(id) >= TENANTS_MAX {
            let full = format!("the limit of {TENANTS_MAX} tenants is reached");
            return Err(TenantRefusal::Taken(full));
        }
        Ok(TenantRecord {
            id,
            name: name.to_owned(),
            hosts: Vec::new(),
            id_scope: None,
            enabled: true,
            quota: TenantQuota::default(),
            version: 0,
            created: at,
            updated: at,
        })
    }

    /// Stores the tenant and replaces its entries in the host name and id scope indexes.
    fn put(&mut self, tenant: TenantRecord) -> Result<(), TenantRefusal> {
        self.hosts.retain(|_, of| *of != tenant.id);
        self.scopes.retain(|_, of| *of != tenant.id);
        for host in &tenant.hosts {
            if self.hosts.insert(host.clone(), tenant.id).is_some() {
                return Err(TenantRefusal::Taken(format!(
                    "host name {host} belongs to another tenant or is listed twice"
                )));
            }
        }
        if let Some(scope) = &tenant.id_scope {
            if self.scopes.insert(scope.clone(), tenant.id).is_some() {
                return Err(TenantRefusal::Taken(format!(
                    "id scope {scope} belongs to another tenant"
                )));
            }
        }
        self.names.insert(tenant.name.clone(), tenant.id);
        self.by_id.insert(tenant.id, tenant);
        Ok(())
    }
}

impl TenantRecord {
    /// Whether a client that is known to belong to this tenant may call it `name`. A renamed tenant keeps its old name
    /// for such clients.
    pub fn accepts_name(&self, name: &str) -> bool {
        name == self.name || (self.id.is_renamed() && name == DEFAULT)
    }

    fn apply_settings(&mut self, settings: &TenantSettings) -> Result<(), TenantRefusal> {
        if let Some(hosts) = &settings.hosts {
            if hosts.len() > HOSTS_MAX {
                let many = format!("a tenant may have at most {HOSTS_MAX} host names");
                return Err(TenantRefusal::Invalid(many));
            }
            if let Some(bad) = hosts.iter().find(|host| !is_valid_host(host)) {
                let rule = "use a lowercase DNS name without a port";
                return Err(TenantRefusal::Invalid(format!("invalid host name {bad:?}; {rule}")));
            }
            self.hosts.clone_from(hosts);
        }
        if let Some(scope) = &settings.id_scope {
            if let Some(bad) = scope.as_ref().filter(|scope| !is_valid_scope(scope)) {
                let rule = "it must have 1 to 64 letters, digits or '-'";
                return Err(TenantRefusal::Invalid(format!("invalid id scope {bad:?}; {rule}")));
            }
            self.id_scope.clone_from(scope);
        }
        if self.id_scope.is_some() && self.hosts.is_empty() {
            let reason = "an id scope needs a host name, because registering devices are assigned the first one";
            return Err(TenantRefusal::Invalid(reason.to_owned()));
        }
        self.enabled = settings.enabled.unwrap_or(self.enabled);
        let update = &settings.quota;
        self.quota = TenantQuota {
            devices: update.devices.unwrap_or(self.quota.devices),
            connections: update.connections.unwrap_or(self.quota.connections),
            messages_per_sec: update.messages_per_sec.unwrap_or(self.quota.messages_per_sec),
        };
        match self
            .quota
            .all()
            .into_iter()
            .flatten()
            .find(|limit| !QUOTA_RANGE.contains(limit))
        {
            Some(bad) => Err(TenantRefusal::Invalid(format!(
                "invalid quota {bad}: it must be from {} to {} or unset; to allow nothing, disable the tenant",
                QUOTA_RANGE.start(),
                QUOTA_RANGE.end()
            ))),
            None => Ok(()),
        }
    }
}

/// Accepts a DNS label that starts with a letter.
pub fn is_valid_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX && text.starts_with(|c: char| c.is_ascii_lowercase()) && is_label(text)
}

fn is_valid_host(text: &str) -> bool {
    text.len() <= HOST_BYTES_MAX && text.split('.').all(is_label)
}

fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) && !text.starts_with('-') && !text.ends_with('-')
}

fn is_valid_scope(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    (1..=SCOPE_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
#[path = "tenants_tests.rs"]
mod tests;
