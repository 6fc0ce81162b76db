//! The handle through which the rest of the node runs queries.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle};
use actors::id::TenantId;
use bytes::Bytes;
use cluster::task_panics::report_panic;
use futures::stream::BoxStream;
use node_api::sql::SqlRequest;
use node_archive::Archive;
use node_backend::Backend;

use crate::pool::WorkerPool;
use crate::source::InspectionLog;
use crate::spool::SpoolSpace;
use crate::{json, postgres, PostgresSettings, SqlConcurrency, SqlError};

/// Queries run at a lower priority than device traffic.
const NICE: i32 = 10;

#[derive(Clone, Debug)]
pub struct SqlSettings {
    /// The hard limit of each worker process.
    pub memory_bytes: u64,
    /// Includes waiting for a worker, but not waiting for the client.
    pub timeout: Duration,
    /// For sorts and aggregations that exceed the memory. Deleted at startup.
    pub spill_dir: PathBuf,
    /// Spill files are not encrypted.
    pub may_spill: bool,
    /// Disk space for unread result rows, which are always encrypted.
    pub spool_bytes: u64,
    pub concurrency: SqlConcurrency,
}

/// What all queries of a node share.
pub(crate) struct SqlContext {
    pub cluster: cluster::Cluster,
    pub settings: SqlSettings,
    pub archive: Archive,
    pub backend: Arc<dyn Backend>,
    pub pool: WorkerPool,
    pub spool_space: Arc<SpoolSpace>,
    pub inspections: InspectionLog,
    pub replication_lag: std::sync::OnceLock<crate::standby::ReplicationLag>,
    pub thread: ArbiterHandle,
}

/// Cheap to clone. All work happens on the service's own thread and in worker processes.
#[derive(Clone)]
pub struct SqlService(Arc<SqlContext>);

impl SqlService {
    /// Until this is set, the copies of other stamps' tenants cannot be queried.
    pub fn set_replication_lag(&self, lag_of: impl Fn(TenantId) -> Option<Duration> + Send + Sync + 'static) {
        let _ = self.0.replication_lag.set(Box::new(lag_of));
    }

    pub fn start(
        settings: SqlSettings,
        cluster: cluster::Cluster,
        archive: Archive,
        backend: Arc<dyn Backend>,
    ) -> Self {
        let context = Arc::new(SqlContext {
            cluster,
            pool: WorkerPool::new(settings.concurrency),
            spool_space: SpoolSpace::new(settings.spill_dir.clone(), settings.spool_bytes),
            settings,
            archive,
            backend,
            inspections: InspectionLog::default(),
            replication_lag: Default::default(),
            thread: Arbiter::new().handle(),
        });
        let shared = context.clone();
        context.thread.spawn(report_panic("the SQL worker expiry", async move {
            if let Err(error) = rustix::process::nice(NICE) {
                tracing::warn!(%error, "failed to lower the priority of the SQL thread");
            }
            match std::fs::remove_dir_all(&shared.settings.spill_dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(%error, "failed to delete old SQL spill files");
                }
                _ => {}
            }
            shared.pool.expire_idle_workers().await;
        }));
        Self(context)
    }

    /// Starts the configured PostgreSQL listeners.
    pub fn listen(&self, settings: PostgresSettings) -> io::Result<()> {
        postgres::listen(&self.0, settings)
    }

    /// Returns the JSON text of a [`node_api::sql::SqlResult`]. Dropping the future or the stream cancels the query.
    ///
    /// # Errors
    /// A failure within the first MiB of the result. A later one ends the stream.
    pub async fn query(
        &self,
        tenant: TenantId,
        request: SqlRequest,
    ) -> Result<BoxStream<'static, Result<Bytes, SqlError>>, SqlError> {
        json::query(&self.0, tenant, request).await
    }

    /// Cancels all queries and closes all connections.
    pub fn stop(&self) {
        self.0.thread.stop();
        self.0.pool.stop_idle_workers();
    }
}
