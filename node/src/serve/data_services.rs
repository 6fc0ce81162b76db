//! Starts the archive, the SQL service with its PostgreSQL listeners, the erasure and test run services, and the links
//! to stamps and edges.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::Arbiter;
use cluster::fitness::UnhealthyReason;
use cluster::Cluster;
use node_archive::{Archive, ArchiveSettings, WorkerProgram};
use node_auth::consumer_auth::ConsumerAuthenticator;
use node_auth::tls::ServerTls;
use node_backup::configured::blob_store_settings;
use node_backup::BackupService;
use node_base::audit::AuditBuffer;
use node_config::NodeConfig;
use node_erasure::ErasureService;
use node_http::DataServices;
use node_sql::{PostgresSettings, SqlConcurrency, SqlService, SqlSettings};
use node_test_runs::TestRunService;

use super::edge_trust::EdgeTrust;
use super::ServeError;

/// Subdirectory of the data directory for the temporary files of large sorts and aggregations.
const SPILL: &str = "sql-spill";
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

/// Returns `None` if the node is quarantined.
///
/// # Errors
/// `Listen` if a PostgreSQL address is in use; `Disk` if the data directory cannot be resolved.
pub fn start(
    control: &Arc<node_config::control::Control>,
    cluster: &Cluster,
    (backups, images): (Option<Arc<BackupService>>, Arc<node_images::ImageServer>),
    (tls, edge_trust): (Option<&Arc<ServerTls>>, EdgeTrust),
    (audit, authenticator): (Arc<AuditBuffer>, Arc<ConsumerAuthenticator>),
) -> Result<Option<DataServices>, ServeError> {
    if cluster.quarantine().is_some() {
        return Ok(None);
    }
    let config = control.start();
    let archive = start_archive(config, cluster)?;
    let concurrency = SqlConcurrency {
        queries_max: config.sql.queries_max,
        tenant_queries_max: config.sql.tenant_queries_max,
        sessions_max: config.sql.sessions_max,
    };
    let machine = node_base::machine_resources::MachineResources::detect();
    let settings = SqlSettings {
        concurrency: concurrency.for_machine(machine, config.sql.memory_bytes),
        spool_bytes: config.sql.spool_bytes,
        memory_bytes: config.sql.memory_bytes,
        timeout: config.sql.timeout,
        spill_dir: match &config.sql.spill_dir {
            Some(dir) => dir.join(format!("{SPILL}-{}-{}", config.cluster.id, cluster.gateway().node)),
            None => config.node.data_dir.join(SPILL),
        },
        may_spill: config.sql.spill_dir.is_some() || !cluster.data_keys().is_enabled,
    };
    let sql = SqlService::start(
        settings,
        cluster.clone(),
        archive.clone(),
        authenticator.backend.clone(),
    );
    if let Some(addr) = config.listen.postgres.or(config.listen.postgres_tls) {
        let settings = PostgresSettings {
            listen: config.listen.postgres,
            listen_tls: config.listen.postgres_tls,
            tls: tls.cloned(),
            handshake_timeout: config.limits.tls_handshake_timeout,
            proxies: super::listeners::trusted_proxies(control),
            authenticator,
            audit,
        };
        let what = "PostgreSQL protocol";
        sql.listen(settings)
            .map_err(|source| ServeError::Listen { what, addr, source })?;
    }
    let thread = super::stamps::LinkThread::start();
    let edges = super::edge::start(control, cluster, (images, edge_trust), &thread);
    let arbiter = thread.arbiter.clone();
    let (stamps, link) = super::stamps::start(control, cluster, thread);
    super::archive_link::connect(&archive, &stamps);
    let replication = stamps.clone();
    sql.set_replication_lag(move |tenant| replication.lag(tenant, replication.stamps().tenants.get(&tenant)?));
    let uploads = node_uploads::UploadStore::new(config, cluster);
    let interval = config.stamp.digest_interval;
    node_uploads::UploadMirror::start((cluster, &arbiter), uploads.clone(), &stamps, interval);
    let erasures = ErasureService::start(
        cluster.clone(),
        archive.clone(),
        backups,
        uploads,
        stamps.clone(),
        edges.hub.clone(),
    );
    let test_runs = TestRunService::start(cluster.clone(), archive.clone(), stamps.clone());
    Ok(Some(DataServices {
        cluster: cluster.clone(),
        archive,
        sql,
        erasures,
        test_runs,
        stamps,
        link,
        edges,
    }))
}

/// Cancels running queries and abandons uncommitted work.
pub fn stop(services: &DataServices) {
    services.link.stop();
    services.edges.server.stop();
    services.sql.stop();
    services.erasures.stop();
    services.test_runs.stop();
    services.archive.stop();
}

fn start_archive(config: &NodeConfig, cluster: &Cluster) -> Result<Archive, ServeError> {
    let section = &config.archive;
    let store = |url| blob_store_settings(url, &section.store, config.security.mode);
    let settings = ArchiveSettings {
        store: section.url.as_ref().map(store),
        flush_interval: section.flush_interval,
        max_lateness: section.max_lateness,
        query_timeout: config.sql.timeout,
        data_dir: config.node.data_dir.clone(),
        worker: WorkerProgram::new(config.worker_path.clone()),
    };
    let archive = Archive::start(cluster.clone(), settings).map_err(|source| ServeError::Disk {
        what: "failed to start the archive".to_owned(),
        source,
    })?;
    if archive.is_enabled() {
        let monitored = archive.clone();
        let node = cluster.clone();
        let run = move || report_health(monitored.clone(), node.clone());
        cluster.supervise(&Arbiter::current(), "the archive health check", run);
    }
    Ok(archive)
}

async fn report_health(archive: Archive, cluster: Cluster) {
    loop {
        let problems = archive.problems();
        for (reason, lines) in [
            (UnhealthyReason::Archive, problems.not_writing),
            (UnhealthyReason::ArchiveFailing, problems.failing),
            (UnhealthyReason::ArchiveDamaged, problems.damaged),
        ] {
            let detail = match &lines[..] {
                [] => None,
                [only] => Some(only.clone()),
                all @ [first, ..] => Some(format!("{} tenants, such as {first}", all.len())),
            };
            cluster.health().report(reason, detail);
        }
        cluster::aligned_tick::sleep(HEALTH_INTERVAL).await;
    }
}
