//! Records in the catalog which marker an object store in a directory contains, so that every node, including a new
//! one, can distinguish the store from its empty mount point.

use std::time::Duration;

use actors::level::Level;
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
}

impl DefinitionType for StoreMarker {
    const KIND: DefinitionKind = DefinitionKind::StoreMarker;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json()
    }
}

impl Definitions {
    /// Returns the id of the directory's marker.
    pub fn store_marker(&self, directory: &str) -> Option<String> {
        Some(self.find::<StoreMarker>(CLUSTER, directory)?.read().ok()?.id)
    }
}

impl Cluster {
    /// Whether a directory without a record is known to be unmarked, and a record can be stored.
    pub fn can_record_store_marker(&self) -> bool {
        self.level() >= Level::PROBES && self.caught_up()
    }

    /// Only the first record of a directory is stored. [`Definitions::store_marker`] shows the outcome.
    pub async fn record_store_marker(&self, directory: &str, id: String) {
        let text = serde_json::json!(StoreMarker { id }).to_string();
        let change = DefinitionChange::put(StoreMarker::key(CLUSTER, directory), text, Some(0));
        let request = AnyAdminRequest::ChangeDefinition(Box::new(change));
        let outcome = self.admin(None, request, DEADLINE).await;
        tracing::debug!(directory, ?outcome, "proposed the marker of a store");
    }
}
