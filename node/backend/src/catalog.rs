//! Local reads of the catalog.

use std::sync::Arc;

use actors::device::KeyProtection;
use actors::level::Level;
use cluster::catalog::{AccessControl, Catalog, Definitions, Tenants};
use tokio::sync::watch;

use super::KeyWrapping;

/// Reads this node's copy of the catalog, which may be stale. [`NodeStatus`](super::NodeStatus) reports whether it is.
pub trait CatalogReader: Send + Sync + 'static {
    /// This node's view of the catalog. Keys are in their stored form.
    fn catalog(&self) -> Arc<Catalog>;
    /// Watches the tokens in this node's applied catalog state.
    fn access(&self) -> watch::Receiver<Arc<AccessControl>>;
    /// Watches the tenants in this node's applied catalog state.
    fn tenants(&self) -> watch::Receiver<Arc<Tenants>>;
    /// Whether a restore or a failover may have skipped feed offsets.
    fn may_have_feed_gaps(&self) -> bool {
        self.definitions().restore_revision().is_some() || self.tenants().borrow().stamps().may_have_gaps()
    }
    /// This node's view of user-created definitions.
    fn definitions(&self) -> Arc<Definitions>;
    /// The active feature level.
    fn level(&self) -> Level;
    /// How keys are protected at rest. `call` and `admin` accept and return plaintext keys.
    fn key_protection(&self) -> KeyProtection;
}

impl CatalogReader for KeyWrapping {
    fn catalog(&self) -> Arc<Catalog> {
        self.0.catalog()
    }

    fn access(&self) -> watch::Receiver<Arc<AccessControl>> {
        self.0.access()
    }

    fn tenants(&self) -> watch::Receiver<Arc<Tenants>> {
        self.0.tenants()
    }

    fn definitions(&self) -> Arc<Definitions> {
        self.0.definitions().borrow().clone()
    }

    fn level(&self) -> Level {
        self.0.level()
    }

    fn key_protection(&self) -> KeyProtection {
        self.0.policy().get().keys
    }
}
