//! Node startup: opens the data directory, creates all components and starts their tasks.

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use actors::device::RootId;
use actors::id::{GatewayId, NodeId};
use actors::level::Level;
use actors::shell::supervisor::{RestartPolicy, StopSignal, SupervisedTask, Supervisor, SupervisorHandle, TaskError};
use actors::time::Clock;
use rand::rngs::StdRng;
use rand::{Rng, RngCore, SeedableRng};
use tokio::sync::watch;

use super::catching_up::CatalogMonitor;
use super::disk::{self, OpenContext, Stores};
use super::feed_retention::FeedRetentionTask;
use super::flusher::{Flusher, FLUSH_BYTES};
use super::health_monitor::HealthMonitor;
use super::heartbeat::Heartbeat;
use super::image_sync::ImageSyncTask;
use super::leader_announcer::LeaderAnnouncer;
use super::leader_balancer::LeaderBalancer;
use super::levels::FeatureLevelTask;
use super::peers::{PeerHandler, PeerRegistry};
use super::policy_installer::PolicyInstaller;
use super::reachability::ReachabilityMonitor;
use super::rebalancer::Rebalancer;
use super::replicas::{run_on, ReplicaManager};
use super::scrub::ScrubTask;
use super::slow_links::SlowLinks;
use super::stagger::own_limit;
use super::tombstone_purger::TombstonePurger;
use crate::address::NodeAddress;
use crate::admin::CatalogAdmin;
use crate::api::{ClusterStartError, DownlinkSink};
use crate::background::BackgroundWorker;
use crate::catalog::{
    on_disk, AccessControl, Catalog, CatalogWatches, Definitions, ImageRegistry, JobRegistry, NodeStage, Tenants,
};
use crate::clock::{ClockSyncTask, ClusterClock};
use crate::config::ClusterConfig;
use crate::disk::DiskGuard;
use crate::fatal::{FatalError, OnFatal};
use crate::faults::{DrillClock, Faults};
use crate::fitness::UnhealthyReason;
use crate::freshness::CatalogState;
use crate::images::ImageStore;
use crate::metrics_history::MetricsHistory;
use crate::quota::{Meters, QuotaTracker, Resource, UsageFetcher};
use crate::raft::leader_liveness::HeartbeatTiming;
use crate::requests::node::GetTenantUsage;
use crate::requests::RpcClient;
use crate::requests::{RequestService, SNAPSHOT_SENDS_MAX};
use crate::router::Router;
use crate::shard::runtime::ShardEnv;
use crate::storage::fault::DiskFaults;
use crate::storage::identity::DirLock;
use crate::storage::known_peers::KnownPeers;
use crate::storage::{LogStore, StateStore};
use crate::transport::tls::TlsConnector;
use crate::transport::{NonceSource, PeerConnector, TcpConnector, Transport, TransportConfig};

/// How long a starting node waits for leaderless shards before it serves the others.
const STARTUP_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Nice value of the scan thread.
const SCANS_NICE: i32 = 10;

/// Restart policy for recoverable tasks.
const RESTART: RestartPolicy = RestartPolicy::Always {
    max: 5,
    within_ms: 60_000,
};

/// Creates a supervised task that runs a component until shutdown and restarts it on failure.
macro_rules! kept {
    ($name:literal, $part:ident) => {{
        let part = $part.clone();
        SupervisedTask {
            name: $name,
            restart: RESTART,
            start: Box::new(move |stop| {
                let part = part.clone();
                Box::pin(async move { part.run(stop).await })
            }),
        }
    }};
}

