//! The parts of a node that the feature crates use, apart from its replicas.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use actors::level::Level;
use actors::ports::CallError;

use super::Cluster;
use crate::catalog::tenant_documents::CatalogSnapshot;
use crate::catalog::DefinitionKind;
use crate::edge_admission::EdgeAdmission;
use crate::edge_links::EdgeLinks;
use crate::quota::Meters;
use crate::requests::usage::ReadSloStatus;
use crate::requests::RpcClient;
use crate::slo::{Objective, SloStatus, HISTORY_SHARD};

/// Bounds the size of a request.
const SLO_BATCH_MAX: usize = 200;

impl Cluster {
    pub fn id(&self) -> &str {
        &self.running.config.cluster_id
    }

    /// Sends typed requests to nodes and to the leaders of shards.
    pub fn rpc(&self) -> &RpcClient {
        &self.running.rpc
    }

    /// Runs a blocking read on the scan thread, one at a time.
    pub async fn scan<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, CallError> {
        self.running.service.scan(read).await
    }

    /// Also returns when the node stops.
    pub async fn wait_for_level(&self, level: Level) {
        let _ = self.running.level.clone().wait_for(|active| *active >= level).await;
    }

    pub fn catalog_snapshot(&self) -> CatalogSnapshot {
        let running = &self.running;
        CatalogSnapshot {
            catalog: running.catalog.borrow().clone(),
            access: running.access.borrow().clone(),
            tenants: running.tenants.borrow().clone(),
            images: running.images.borrow().clone(),
            jobs: running.jobs.borrow().clone(),
            definitions: running.definitions.borrow().clone(),
        }
    }

    pub fn tenant_name(&self, tenant: TenantId) -> Option<String> {
        Some(self.running.tenants.borrow().get(tenant)?.name.clone())
    }

    /// Unpredictable, except in a simulation. Fails during early startup and in quarantine.
    pub fn random_bytes(&self) -> Result<[u8; 32], CallError> {
        let admin = self.running.service.admin.get().ok_or(CallError::Unknown)?;
        let mut bytes = [0; 32];
        for half in bytes.chunks_mut(16) {
            half.copy_from_slice(&(admin.nonces)());
        }
        Ok(bytes)
    }

    /// How far the system clock is ahead of [`Self::clock`].
    pub fn system_clock_offset_ms(&self) -> i64 {
        self.running.peers.time.get().map_or(0, |clock| clock.local_offset_ms())
    }

    /// This node's counters for each tenant.
    pub fn meters(&self) -> &Meters {
        &self.running.service.meters
    }

    pub fn edge_links(&self) -> &EdgeLinks {
        &self.running.service.edge_links
    }

    /// `None` unless this node is an edge.
    pub fn edge_admission(&self) -> Option<Arc<EdgeAdmission>> {
        self.running.config.edge.clone()
    }

    /// The status of the selected SLOs.
    pub async fn slo_status(
        &self,
        selects: impl Fn(TenantId, &str) -> bool,
        timeout: Duration,
    ) -> Result<BTreeMap<(TenantId, String), SloStatus>, CallError> {
        let definitions = self.definitions().borrow().clone();
        let mut found = BTreeMap::new();
        let selected = definitions
            .all(DefinitionKind::Slo)
            .filter(|((tenant, _, name), _)| selects(*tenant, name));
        let selected: Vec<_> = selected
            .map(|((tenant, _, name), it)| ((*tenant, name.clone()), it.text.clone()))
            .collect();
        for batch in selected.chunks(SLO_BATCH_MAX) {
            let request = ReadSloStatus(batch.to_vec());
            let mut statuses = self.rpc().leader(HISTORY_SHARD, request, timeout).await?;
            for (slo, text) in batch {
                if let Some((mut status, objective)) = statuses.remove(slo).zip(Objective::from_stored(text)) {
                    status.window = objective.window;
                    found.insert(slo.clone(), status);
                }
            }
        }
        Ok(found)
    }
}
