//! Records in the catalog which marker an object store in a directory contains, so that every node, including a new
//! one, can distinguish the store from its empty mount point.

use std::time::Duration;

use actors::level::Level;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::admin::AnyAdminRequest;
use crate::audit::CLUSTER;
use crate::catalog::definitions::{DefinitionSource, InvalidDefinition};
use crate::catalog::{DefinitionChange, DefinitionKind, DefinitionType, Definitions};
use crate::Cluster;

const DEADLINE: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
struct StoreMarker {
    id: String,
    /// The restore point of the cluster that wrote the record.
    restored_to: Option<Timestamp>,
}

impl DefinitionType for StoreMarker {
    const KIND: DefinitionKind = DefinitionKind::StoreMarker;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json()
    }
}

impl Definitions {
    /// Returns the id of the directory's marker. A record from before a restore does not count, because the store may
    /// have been lost with the cluster.
    pub fn store_marker(&self, directory: &str) -> Option<String> {
        let record = self.find::<StoreMarker>(CLUSTER, directory)?.read().ok()?;
        (record.restored_to == self.restore().restored_to).then_some(record.id)
    }

    /// Like [`Self::store_marker`], but also from before a restore.
    pub fn last_store_marker(&self, directory: &str) -> Option<String> {
        Some(self.find::<StoreMarker>(CLUSTER, directory)?.read().ok()?.id)
    }
}

impl Cluster {
    /// Whether a directory without a record is known to be unmarked, and a record can be stored.
    pub fn can_record_store_marker(&self) -> bool {
        self.level() >= Level::PROBES && self.caught_up()
    }

    /// Only the first record since the last restore is stored. [`Definitions::store_marker`] shows the outcome.
    pub async fn record_store_marker(&self, directory: &str, id: String) {
        let definitions = self.definitions().borrow().clone();
        if definitions.store_marker(directory).is_some() {
            return;
        }
        let stored = definitions.find::<StoreMarker>(CLUSTER, directory);
        let revision = stored.map_or(0, |it| it.record.revision);
        let restored_to = definitions.restore().restored_to;
        let text = serde_json::json!(StoreMarker { id, restored_to }).to_string();
        let change = DefinitionChange::put(StoreMarker::key(CLUSTER, directory), text, Some(revision));
        let request = AnyAdminRequest::ChangeDefinition(Box::new(change));
        let outcome = self.admin(None, request, DEADLINE).await;
        tracing::debug!(directory, ?outcome, "proposed the marker of a store");
    }
}