/// The components of a running node, as used by `Cluster`.
pub struct RunningNode {
    pub config: ClusterConfig,
    pub me: GatewayId,
    pub router: Arc<Router>,
    pub service: Arc<RequestService>,
    pub rpc: Arc<RpcClient>,
    pub peers: Arc<PeerRegistry>,
    pub leader_balancer: Arc<LeaderBalancer>,
    pub health_monitor: Arc<HealthMonitor>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub access: watch::Receiver<Arc<AccessControl>>,
    pub tenants: watch::Receiver<Arc<Tenants>>,
    pub images: watch::Receiver<Arc<ImageRegistry>>,
    /// The active feature level.
    pub level: watch::Receiver<Level>,
    pub root: watch::Receiver<Option<RootId>>,
    pub jobs: watch::Receiver<Arc<JobRegistry>>,
    pub definitions: watch::Receiver<Arc<Definitions>>,
    pub quotas: Arc<QuotaTracker>,
    pub transport: Transport,
    pub faults: Arc<Faults>,
    pub log: Arc<dyn LogStore>,
    pub state: Arc<dyn StateStore>,
    pub background: Arc<BackgroundWorker>,
    pub replicas: Arc<ReplicaManager>,
    pub supervisor: tokio::sync::Mutex<Option<SupervisorHandle>>,
    pub arbiters: Mutex<Vec<actix_rt::Arbiter>>,
    pub arbiter_handles: Vec<actix_rt::ArbiterHandle>,
    pub stop: watch::Sender<bool>,
    pub fatal: watch::Receiver<Option<FatalError>>,
    pub restart_reason: watch::Receiver<Option<String>>,
    pub lock: Mutex<Option<DirLock>>,
}

