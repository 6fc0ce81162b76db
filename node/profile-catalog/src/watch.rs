//! Follows one profile through the changes of the catalog, for a connection that uses it.

use std::sync::Arc;

use actors::id::TenantId;
use cluster::catalog::{Definition, DefinitionKey, DefinitionType as _, Definitions};
use node_profiles::Profile;
use tokio::sync::watch;

use crate::cache::has_same_text;
use crate::{find, FoundProfile, ProfileLookupError, ProfileSource};

pub struct ProfileWatch {
    definitions: watch::Receiver<Arc<Definitions>>,
    /// `None` for a built-in profile, which never changes.
    key: Option<DefinitionKey>,
    record: Option<Arc<Definition>>,
    current: FoundProfile,
}

impl ProfileWatch {
    pub fn new(mut definitions: watch::Receiver<Arc<Definitions>>, tenant: TenantId, name: &str) -> Self {
        let all = definitions.borrow_and_update().clone();
        let is_stored = node_profiles::built_in(name).is_none();
        let key = is_stored.then(|| ProfileSource::key(tenant, name));
        Self {
            definitions,
            record: key.as_ref().and_then(|key| all.get(key)).cloned(),
            key,
            current: find(&all, tenant, name),
        }
    }

    /// The profile as of the last call of [`Self::changed`].
    pub fn get(&self) -> Result<&Arc<Profile>, &ProfileLookupError> {
        self.current.as_ref()
    }

    /// Waits until this profile is created, replaced or deleted. Cancellation loses no change.
    pub async fn changed(&mut self) {
        while self.key.is_some() && self.definitions.changed().await.is_ok() {
            if self.reload() {
                return;
            }
        }
        std::future::pending().await
    }

    fn reload(&mut self) -> bool {
        let all = self.definitions.borrow_and_update().clone();
        let Some(key) = &self.key else {
            return false;
        };
        let record = all.get(key).cloned();
        let has_changed = match (&self.record, &record) {
            (Some(before), Some(after)) => !has_same_text(before, after),
            (before, after) => before.is_some() != after.is_some(),
        };
        self.record = record;
        if has_changed {
            self.current = find(&all, key.0, &key.2);
        }
        has_changed
    }
}
