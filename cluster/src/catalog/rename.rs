//! The catalog's part of renaming the tenant `default` in a restore (`docs/internals/adr/0140`): whether it is
//! possible, and the values that name the tenant. `services/backup/rename.rs` rewrites the keys.

use std::io;

use actors::id::TenantId;
use actors::level::Level;
use actors::wire::codec;
use serde_json::Value;

use super::{rows, stamp_changes, tenants, AccessControl, Catalog, Definition, DefinitionKey, DefinitionKind, Tenants};
use crate::raft::machine::GroupShared;
use crate::state_kinds::RowKind;

pub(crate) struct DefaultRename {
    pub id: TenantId,
    name: String,
    /// After the rename.
    pub tenants: Tenants,
}

impl DefaultRename {
    /// The id depends only on the name, so that every machine of a restore writes the same rows.
    ///
    /// # Errors
    /// `InvalidInput` has the reason for the operator.
    pub fn plan(catalog: &GroupShared, name: &str) -> io::Result<Self> {
        let level = rows::read(catalog, RowKind::FeatureLevel)?;
        let planned = Self::of(stamp_changes::read_tenants(catalog)?, level, name);
        planned.map_err(|reason| io::Error::new(io::ErrorKind::InvalidInput, reason))
    }

    fn of(mut tenants: Tenants, level: Level, name: &str) -> Result<Self, String> {
        if level < Level::RENAMED_TENANTS {
            return Err(format!(
                "the backup has feature level {level}; upgrade the cluster, run `holdfast cluster upgrade --finish`, \
                 and back it up again"
            ));
        }
        if let Some(earlier) = tenants.get(tenants.implicit()).filter(|it| it.id.is_renamed()) {
            return Err(format!("the cluster has already renamed it to {}", earlier.name));
        }
        if tenants.stamps().tenants.contains_key(&TenantId::DEFAULT) {
            let reason = "it is replicated; run `holdfast tenant replicate default --stop`, and back up again";
            return Err(reason.to_owned());
        }
        let (first, end) = (TenantId::RENAMED.start, TenantId::RENAMED.end);
        let id = TenantId(first + xxhash_rust::xxh3::xxh3_64(name.as_bytes()) as u32 % (end - first));
        tenants.rename_default(id, name).map_err(|it| it.to_string())?;
        let name = name.to_owned();
        Ok(Self { id, name, tenants })
    }

    pub fn map(&self, tenant: TenantId) -> TenantId {
        if tenant == TenantId::DEFAULT {
            self.id
        } else {
            tenant
        }
    }

    pub fn rewrite_access(&self, access: &mut AccessControl) {
        let policies = std::mem::take(&mut access.policies).into_iter();
        access.policies = policies.map(|((of, name), it)| ((self.map(of), name), it)).collect();
        for (id, token) in std::mem::take(&mut access.tokens).iter() {
            let mut token = token.clone();
            token.tenant = token.tenant.map(|of| self.map(of));
            access.tokens.insert(id.clone(), token);
        }
    }

    pub fn rewrite_catalog(&self, catalog: &mut Catalog) {
        for ((of, id), group) in std::mem::take(&mut catalog.enrollments).iter() {
            catalog.enrollments.insert((self.map(*of), id.clone()), group.clone());
        }
    }

    /// The allocation policies of all tenants name their targets. `None` for any other definition.
    pub fn rewrite_definition(&self, key: &[u8], value: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let (_, kind, _): DefinitionKey = codec::decode(key).map_err(rows::invalid)?;
        if kind != DefinitionKind::Allocation {
            return Ok(None);
        }
        let mut definition: Definition = codec::decode(value).map_err(rows::invalid)?;
        let mut allocation: Value = serde_json::from_str(&definition.text)?;
        let targets = allocation.get_mut("targets").and_then(Value::as_array_mut);
        let names = targets.into_iter().flatten().filter_map(|target| target.get_mut(0));
        for name in names.filter(|name| name.as_str() == Some(tenants::DEFAULT)) {
            *name = self.name.as_str().into();
        }
        definition.text = allocation.to_string();
        Ok(Some(codec::encode(&definition)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_free_name_at_the_current_level_is_accepted_once() {
        let mut renamed = DefaultRename::of(Tenants::default(), Level(3), "us").unwrap();
        renamed.tenants.implicit = Some(renamed.id);
        let id_of = |name| renamed.tenants.by_name(name).map(|it| it.id);
        assert_eq!((id_of("us"), id_of("default")), (Some(renamed.id), Some(TenantId(1))));
        assert_eq!(renamed.id.original(), TenantId::DEFAULT);
        for (tenants, level, name, reason) in [
            (Tenants::default(), 2, "us", "feature level 2"),
            (Tenants::default(), 3, "default", "already exists"),
            (Tenants::default(), 3, "US", "invalid tenant name"),
            (renamed.tenants, 3, "eu", "already renamed it to us"),
        ] {
            let refusal = DefaultRename::of(tenants, Level(level), name).err().unwrap();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }
}