/// # Errors
/// See [`ClusterStartError`]. Any remaining threads exit when their handles are dropped.
pub async fn start(
    config: ClusterConfig,
    machine_clock: Arc<dyn Clock>,
    downlinks: Arc<dyn DownlinkSink>,
) -> Result<RunningNode, ClusterStartError> {
    let faults = Faults::new(config.node_id, config.allow_drills, machine_clock.clone());
    let time = Arc::new(ClusterClock::new(
        clock_with_faults(&faults, machine_clock),
        &config.data_dir,
    ));
    let clock: Arc<dyn Clock> = time.clone();
    let mut rng = StdRng::from_seed(config.seed);
    let (fatal_tx, fatal_rx) = watch::channel(None);
    let fatal: OnFatal = Arc::new(move |reason: FatalError| {
        tracing::error!(%reason, "this node must stop");
        fatal_tx.send_if_modified(|first| {
            let new = first.is_none();
            if new {
                *first = Some(reason);
            }
            new
        });
    });
    let opened = disk::open(OpenContext {
        config: &config,
        clock: clock.clone(),
        rng: &mut rng,
        fatal: fatal.clone(),
        faults: disk_faults(&faults),
    })?;
    let (disk, quarantined) = (opened.stores, opened.quarantine.is_some());
    metrics::gauge!("holdfast_node_quarantined").set(f64::from(u8::from(quarantined)));
    let thread = |name| {
        BackgroundWorker::start(name).map_err(|source| ClusterStartError::Disk {
            what: "starting a thread".into(),
            source,
        })
    };
    let background = Arc::new(thread("holdfast-background")?);
    let hashing = Arc::new(thread("holdfast-hashing")?);
    let (scans, feeds) = (thread("holdfast-scans")?, thread("holdfast-feeds")?);
    let images_dir = (!quarantined).then_some(&*config.data_dir);
    let image_store = ImageStore::open(images_dir, disk.guard.clone())
        .map(Arc::new)
        .map_err(|source| ClusterStartError::Disk {
            what: "opening the firmware image store".into(),
            source,
        })?;
    scans.run(|| {
        // Device traffic takes priority over large queries.
        if let Err(error) = rustix::process::nice(SCANS_NICE) {
            tracing::warn!(%error, "failed to lower the priority of the scan thread");
        }
    });
    let me = GatewayId {
        node: config.node_id,
        boot: rng.random_range(1..=u64::MAX),
    };
    let router = Arc::new(Router::new(config.node_id, config.shards));
    let service = Arc::new(RequestService {
        router: router.clone(),
        catalog: Arc::default(),
        freshness: Arc::default(),
        driver_contacts: Default::default(),
        active_consumers: Default::default(),
        admin: OnceLock::new(),
        rebuilds: Arc::default(),
        quarantine: opened.quarantine,
        repair_summary: disk.aftermath.clone(),
        scrubbing: Arc::default(),
        flush_requested: Arc::default(),
        snapshot_permits: Arc::new(tokio::sync::Semaphore::new(SNAPSHOT_SENDS_MAX)),
        meters: Arc::new(Meters::new(tokio::time::Instant::now().into_std())),
        images: image_store.clone(),
        scans,
        scan_lock: tokio::sync::Mutex::default(),
        feeds,
        listeners: OnceLock::new(),
        metrics_history: MetricsHistory::load(&config.data_dir),
        delivery_errors: Default::default(),
        policy: config.policy.clone(),
    });
    let rpc = Arc::new(RpcClient {
        router: router.clone(),
        service: service.clone(),
    });
    let arbiters: Vec<actix_rt::Arbiter> = (0..config.workers.max(1)).map(|_| actix_rt::Arbiter::new()).collect();
    let peers = Arc::new(PeerRegistry::new(
        me,
        clock.clone(),
        router.clone(),
        service.clone(),
        downlinks,
        arbiters.len(),
    ));
    let _ = peers.time.set(time.clone());
    let arbiter_handles: Vec<actix_rt::ArbiterHandle> = arbiters.iter().map(actix_rt::Arbiter::handle).collect();
    let rng = Mutex::new(rng);
    let nonces: NonceSource = Arc::new(move || {
        let mut nonce = [0; 16];
        rng.lock().expect("lock is not poisoned").fill_bytes(&mut nonce);
        nonce
    });
    router.level.raise(disk.level);
    let transport_inputs = (&disk, quarantined, nonces.clone());
    let transport = start_transport(
        &config,
        (&clock, &faults),
        transport_inputs,
        &peers,
        &arbiter_handles[0],
    )
    .await?;
    if faults.allowed() {
        arbiter_handles[0].spawn(faults.clone().run_expiry());
    }
    router.connect(transport.clone());

    let (stop, stopped) = watch::channel(false);
    let env = shard_env(&config, &clock, &peers, &transport, (&disk.guard, &fatal), stopped);
    let replicas = Arc::new(ReplicaManager {
        env,
        peers: peers.clone(),
        transport: transport.clone(),
        log: disk.log.clone(),
        state: disk.state.clone(),
        background: background.clone(),
        hashing,
        arbiters: arbiter_handles.clone(),
        rpc: rpc.clone(),
        node_uuid: disk.node_uuid,
        fresh: disk.fresh,
        damage_handler: disk.damage_handler.clone(),
        ledger: disk.ledger.clone(),
        catalog: tokio::sync::Mutex::default(),
        open: tokio::sync::Mutex::default(),
        pending_rebuilds: Mutex::default(),
    });
    let CatalogWatches {
        catalog,
        access,
        tenants,
        images,
        root,
        level,
        jobs,
        definitions,
    } = replicas
        .read_catalog()
        .map_err(|error| match disk.damage_handler.restart_reason.borrow().clone() {
            // The corruption has been recorded, and the next start handles it.
            Some(reason) => ClusterStartError::RestartRequired(reason),
            None => error,
        })?;
    if catalog.borrow().stage(config.node_id) == Some(NodeStage::Removed) {
        let reason = format!(
            "node {} was removed from this cluster, and node ids cannot be reused; join as a new node with a token \
             (cluster.join)",
            config.node_id
        );
        return Err(ClusterStartError::Identity(reason));
    }
    let installer = Arc::new(PolicyInstaller {
        tenants: tenants.clone(),
        jobs: jobs.clone(),
        definitions: definitions.clone(),
        level: level.clone(),
        freshness: service.freshness.clone(),
        policy: config.policy.clone(),
        library: Mutex::default(),
    });
    // Must happen before any device handles a command.
    installer.install();
    let catalog_monitor = Arc::new(CatalogMonitor {
        peers: peers.clone(),
        asking: rpc.clone(),
        installer: installer.clone(),
        ahead: Mutex::default(),
    });
    let connected = peers.clone();
    let admin = CatalogAdmin {
        catalog: catalog.clone(),
        access: access.clone(),
        tenants: tenants.clone(),
        images: images.clone(),
        level: level.clone(),
        jobs: jobs.clone(),
        definitions: definitions.clone(),
        group: service.catalog.clone(),
        is_connected: Arc::new(move |node| connected.is_connected(node)),
        clock: clock.clone(),
        nonces,
        policy: config.policy.clone(),
        share_lock: Arc::default(),
        by: None,
    };
    let _ = service.admin.set(admin);
    let rebalancer = Arc::new(Rebalancer::new(catalog.clone(), peers.clone(), rpc.clone()));
    let leader_announcer = Arc::new(LeaderAnnouncer {
        peers: peers.clone(),
        transport: transport.clone(),
    });
    let heartbeat = Arc::new(Heartbeat {
        peers: peers.clone(),
        transport: transport.clone(),
        interval: HeartbeatTiming::from_config(&config).node_interval(),
    });
    let quotas = Arc::new(QuotaTracker::new(
        (tenants.clone(), catalog.clone()),
        service.meters.clone(),
        (config.node_id, config.shards),
        usage_fetcher(rpc.clone()),
    ));
    let leader_balancer = Arc::new(LeaderBalancer {
        peers: peers.clone(),
        catalog: catalog.clone(),
        draining: AtomicBool::new(false),
        drained: AtomicBool::new(false),
        leaving: AtomicBool::new(false),
        catalog_transfer: Mutex::default(),
        obstructed: Mutex::default(),
    });
    let health_monitor = Arc::new(HealthMonitor {
        peers: peers.clone(),
        catalog: catalog.clone(),
        disk: disk.guard.clone(),
        log: disk.log.clone(),
        disk_stall: Mutex::default(),
        slow_links: Mutex::new(SlowLinks::new(HeartbeatTiming::from_config(&config))),
        rejections: Mutex::default(),
        reported: Mutex::default(),
    });
    let flusher = Arc::new(Flusher {
        peers: peers.clone(),
        log: disk.log.clone(),
        transport: transport.clone(),
        disk: disk.guard.clone(),
        bytes_max: own_limit(config.node_id, FLUSH_BYTES),
        interval: config.flush_interval,
        flush_requested: service.flush_requested.clone(),
        dir: config.data_dir.clone(),
        pending_watermarks: Arc::default(),
        state: disk.state.clone(),
        background: background.clone(),
    });
    let scrub = Arc::new(ScrubTask {
        scrubbing: service.scrubbing.clone(),
        peers: peers.clone(),
        log: disk.log.clone(),
        state: disk.state.clone(),
        background: replicas.hashing.clone(),
        interval: config.scrub_interval,
    });
    let levels = Arc::new(FeatureLevelTask {
        peers: peers.clone(),
        catalog: catalog.clone(),
        level: level.clone(),
        dir: config.data_dir.clone(),
        supported_since: Mutex::default(),
    });
    let feed_retention = Arc::new(FeedRetentionTask {
        config: config.clone(),
        peers: peers.clone(),
        clock: clock.clone(),
        level: level.clone(),
        background: background.clone(),
        disk: disk.guard.clone(),
    });
    let tombstone_purger = Arc::new(TombstonePurger {
        service: service.clone(),
        level: level.clone(),
    });
    let mut tasks = supervisor_tasks(&replicas, (&flusher, &fatal), &catalog, &router);
    tasks.extend([
        kept!("heartbeat", heartbeat),
        kept!("leader_balancer", leader_balancer),
        kept!("scrub", scrub),
        kept!("fitness_monitor", health_monitor),
        kept!("rebalancer", rebalancer),
        kept!("leader_announcer", leader_announcer),
        kept!("quotas", quotas),
        kept!("levels", levels),
        kept!("policy_installer", installer),
        kept!("catalog_monitor", catalog_monitor),
        kept!("feeds", feed_retention),
        kept!("tombstones", tombstone_purger),
    ]);
    if !quarantined {
        let image_sync = Arc::new(ImageSyncTask {
            store: image_store,
            registered: images.clone(),
            catalog: catalog.clone(),
            peers: peers.clone(),
            rpc: rpc.clone(),
            unreferenced: Mutex::default(),
            turn: AtomicUsize::new(0),
        });
        tasks.push(kept!("images", image_sync));
        let reachability = Arc::new(ReachabilityMonitor {
            peers: peers.clone(),
            rpc: rpc.clone(),
            catalog: catalog.clone(),
        });
        tasks.push(kept!("reachability", reachability));
    }
    let clock_sync = Arc::new(ClockSyncTask {
        clock: time.clone(),
        transport: transport.clone(),
        fitness: peers.health.clone(),
        dir: config.data_dir.clone(),
    });
    tasks.push(kept!("time", clock_sync));
    let on_fatal = fatal.clone();
    let supervisor_clock = clock.clone();
    let supervisor = run_on(&arbiter_handles[0], async move {
        Supervisor::start(tasks, supervisor_clock, move |escalated| {
            on_fatal(FatalError::transient(format!(
                "{} failed permanently: {}",
                escalated.task, escalated.reason
            )));
        })
        .await
        .map_err(|e| e.to_string())
    });
    let supervisor = supervisor
        .await
        .map_err(|e| ClusterStartError::Other(e.to_string()))?
        .map_err(ClusterStartError::Other)?;
    let mut catalog_state = service.freshness.state_changes();
    let starting = peers.clone();
    match &service.quarantine {
        Some(reason) => starting
            .health
            .report(UnhealthyReason::Quarantined, Some(reason.clone())),
        None => starting.health.report(UnhealthyReason::Starting, Some(String::new())),
    }
    arbiter_handles[0].spawn(async move {
        let _ = catalog_state.wait_for(|state| *state != CatalogState::Starting).await;
        let all_led = starting.router.wait_for_all_leaders();
        if tokio::time::timeout(STARTUP_ELECTION_TIMEOUT, all_led).await.is_err() {
            tracing::warn!("not every shard has a leader");
        }
        starting.health.report(UnhealthyReason::Starting, None);
    });
    for (number, arbiter) in arbiter_handles.iter().enumerate() {
        arbiter.spawn(peers.lag.clone().run(number));
    }
    if let Err(error) = health_monitor.start_watchdog() {
        tracing::warn!(%error, "failed to start the watchdog thread; only /readyz will report a hung disk");
    }
    Ok(RunningNode {
        config,
        me,
        router,
        service,
        rpc,
        peers,
        leader_balancer,
        health_monitor,
        catalog,
        access,
        tenants,
        images,
        root,
        level,
        jobs,
        definitions,
        quotas,
        transport,
        faults,
        log: disk.log,
        state: disk.state,
        background,
        replicas,
        supervisor: tokio::sync::Mutex::new(Some(supervisor)),
        arbiters: Mutex::new(arbiters),
        arbiter_handles,
        stop,
        fatal: fatal_rx,
        restart_reason: disk.damage_handler.restart_reason.subscribe(),
        lock: Mutex::new(Some(opened.lock)),
    })
}

