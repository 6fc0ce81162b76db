//! Named definitions, such as routes, rules and lookup tables. The catalog group replicates each as one row of JSON.
//!
//! This module applies changes without parsing the text, so that replicas of every version agree. [`DefinitionKind`]
//! declares the level and limits of each kind, and [`DefinitionType`] gives it a type for validation and reading.

mod kind;
mod typed;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use actors::id::TenantId;
use actors::level::Level;
use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

pub use self::kind::{DefinitionKind, KindProperties};
pub use self::typed::{
    DefinitionDraft, DefinitionSource, DefinitionType, InvalidDefinition, ModelDocument, StoredDefinition,
    UnreadableDefinition,
};
use super::rows;
use crate::raft::machine::{GroupShared, RowWriter};
use crate::state_kinds::RowKind;

/// Nodes at feature level 1 skip longer definitions when applying them.
pub const LEVEL_1_BYTES_MAX: usize = 1 << 20;

/// Total size of the models of one tenant.
const MODELS_BYTES_MAX: usize = 16 << 20;

pub type DefinitionKey = (TenantId, DefinitionKind, String);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// Taken from a counter shared by all definitions, so a recreated definition never reuses a revision.
    pub revision: u64,
    /// JSON.
    pub text: String,
    pub changed: Timestamp,
    /// Id of the caller that last changed it.
    pub changed_by: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DefinitionChange {
    Put {
        at: DefinitionKey,
        text: String,
        /// Set by the proposing node, as is `changed_by`.
        changed: Timestamp,
        changed_by: String,
        /// Required current revision. 0 means that the definition must not exist.
        if_revision: Option<u64>,
    },
    Remove {
        at: DefinitionKey,
    },
    /// Requires [`Level::CONDITIONAL_REMOVAL`].
    RemoveRevision {
        at: DefinitionKey,
        revision: u64,
    },
}

/// The reason a definition change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DefinitionRefusal {
    #[error("the tenant has reached the limit of {0} definitions of this kind; remove some")]
    TooMany(usize),
    #[error("the definition is larger than {0} bytes")]
    TooLarge(usize),
    #[error("the tenant has no definition with this name")]
    Missing,
    #[error("the definition has changed since it was read")]
    Stale,
    #[error("this version of the model exists with other content, and is immutable; increase the version in @id")]
    Immutable,
    #[error("the tenant's models would exceed {} MiB; remove some", MODELS_BYTES_MAX >> 20)]
    ModelsTooLarge,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Definitions {
    /// Incremented on every change.
    pub version: u64,
    by_key: BTreeMap<DefinitionKey, Arc<Definition>>,
}

impl Definitions {
    pub fn get(&self, at: &DefinitionKey) -> Option<&Arc<Definition>> {
        self.by_key.get(at)
    }

    /// A tenant's definitions of one kind, sorted by name.
    pub fn for_tenant(&self, tenant: TenantId, kind: DefinitionKind) -> impl Iterator<Item = (&str, &Arc<Definition>)> {
        let range = self.by_key.range((tenant, kind, String::new())..);
        range
            .take_while(move |((owner, entry_kind, _), _)| (*owner, *entry_kind) == (tenant, kind))
            .map(|((_, _, name), definition)| (name.as_str(), definition))
    }

    /// All tenants' definitions of one kind.
    pub fn all(&self, kind: DefinitionKind) -> impl Iterator<Item = (&DefinitionKey, &Arc<Definition>)> {
        self.by_key
            .iter()
            .filter(move |((_, entry_kind, _), _)| *entry_kind == kind)
    }

    /// The definitions that move with a tenant to another stamp.
    pub fn owned_by(&self, tenant: TenantId) -> impl Iterator<Item = (&DefinitionKey, &Arc<Definition>)> {
        let range = self.by_key.range((tenant, DefinitionKind::FIRST, String::new())..);
        range
            .take_while(move |(at, _)| at.0 == tenant)
            .filter(|(at, _)| at.1.belongs_to_tenant())
    }

    /// Changes whenever the settings that a node must apply may have changed.
    pub fn settings_fingerprint(&self, level: Level) -> u64 {
        use DefinitionKind::{NodeSettings, Restore, Settings, StampRetention};
        let relevant = self
            .by_key
            .iter()
            .filter(|(at, _)| matches!(at.1, Settings | NodeSettings | StampRetention | Restore));
        // The time counts too, because the revision of a replicated definition is that of another stamp.
        relevant.fold(u64::from(level.0), |all, (_, it)| {
            xxhash_rust::xxh3::xxh3_64_with_seed(&it.changed.0.to_be_bytes(), all ^ it.revision)
        })
    }

