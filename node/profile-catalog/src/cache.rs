//! The compiled profiles of all tenants. An entry is valid for the text that it was compiled from, so it needs no
//! invalidation, and the nodes of one process can share it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use actors::id::TenantId;
use cluster::catalog::{Definition, DefinitionSource, DefinitionType as _, StoredDefinition};

use crate::{FoundProfile, ProfileLookupError, ProfileSource};

/// Above this, the least recently used profile is compiled again when it is needed.
pub(crate) const ENTRIES_MAX: usize = 512;

pub(crate) static SHARED: ProfileCache = ProfileCache::new();

pub(crate) struct ProfileCache(Mutex<CachedProfiles>);

struct CachedProfiles {
    entries: BTreeMap<(TenantId, String), CachedProfile>,
    lookups: u64,
}

struct CachedProfile {
    record: Arc<Definition>,
    compiled: FoundProfile,
    last_lookup: u64,
}

impl ProfileCache {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(CachedProfiles {
            entries: BTreeMap::new(),
            lookups: 0,
        }))
    }

    pub(crate) fn compiled(&self, stored: &StoredDefinition<ProfileSource>) -> FoundProfile {
        let key = (stored.tenant, stored.name.clone());
        if let Some(compiled) = self.lock().get(&key, &stored.record) {
            return compiled;
        }
        // Without the lock, so that other tenants do not wait.
        let compiled = compile(stored);
        self.lock().insert(key, stored.record.clone(), compiled.clone());
        compiled
    }

    fn lock(&self) -> MutexGuard<'_, CachedProfiles> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CachedProfiles {
    fn get(&mut self, key: &(TenantId, String), record: &Arc<Definition>) -> Option<FoundProfile> {
        self.lookups += 1;
        let entry = self.entries.get_mut(key)?;
        entry.last_lookup = self.lookups;
        has_same_text(&entry.record, record).then(|| entry.compiled.clone())
    }

    fn insert(&mut self, key: (TenantId, String), record: Arc<Definition>, compiled: FoundProfile) {
        let entry = CachedProfile {
            record,
            compiled,
            last_lookup: self.lookups,
        };
        self.entries.insert(key, entry);
        if self.entries.len() > ENTRIES_MAX {
            let oldest = self.entries.iter().min_by_key(|(_, entry)| entry.last_lookup);
            if let Some(key) = oldest.map(|(key, _)| key.clone()) {
                self.entries.remove(&key);
            }
        }
    }
}

/// Revisions are not compared, because another stamp or a restore can reuse one.
pub(crate) fn has_same_text(a: &Arc<Definition>, b: &Arc<Definition>) -> bool {
    Arc::ptr_eq(a, b) || a.text == b.text
}

fn compile(stored: &StoredDefinition<ProfileSource>) -> FoundProfile {
    let source = DefinitionSource {
        name: &stored.name,
        revision: stored.record.revision,
        text: &stored.record.text,
    };
    match ProfileSource::parse(source) {
        Ok(ProfileSource(profile)) => Ok(Arc::new(profile)),
        Err(invalid) => Err(ProfileLookupError::Unreadable {
            name: stored.name.clone(),
            reason: invalid.0,
        }),
    }
}