/// The machine clock with injected faults. Everything except lease expiry uses it.
fn clock_with_faults(faults: &Arc<Faults>, machine: Arc<dyn Clock>) -> Arc<dyn Clock> {
    match faults.allowed() {
        true => Arc::new(DrillClock::new(machine, faults.clone())),
        false => machine,
    }
}

fn disk_faults(faults: &Arc<Faults>) -> Option<Arc<dyn DiskFaults>> {
    faults.allowed().then(|| faults.clone() as Arc<dyn DiskFaults>)
}

async fn start_transport(
    config: &ClusterConfig,
    (clock, faults): (&Arc<dyn Clock>, &Arc<Faults>),
    (disk, quarantined, nonces): (&Stores, bool, NonceSource),
    peers: &Arc<PeerRegistry>,
    arbiter: &actix_rt::ArbiterHandle,
) -> Result<Transport, ClusterStartError> {
    let listen = config.listen;
    let settings = TransportConfig {
        cluster_id: config.cluster_id.clone(),
        node_id: config.node_id,
        boot: peers.me.boot,
        node_uuid: disk.node_uuid,
        starts: disk.starts,
        quarantined,
        secret: config.secret.clone(),
        listen,
        peers: known_peers(config, &*disk.state)?,
        queue_bytes_max: TransportConfig::QUEUE_BYTES_MAX,
        frame_bytes_max: TransportConfig::FRAME_BYTES_MAX,
        connect_timeout: TransportConfig::CONNECT_TIMEOUT,
        clock: clock.clone(),
        faults: faults.clone(),
        level: peers.router.level.clone(),
        nonces,
    };
    let connector: Arc<dyn PeerConnector> = match &config.peer_tls {
        Some(tls) => Arc::new(TlsConnector::new(TcpConnector::default(), tls.clone())),
        None => Arc::new(TcpConnector::default()),
    };
    let handler = Arc::new(PeerHandler(peers.clone()));
    let ledger = disk.ledger.clone();
    let peers = peers.clone();
    let started = run_on(arbiter, async move {
        peers.bind_runtime();
        Transport::start(settings, connector, handler, ledger)
    });
    let started = started.await.map_err(|e| ClusterStartError::Other(e.to_string()))?;
    started.map_err(|source| ClusterStartError::Listen { addr: listen, source })
}