    /// Validates a change without applying it.
    pub fn validate(&self, change: &DefinitionChange) -> Result<(), DefinitionRefusal> {
        let known = self.get(change.key());
        match change {
            DefinitionChange::RemoveRevision { revision, .. } if known.map_or(0, |it| it.revision) != *revision => {
                Err(DefinitionRefusal::Stale)
            }
            DefinitionChange::Remove { .. } | DefinitionChange::RemoveRevision { .. } => {
                known.map(drop).ok_or(DefinitionRefusal::Missing)
            }
            DefinitionChange::Put {
                at, text, if_revision, ..
            } => {
                let revision = known.map_or(0, |known| known.revision);
                if if_revision.is_some_and(|expected| expected != revision) {
                    return Err(DefinitionRefusal::Stale);
                }
                let KindProperties {
                    count_max, bytes_max, ..
                } = at.1.properties();
                if text.len() > bytes_max {
                    return Err(DefinitionRefusal::TooLarge(bytes_max));
                }
                if known.is_none() && self.for_tenant(at.0, at.1).count() >= count_max {
                    return Err(DefinitionRefusal::TooMany(count_max));
                }
                let stored_bytes = || self.for_tenant(at.0, at.1).map(|(_, it)| it.text.len()).sum::<usize>();
                match known {
                    _ if at.1 != DefinitionKind::Model => {}
                    Some(known) if known.text != *text => return Err(DefinitionRefusal::Immutable),
                    None if stored_bytes() + text.len() > MODELS_BYTES_MAX => {
                        return Err(DefinitionRefusal::ModelsTooLarge)
                    }
                    _ => {}
                }
                Ok(())
            }
        }
    }

    /// Returns the existing definition if `change` has the same content. Such a change is skipped to preserve the
    /// revision. The leader checks this before proposing; replicas apply every change, as earlier versions did.
    pub fn unchanged_by(&self, change: &DefinitionChange) -> Option<&Arc<Definition>> {
        let DefinitionChange::Put { at, text, .. } = change else {
            return None;
        };
        // The order of JSON object members is irrelevant.
        let json = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
        // Tables are stored in one canonical form, and are too large to parse here.
        let is_equivalent =
            |known| at.1 != DefinitionKind::Table && json(known).is_some_and(|known| Some(known) == json(text));
        let is_same = |known| known == text.as_str() || is_equivalent(known);
        self.get(at).filter(|known| is_same(known.text.as_str()))
    }

    /// Returns the key to persist, or `None` if the change was rejected.
    pub fn apply(&mut self, change: DefinitionChange) -> Option<DefinitionKey> {
        self.validate(&change).ok()?;
        self.version += 1;
        match change {
            DefinitionChange::Remove { at } | DefinitionChange::RemoveRevision { at, .. } => {
                self.by_key.remove(&at);
                Some(at)
            }
            DefinitionChange::Put {
                at,
                text,
                changed,
                changed_by,
                ..
            } => {
                let definition = Definition {
                    revision: self.version,
                    text,
                    changed,
                    changed_by,
                };
                self.by_key.insert(at.clone(), Arc::new(definition));
                Some(at)
            }
        }
    }

    /// Stores the definition of another stamp with its revision, or deletes one.
    pub(super) fn store(&mut self, at: DefinitionKey, definition: Option<Arc<Definition>>) {
        self.version = self.version.max(definition.as_ref().map_or(0, |it| it.revision)) + 1;
        match definition {
            Some(definition) => self.by_key.insert(at, definition),
            None => self.by_key.remove(&at),
        };
    }

    pub(super) fn write(&self, at: &DefinitionKey, rows: &mut RowWriter<'_>) {
        rows.put(rows.space.key(RowKind::DefinitionsHead), codec::encode(&self.version));
        let definition = self.get(at).map(|definition| codec::encode(&**definition));
        rows::put(RowKind::Definition, &codec::encode(at), definition, rows);
    }

    pub(super) fn read(shared: &GroupShared) -> io::Result<Self> {
        let mut all = Self {
            version: rows::read(shared, RowKind::DefinitionsHead)?,
            ..Self::default()
        };
        rows::for_each(shared, RowKind::Definition, &[], |at, definition: Definition| {
            all.by_key.insert(at, Arc::new(definition));
        })?;
        Ok(all)
    }
}

impl DefinitionChange {
    /// The catalog leader sets the time and author.
    pub fn put(at: DefinitionKey, text: String, if_revision: Option<u64>) -> Self {
        Self::Put {
            at,
            text,
            changed: Timestamp(0),
            changed_by: String::new(),
            if_revision,
        }
    }

    /// Below [`Level::CONDITIONAL_REMOVAL`], only the caller can check the revision.
    pub fn remove(at: DefinitionKey, if_revision: Option<u64>, level: Level) -> Self {
        match if_revision {
            Some(revision) if level >= Level::CONDITIONAL_REMOVAL => Self::RemoveRevision { at, revision },
            _ => Self::Remove { at },
        }
    }

