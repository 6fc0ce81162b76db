//! A standby needs the root keys of the active stamp. In production, operators distribute them. Stamps in development
//! mode exchange them, so that two local clusters work without that step.

use actors::device::RootId;

use crate::protocol::{LinkRequest, TenantOffer};
use crate::{Result, StampService, TICK};

pub trait RootKeyStore: Send + Sync {
    fn ids(&self) -> Vec<RootId>;

    /// The keys as text; `None` if this node exchanges no keys.
    fn export(&self) -> Option<String>;

    /// Durably adds the keys that another stamp has exported.
    ///
    /// # Errors
    /// Returns the reason, without key material.
    fn import(&self, text: &str) -> Result<(), String>;
}

impl StampService {
    /// Runs on every node, and asks each peer again when the links or the replicated tenants change.
    pub(crate) async fn share_root_keys(&self) {
        let mut fetched = std::collections::BTreeMap::new();
        while self.settings.root_keys.export().is_some() {
            let stamps = self.stamps();
            for peer in stamps.peers.keys() {
                if fetched.get(peer) != Some(&stamps.version) && self.fetch_root_keys(peer).await.is_ok() {
                    fetched.insert(peer.clone(), stamps.version);
                }
            }
            self.pause_after(&stamps, TICK * 10).await;
        }
    }

    pub(crate) fn lacks_root_keys(&self, offer: &TenantOffer) -> bool {
        let own = self.settings.root_keys.ids();
        !offer.root_keys.iter().all(|root| own.contains(root))
    }

    pub(crate) async fn fetch_root_keys(&self, peer: &str) -> Result<()> {
        if self.settings.root_keys.export().is_none() {
            return Ok(());
        }
        let keys: Option<String> = self.call_peer(peer, LinkRequest::RootKeys).await?;
        if let Some(Err(reason)) = keys.map(|keys| self.settings.root_keys.import(&keys)) {
            tracing::warn!(stamp = peer, reason, "failed to add the root keys of another stamp");
        }
        Ok(())
    }
}