/// The peers to dial before the catalog is available: the last known ones, or else the initial members. Configured
/// addresses override stored ones.
fn known_peers(
    config: &ClusterConfig,
    state: &dyn StateStore,
) -> Result<Vec<(NodeId, NodeAddress)>, ClusterStartError> {
    let dir = &config.data_dir;
    let initial_members = config.members.iter().map(|member| (member.id, member.peer.clone()));
    let stored = match KnownPeers::read(dir) {
        Ok(stored) => stored,
        // The file only caches the catalog and is rewritten once that is available.
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            tracing::warn!(%error, "the known-peers file is corrupt; using the addresses in the catalog");
            let known = on_disk(state).map(|catalog| catalog.addresses()).unwrap_or_default();
            KnownPeers {
                peers: known,
                ..KnownPeers::default()
            }
        }
        Err(source) => {
            return Err(ClusterStartError::Disk {
                what: format!("reading the nodes' addresses in {}", dir.display()),
                source,
            })
        }
    };
    if stored.peers.is_empty() {
        return Ok(initial_members.collect());
    }
    let mut known = stored.peers;
    for (id, at) in initial_members {
        known.entry(id).and_modify(|known| *known = at);
    }
    Ok(known.into_iter().collect())
}

fn shard_env(
    config: &ClusterConfig,
    clock: &Arc<dyn Clock>,
    peers: &Arc<PeerRegistry>,
    transport: &Transport,
    (disk, fatal): (&Arc<DiskGuard>, &OnFatal),
    stop: watch::Receiver<bool>,
) -> Arc<ShardEnv> {
    let (notes, life, roles) = (peers.clone(), peers.clone(), peers.router.clone());
    let (transport, service) = (transport.clone(), peers.service.clone());
    Arc::new(ShardEnv {
        config: config.clone(),
        clock: clock.clone(),
        downlink: Arc::new(move |note| notes.deliver(note, &transport)),
        gateway_liveness: Arc::new(move |gateway| life.gateway_life(gateway)),
        role_changed: Arc::new(move |shard, role| {
            metrics::gauge!("holdfast_raft_leader", "shard" => shard.to_string())
                .set(f64::from(u8::from(role.leading)));
            metrics::gauge!("holdfast_raft_term", "shard" => shard.to_string()).set(role.term as f64);
            if role.leading {
                metrics::counter!("holdfast_raft_elections_total", "shard" => shard.to_string()).increment(1);
            }
            roles.role_changed(shard, role);
        }),
        on_queue_share_exceeded: Arc::new(move |tenant, count| {
            if let Some(admin) = service.admin.get() {
                Resource::ShardQueue.count_refusals(&admin.tenants.borrow(), tenant, count);
            }
        }),
        scheduler: peers.proposals.clone(),
        level: peers.router.level.clone(),
        freshness: peers.service.freshness.clone(),
        disk: disk.clone(),
        memory_pressure: Arc::default(),
        memory_full: Arc::default(),
        fatal: fatal.clone(),
        stop,
    })
}