    pub fn key(&self) -> &DefinitionKey {
        match self {
            Self::Put { at, .. } | Self::Remove { at } | Self::RemoveRevision { at, .. } => at,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(tenant: u32, name: &str) -> DefinitionKey {
        (TenantId(tenant), DefinitionKind::Route, name.to_owned())
    }

    fn put(at: DefinitionKey, if_revision: Option<u64>) -> DefinitionChange {
        DefinitionChange::put(at, "{}".into(), if_revision)
    }

    #[test]
    fn stale_revision_is_rejected() {
        let mut all = Definitions::default();
        assert!(all.apply(put(at(1, "a"), Some(0))).is_some());
        assert_eq!(all.validate(&put(at(1, "a"), Some(0))), Err(DefinitionRefusal::Stale));
        assert!(all.apply(put(at(1, "a"), Some(1))).is_some());
        assert_eq!(all.get(&at(1, "a")).unwrap().revision, 2);
        let remove = DefinitionChange::Remove { at: at(1, "a") };
        let remove_if = |revision, level| DefinitionChange::remove(at(1, "a"), Some(revision), Level(level));
        assert_eq!(remove_if(1, 2), remove, "level 2 cannot decode a conditional removal");
        assert_eq!(all.validate(&remove_if(1, 3)), Err(DefinitionRefusal::Stale));
        assert!(all.apply(remove_if(2, 3)).is_some());
        assert_eq!(all.validate(&remove), Err(DefinitionRefusal::Missing));
        all.apply(put(at(1, "a"), None)).unwrap();
        assert_eq!(all.get(&at(1, "a")).unwrap().revision, 4, "a revision was reused");
    }

    #[test]
    fn only_identical_put_is_a_no_op() {
        let with = |name: &str, text: &str| DefinitionChange::put(at(1, name), text.into(), None);
        let mut all = Definitions::default();
        all.apply(with("a", r#"{"x":1,"y":[1,2]}"#)).unwrap();
        for (change, is_unchanged) in [
            (with("a", r#"{"x":1,"y":[1,2]}"#), true),
            (with("a", r#"{"y": [1, 2], "x": 1}"#), true),
            (with("a", r#"{"x":1,"y":[2,1]}"#), false),
            (with("b", r#"{"x":1,"y":[1,2]}"#), false),
            (DefinitionChange::Remove { at: at(1, "a") }, false),
        ] {
            assert_eq!(all.unchanged_by(&change).is_some(), is_unchanged, "{change:?}");
        }
    }

    #[test]
    fn every_kind_keeps_its_format_level_and_limits() {
        use DefinitionKind::*;
        // In the order of the storage format: the level, the number per tenant, and the size in KiB.
        let kinds = [
            (Route, 1, 100, 16),
            (Rule, 1, 500, 16),
            (Table, 1, 32, actors::rules::LookupTable::BYTES_MAX >> 10),
            (Restore, 2, 1, 1),
            (RetentionPolicy, 2, 16, 16),
            (Conflict, 2, 1_000, 16),
            (Allocation, 2, 1_000, 16),
            (Edge, 2, 1_000, 1),
            (DeviceCa, 2, 1, 64),
            (Model, 2, 1_000, 256),
            (Decoder, 2, 32, 256),
            (Slo, 2, 20, 16),
            (Dashboard, 2, 100, 64),
            (RootKeyUse, 3, 10_000, 1),
            (Settings, 3, 1, 256),
            (NodeSettings, 3, 1_024, 1_024),
            (StampRetention, 3, 64, 4),
            (StoreMarker, 3, 1_000, 1),
            (TestRun, 3, 1_000, 256),
            (TestDrain, 3, 1_000, 1),
            (StampDeviceRoots, 3, 64, 256),
            (EdgeSettings, 3, 1_000, 8),
            (ModelSettings, 3, 1_000, 1),
            (ModelAssignment, 3, 100, 16),
            (Profile, 3, 64, 128),
        ];
        let decode = |index: usize| codec::decode::<DefinitionKind>(&codec::encode(&(index as u32))).ok();
        assert_eq!(decode(kinds.len()), None, "add the new kind to the table");
        for (index, (kind, level, count_max, kib_max)) in kinds.into_iter().enumerate() {
            assert_eq!((decode(index), kind.properties().level.0), (Some(kind), level));
            let put = |tenant, name: usize, bytes| {
                DefinitionChange::put((TenantId(tenant), kind, name.to_string()), " ".repeat(bytes), None)
            };
            let mut all = Definitions::default();
            for name in 0..count_max {
                all.apply(put(1, name, 1)).unwrap();
            }
            let bytes_max = kib_max << 10;
            for (change, refusal) in [
                (put(1, count_max, 1), Some(DefinitionRefusal::TooMany(count_max))),
                (put(1, 0, 2), (kind == Model).then_some(DefinitionRefusal::Immutable)),
                (put(2, 0, bytes_max), None),
                (put(2, 0, bytes_max + 1), Some(DefinitionRefusal::TooLarge(bytes_max))),
            ] {
                assert_eq!(all.validate(&change).err(), refusal, "{:?}", change.key());
            }
            all.apply(put(2, 0, 1)).unwrap();
            assert_eq!(all.all(kind).count(), count_max + 1);
            let owned = if matches!(
                kind,
                Restore
                    | RootKeyUse
                    | NodeSettings
                    | StampRetention
                    | StoreMarker
                    | TestRun
                    | TestDrain
                    | StampDeviceRoots
            ) {
                0
            } else {
                count_max
            };
            assert_eq!(all.owned_by(TenantId(1)).count(), owned, "{kind:?}");
        }
    }
}
