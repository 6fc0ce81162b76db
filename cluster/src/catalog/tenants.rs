//! Tenants, and the host names by which their devices are assigned to them.
//!
//! A document of its own beside the catalog, because every CONNECT looks into it and it moves no
//! epoch. A number is never given twice: what a former tenant left would be the next one's.

use std::collections::BTreeMap;

use actors::id::TenantId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Tenants of a cluster.
pub const TENANTS_MAX: usize = 1_000;
/// Host names of one tenant.
pub const HOSTS_MAX: usize = 16;
/// Bytes of a tenant's name.
pub const NAME_BYTES_MAX: usize = 32;
/// Bytes of a host name, as DNS has it.
pub const HOST_BYTES_MAX: usize = 253;
/// Bytes of an id scope.
pub const SCOPE_BYTES_MAX: usize = 64;
/// The one that every cluster has: [`TenantId::DEFAULT`].
pub const DEFAULT: &str = "default";
/// What a quota may say. Whoever shall have nothing is disabled.
pub const QUOTA_RANGE: std::ops::RangeInclusive<u64> = 1..=1_000_000_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenants {
    /// Raised by every change.
    pub version: u64,
    by_id: BTreeMap<TenantId, TenantRecord>,
    names: BTreeMap<String, TenantId>,
    hosts: BTreeMap<String, TenantId>,
    scopes: BTreeMap<String, TenantId>,
    /// The number the next one gets. Only ever raised.
    next: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantRecord {
    pub id: TenantId,
    pub name: String,
    /// Names under which its devices dial, lower case, of no other tenant. Devices that register
    /// themselves are sent to the first.
    pub hosts: Vec<String>,
    /// Registrations with this id scope are its own.
    pub id_scope: Option<String>,
    /// Its devices may connect, and its tokens count.
    pub enabled: bool,
    pub quota: TenantQuota,
    /// The document's, as its last change left it.
    pub version: u64,
    pub created: Timestamp,
    pub updated: Timestamp,
}

/// How much a tenant may use, on all nodes together; `None`: as much as there is.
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

/// What is given is set, what is not stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantSettings {
    pub hosts: Option<Vec<String>>,
    /// `Some(None)` takes it away.
    pub id_scope: Option<Option<String>>,
    pub enabled: Option<bool>,
    pub quota: QuotaSettings,
}

/// The same of a quota: `Some(None)` takes the bound away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaSettings {
    pub devices: Option<Option<u64>>,
    pub connections: Option<Option<u64>>,
    pub messages_per_sec: Option<Option<u64>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TenantChange {
    /// Refused when there is one of this name.
    Create {
        name: String,
        settings: TenantSettings,
        at: Timestamp,
    },
    /// Refused when its version is not `if_version`.
    Set {
        name: String,
        settings: TenantSettings,
        if_version: Option<u64>,
        at: Timestamp,
    },
}

/// Why a change is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TenantRefusal {
    #[error("there is no tenant {0}")]
    Missing(String),
    #[error("tenant {0} is not as the condition says; read it again")]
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

    /// The tenant whose devices dial this name, in whatever case.
    pub fn by_host(&self, host: &str) -> Option<&TenantRecord> {
        self.get(*self.hosts.get(&host.to_ascii_lowercase())?)
    }

    pub fn by_id_scope(&self, scope: &str) -> Option<&TenantRecord> {
        self.get(*self.scopes.get(scope)?)
    }

    /// A tenant that nobody knows is not enabled.
    pub fn is_enabled(&self, id: TenantId) -> bool {
        self.get(id).is_some_and(|tenant| tenant.enabled)
    }

    /// In the order of their names.
    pub fn all(&self) -> impl Iterator<Item = &TenantRecord> {
        self.names.values().filter_map(|id| self.get(*id))
    }

    /// `false` when the change was refused.
    pub(super) fn apply(&mut self, change: &TenantChange) -> bool {
        match self.with_change(change) {
            Ok(changed) => {
                *self = changed;
                true
            }
            Err(_) => false,
        }
    }

    /// The document after the change.
    ///
    /// # Errors
    /// Why it is refused.
    pub fn with_change(&self, change: &TenantChange) -> Result<Self, TenantRefusal> {
        let mut after = self.clone();
        after.version += 1;
        let (mut tenant, settings) = match change {
            TenantChange::Create { name, settings, at } => (after.new_tenant(name, *at)?, settings),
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

    fn new_tenant(&mut self, name: &str, at: Timestamp) -> Result<TenantRecord, TenantRefusal> {
        if !is_valid_name(name) {
            let rule = "a tenant's name has 1 to 32 of the characters a-z, 0-9 and '-', begins with a letter and does not end with '-'";
            return Err(TenantRefusal::Invalid(format!("{name:?} is no name; {rule}")));
        }
        if self.names.contains_key(name) {
            return Err(TenantRefusal::Taken(format!("there is a tenant {name} already")));
        }
        if self.by_id.len() >= TENANTS_MAX {
            let full = format!("there are {TENANTS_MAX} tenants already");
            return Err(TenantRefusal::Taken(full));
        }
        let id = TenantId(self.next);
        self.next += 1;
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

    /// Takes the tenant's names in the place of those that it had.
    fn put(&mut self, tenant: TenantRecord) -> Result<(), TenantRefusal> {
        self.hosts.retain(|_, of| *of != tenant.id);
        self.scopes.retain(|_, of| *of != tenant.id);
        for host in &tenant.hosts {
            if self.hosts.insert(host.clone(), tenant.id).is_some() {
                return Err(TenantRefusal::Taken(format!(
                    "the host name {host} is another tenant's, or named twice; give another"
                )));
            }
        }
        if let Some(scope) = &tenant.id_scope {
            if self.scopes.insert(scope.clone(), tenant.id).is_some() {
                return Err(TenantRefusal::Taken(format!(
                    "the id scope {scope} is another tenant's; give another"
                )));
            }
        }
        self.names.insert(tenant.name.clone(), tenant.id);
        self.by_id.insert(tenant.id, tenant);
        Ok(())
    }
}

impl TenantRecord {
    fn apply_settings(&mut self, settings: &TenantSettings) -> Result<(), TenantRefusal> {
        if let Some(hosts) = &settings.hosts {
            if hosts.len() > HOSTS_MAX {
                let many = format!("a tenant has at most {HOSTS_MAX} host names");
                return Err(TenantRefusal::Invalid(many));
            }
            if let Some(bad) = hosts.iter().find(|host| !is_valid_host(host)) {
                let rule = "write it as DNS does, in lower case and without a port";
                return Err(TenantRefusal::Invalid(format!("{bad:?} is no host name; {rule}")));
            }
            self.hosts.clone_from(hosts);
        }
        if let Some(scope) = &settings.id_scope {
            if let Some(bad) = scope.as_ref().filter(|scope| !is_valid_scope(scope)) {
                let rule = "it has 1 to 64 letters, digits and '-'";
                return Err(TenantRefusal::Invalid(format!("{bad:?} is no id scope; {rule}")));
            }
            self.id_scope.clone_from(scope);
        }
        if self.id_scope.is_some() && self.hosts.is_empty() {
            let reason = "an id scope needs a host name: devices that register are told the first";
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
                "{bad} is no quota: it lies in {QUOTA_RANGE:?}, or there is none; disable a tenant that shall have nothing"
            ))),
            None => Ok(()),
        }
    }
}

/// A label of DNS that begins with a letter.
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