fn usage_fetcher(rpc: Arc<RpcClient>) -> UsageFetcher {
    Box::new(move |node, timeout| {
        let rpc = rpc.clone();
        let round_trip = rpc.router.transport().map(|transport| transport.round_trip(node));
        let timeout = timeout + round_trip.unwrap_or_default();
        Box::pin(async move { rpc.node(node, GetTenantUsage, timeout).await })
    })
}

/// Reports a task failure as fatal while the error still has its type. The supervisor only receives text.
fn escalate_failure(
    what: &str,
    done: Result<(), TaskError>,
    (stop, fatal): (&StopSignal, &OnFatal),
) -> Result<(), TaskError> {
    match &done {
        Err(error) if !stop.is_stopped() => fatal(FatalError::from_error(what, &**error)),
        _ => {}
    }
    done
}

fn supervisor_tasks(
    replicas: &Arc<ReplicaManager>,
    (flusher, fatal): (&Arc<Flusher>, &OnFatal),
    watched: &watch::Receiver<Arc<Catalog>>,
    router: &Arc<Router>,
) -> Vec<SupervisedTask> {
    let (replicas, flusher, router) = (replicas.clone(), flusher.clone(), router.clone());
    let (watched, epochs) = (watched.clone(), watched.clone());
    let guard = replicas.clone();
    let (opening, flushing) = (fatal.clone(), fatal.clone());
    let bring_up = move |mut stop: StopSignal| -> futures::future::BoxFuture<'static, _> {
        let (replicas, watched, fatal) = (replicas.clone(), watched.clone(), opening.clone());
        Box::pin(crate::raft::group::seeded(replicas.peers.me.boot, async move {
            tokio::select! {
                () = stop.stopped() => Ok(()),
                done = replicas.run(watched) => escalate_failure("failed to run the replicas", done, (&stop, &fatal)),
            }
        }))
    };
    let flush = move |stop: StopSignal| -> futures::future::BoxFuture<'static, _> {
        let (flusher, fatal) = (flusher.clone(), flushing.clone());
        Box::pin(async move {
            let done = flusher.run(stop.clone()).await;
            escalate_failure("failed to flush state", done, (&stop, &fatal))
        })
    };
    let stale_data = move |stop| -> futures::future::BoxFuture<'static, _> {
        let guard = guard.clone();
        Box::pin(async move { guard.watch_for_stale_data(stop).await })
    };
    let epoch = move |mut stop: StopSignal| -> futures::future::BoxFuture<'static, _> {
        let (mut epochs, router) = (epochs.clone(), router.clone());
        Box::pin(async move {
            loop {
                router.set_epoch(epochs.borrow_and_update().epoch);
                tokio::select! {
                    () = stop.stopped() => return Ok(()),
                    changed = epochs.changed() => changed?,
                }
            }
        })
    };
    vec![
        // A failure means corrupt data or a broken invariant, so the node must not serve.
        SupervisedTask {
            name: "replicas",
            restart: RestartPolicy::Escalate,
            start: Box::new(bring_up),
        },
        // After a failed flush, durability is unknown.
        SupervisedTask {
            name: "flusher",
            restart: RestartPolicy::Escalate,
            start: Box::new(flush),
        },
        SupervisedTask {
            name: "stale_data",
            restart: RESTART,
            start: Box::new(stale_data),
        },
        SupervisedTask {
            name: "epoch",
            restart: RESTART,
            start: Box::new(epoch),
        },
    ]
}
