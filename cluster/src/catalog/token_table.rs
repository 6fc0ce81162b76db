//! The API tokens of the cluster, indexed by id and by tenant.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::TenantId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ApiToken, RowMap};

/// Encoded as a map by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiTokenTable {
    by_id: RowMap<String, ApiToken>,
    /// Not stored.
    by_tenant: RowMap<(Option<TenantId>, String), ()>,
}

impl ApiTokenTable {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn get(&self, id: &str) -> Option<&ApiToken> {
        self.by_id.get(id)
    }

    pub fn contains_key(&self, id: &str) -> bool {
        self.get(id).is_some()
    }

    /// Sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &ApiToken)> {
        self.by_id.iter()
    }

    pub fn values(&self) -> impl Iterator<Item = &ApiToken> {
        self.by_id.values()
    }

    /// Sorted by id.
    pub fn for_tenant(&self, tenant: TenantId) -> impl Iterator<Item = (&String, &ApiToken)> {
        self.by_tenant
            .starting_at((Some(tenant), String::new()))
            .take_while(move |(key, _)| key.0 == Some(tenant))
            .filter_map(move |(key, _)| self.get(&key.1).map(|token| (&key.1, token)))
    }

    pub fn insert(&mut self, id: String, token: ApiToken) -> Option<ApiToken> {
        let previous = self.remove(&id);
        self.by_tenant.insert_written((token.tenant, id.clone()), ());
        self.by_id.insert(id, token);
        previous
    }

    pub fn remove(&mut self, id: &str) -> Option<ApiToken> {
        let key = (self.get(id)?.tenant, id.to_owned());
        self.by_tenant.remove(&key);
        self.by_id.remove(&key.1)
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&String, &ApiToken) -> bool) {
        let removed = self.iter().filter(|&(id, token)| !keep(id, token));
        let removed: Vec<String> = removed.map(|(id, _)| id.clone()).collect();
        for id in removed {
            self.remove(&id);
        }
    }

    /// Inserts a new token that was read from its row.
    pub(super) fn insert_written(&mut self, id: String, token: ApiToken) {
        self.by_tenant.insert_written((token.tenant, id.clone()), ());
        self.by_id.insert_written(id, token);
    }

    /// The ids whose rows are missing or outdated.
    pub(super) fn take_unwritten(&mut self) -> BTreeSet<String> {
        self.by_tenant.take_unwritten();
        self.by_id.take_unwritten()
    }
}

impl From<BTreeMap<String, ApiToken>> for ApiTokenTable {
    fn from(tokens: BTreeMap<String, ApiToken>) -> Self {
        let mut table = Self::default();
        for (id, token) in tokens {
            table.insert(id, token);
        }
        table
    }
}

impl Serialize for ApiTokenTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_id.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ApiTokenTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BTreeMap::<String, ApiToken>::deserialize(deserializer).map(Self::from)
    }
}
