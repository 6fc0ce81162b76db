//! The startup steps that create a node's components. `startup` calls them in order.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use actors::id::NodeId;
use actors::time::Clock;
use cluster_base::task_panics::report_panic;
use rand::rngs::StdRng;
use rand::RngCore;
use tokio::sync::watch;

use super::disk::{self, OpenContext, OpenedDataDir, Stores};
use super::health_monitor::HealthMonitor;
use super::peers::{PeerHandler, PeerRegistry};
use super::policy_installer::PolicyInstaller;
use super::replicas::{run_on, ReplicaManager};
use super::startup_catch_up::StartupCatchUp;
use crate::address::NodeAddress;
use crate::admin::CatalogAdmin;
use crate::api::ClusterStartError;
use crate::background::BackgroundWorker;
use crate::catalog::{on_disk, CatalogWatches, NodeStage};
use crate::clock::ClusterClock;
use crate::config::ClusterConfig;
use crate::disk::DiskGuard;
use crate::env::{NodeEnv, WorkerPriority};
use crate::fatal::{FatalError, OnFatal};
use crate::faults::{DiskFaults, DrillClock, Faults};
use crate::fitness::UnhealthyReason;
use crate::freshness::CatalogState;
use crate::images::ImageStore;
use crate::metrics_history::MetricsHistory;
use crate::quota::{Meters, Resource};
use crate::raft::catch_up::CatchUpLimits;
use crate::requests::{RequestService, RpcClient, SNAPSHOT_SENDS_MAX};
use crate::router::Router;
use crate::shard::runtime::ShardEnv;
use crate::storage::known_peers::KnownPeers;
use crate::storage::StateStore;
use crate::transport::{NonceSource, Transport, TransportConfig};

/// How long a starting node waits for leaderless shards before it serves the others.
const STARTUP_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The configuration, clocks, fault injection and fatal error handler that the startup steps share.
pub struct StartupEnv {
    pub config: ClusterConfig,
    pub machine: Arc<dyn NodeEnv>,
    pub faults: Arc<Faults>,
    pub time: Arc<ClusterClock>,
    /// The same clock as `time`.
    pub clock: Arc<dyn Clock>,
    pub fatal: OnFatal,
    /// The first error that was passed to `fatal`.
    pub first_fatal: watch::Receiver<Option<FatalError>>,
}

impl StartupEnv {
    pub fn new(config: ClusterConfig, machine: Arc<dyn NodeEnv>, machine_clock: Arc<dyn Clock>) -> Self {
        let faults = Faults::new(config.node_id, config.allow_drills, machine_clock.clone());
        let time = Arc::new(ClusterClock::new(
            clock_with_faults(&faults, machine_clock),
            &config.data_dir,
        ));
        let clock: Arc<dyn Clock> = time.clone();
        let (fatal_tx, first_fatal) = watch::channel(None);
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
        Self {
            config,
            machine,
            faults,
            time,
            clock,
            fatal,
            first_fatal,
        }
    }
}

/// The threads for blocking work.
pub struct WorkerThreads {
    pub background: Arc<BackgroundWorker>,
    pub hashing: Arc<BackgroundWorker>,
    pub catch_up: Arc<BackgroundWorker>,
    pub compaction: Arc<BackgroundWorker>,
    pub expiry: Arc<BackgroundWorker>,
    pub scans: BackgroundWorker,
    pub feeds: BackgroundWorker,
}

impl WorkerThreads {
    pub fn start(machine: &dyn NodeEnv) -> Result<Self, ClusterStartError> {
        let thread = |name, priority| {
            let started = machine.start_worker(name, priority);
            started.map_err(|source| ClusterStartError::Disk {
                what: "starting a thread".into(),
                source,
            })
        };
        Ok(Self {
            background: Arc::new(thread("holdfast-background", WorkerPriority::Normal)?),
            hashing: Arc::new(thread("holdfast-hashing", WorkerPriority::Normal)?),
            catch_up: Arc::new(thread("holdfast-catch-up", WorkerPriority::Normal)?),
            compaction: Arc::new(thread("holdfast-compaction", WorkerPriority::Normal)?),
            expiry: Arc::new(thread("holdfast-expiry", WorkerPriority::Normal)?),
            // Device traffic takes priority over large queries.
            scans: thread("holdfast-scans", WorkerPriority::Low)?,
            feeds: thread("holdfast-feeds", WorkerPriority::Normal)?,
        })
    }
}

pub fn open_data_dir(env: &StartupEnv, rng: &mut StdRng) -> Result<OpenedDataDir, ClusterStartError> {
    let opened = disk::open(OpenContext {
        config: &env.config,
        machine: &*env.machine,
        clock: env.clock.clone(),
        rng,
        fatal: env.fatal.clone(),
        faults: disk_faults(&env.faults),
    })?;
    let quarantined = opened.quarantine.is_some();
    metrics::gauge!("holdfast_node_quarantined").set(f64::from(u8::from(quarantined)));
    Ok(opened)
}

/// Creates the router, the handler of incoming requests, and the client that holds both.
pub fn rpc_client(
    config: &ClusterConfig,
    boot: u64,
    disk: &Stores,
    quarantine: Option<String>,
    images: Arc<ImageStore>,
    (scans, feeds): (BackgroundWorker, BackgroundWorker),
) -> Arc<RpcClient> {
    let mut router = Router::new(config.node_id, config.shards);
    router.set_batching_delay(config.batching_delay);
    router.level = disk.level.clone();
    let router = Arc::new(router);
    let service = Arc::new(RequestService {
        router: router.clone(),
        catalog: Arc::default(),
        freshness: Arc::default(),
        driver_contacts: Default::default(),
        active_consumers: Default::default(),
        admin: OnceLock::new(),
        rebuilds: Arc::default(),
        quarantine,
        repair_summary: disk.repair_summary.clone(),
        scrubbing: Arc::default(),
        flush_requested: Arc::default(),
        purges: Default::default(),
        security: crate::requests::security::NodeSecurity {
            data_keys: disk.data_keys.clone(),
            ..Default::default()
        },
        snapshot_permits: Arc::new(tokio::sync::Semaphore::new(SNAPSHOT_SENDS_MAX)),
        meters: Arc::new(Meters::new(tokio::time::Instant::now().into_std(), boot)),
        images,
        scans,
        scan_lock: tokio::sync::Mutex::default(),
        feeds,
        listeners: OnceLock::new(),
        metrics_history: MetricsHistory::load(&config.data_dir),
        device_traces: OnceLock::new(),
        delivery_errors: Default::default(),
        archive: Default::default(),
        edge_links: Default::default(),
        stamps: OnceLock::new(),
        control: OnceLock::new(),
        policy: config.policy.clone(),
    });
    Arc::new(RpcClient { router, service })
}

pub fn nonce_source(rng: StdRng) -> NonceSource {
    let rng = Mutex::new(rng);
    Arc::new(move || {
        let mut nonce = [0; 16];
        rng.lock().expect("lock is not poisoned").fill_bytes(&mut nonce);
        nonce
    })
}

/// Starts the transport on `arbiter` and connects the router to it.
pub async fn connect_peers(
    env: &StartupEnv,
    disk: &Stores,
    peers: &Arc<PeerRegistry>,
    nonces: NonceSource,
    arbiter: &actix_rt::ArbiterHandle,
) -> Result<Transport, ClusterStartError> {
    let _ = peers.time.set(env.time.clone());
    let inputs = (disk, peers.service.quarantine.is_some(), nonces);
    let transport = start_transport(env, inputs, peers, arbiter).await?;
    if env.faults.allowed() {
        arbiter.spawn(report_panic("the fault lease expiry", env.faults.clone().run_expiry()));
    }
    peers.router.connect(transport.clone());
    Ok(transport)
}

/// Creates the replica manager. Its task opens the replicas later.
pub fn replica_manager(
    env: &StartupEnv,
    disk: &Stores,
    (peers, rpc, transport): (&Arc<PeerRegistry>, &Arc<RpcClient>, &Transport),
    [background, hashing, catch_up, compaction, expiry]: [Arc<BackgroundWorker>; 5],
    arbiters: &[actix_rt::ArbiterHandle],
    stopped: watch::Receiver<bool>,
) -> Arc<ReplicaManager> {
    let env = shard_env(
        &env.config,
        &env.clock,
        peers,
        transport,
        (&disk.guard, &env.fatal),
        expiry,
        stopped,
    );
    Arc::new(ReplicaManager {
        catch_up: CatchUpLimits::new(
            catch_up,
            disk.level.clone(),
            env.config.catch_up.snapshot_bytes_per_second,
        ),
        env,
        peers: peers.clone(),
        transport: transport.clone(),
        log: disk.log.clone(),
        state: disk.state.clone(),
        background,
        hashing,
        compaction,
        arbiters: arbiters.to_vec(),
        rpc: rpc.clone(),
        node_uuid: disk.node_uuid,
        fresh: disk.fresh,
        damage_handler: disk.damage_handler.clone(),
        ledger: disk.ledger.clone(),
        catalog: tokio::sync::Mutex::default(),
        open: tokio::sync::Mutex::default(),
        pending_rebuilds: Mutex::default(),
    })
}

pub fn read_catalog(
    config: &ClusterConfig,
    replicas: &Arc<ReplicaManager>,
) -> Result<CatalogWatches, ClusterStartError> {
    let watches = replicas
        .read_catalog()
        .inspect_err(|error| {
            if config.edge.is_some() && matches!(error, ClusterStartError::Corrupt { .. }) {
                replicas.damage_handler.quarantine("state", error.to_string());
            }
        })
        .map_err(|error| match replicas.damage_handler.restart_reason.borrow().clone() {
            // The corruption has been recorded, and the next start handles it.
            Some(reason) => ClusterStartError::RestartRequired(reason),
            None => error,
        })?;
    if watches.catalog.borrow().stage(config.node_id) == Some(NodeStage::Removed) {
        let reason = format!(
            "node {} was removed from this cluster, and node ids cannot be reused; join as a new node with a token \
             (cluster.join)",
            config.node_id
        );
        return Err(ClusterStartError::Identity(reason));
    }
    Ok(watches)
}

/// Installs the catalog's device policy. Must be called before any device handles a command.
pub fn install_policy(
    config: &ClusterConfig,
    service: &RequestService,
    watches: &CatalogWatches,
) -> Arc<PolicyInstaller> {
    let installer = Arc::new(PolicyInstaller {
        tenants: watches.tenants.clone(),
        jobs: watches.jobs.clone(),
        definitions: watches.definitions.clone(),
        level: watches.level.clone(),
        freshness: service.freshness.clone(),
        policy: config.policy.clone(),
        library: Mutex::default(),
    });
    installer.install();
    installer
}

/// Enables the handling of admin requests.
pub fn enable_admin(env: &StartupEnv, peers: &Arc<PeerRegistry>, watches: &CatalogWatches, nonces: NonceSource) {
    let service = &peers.service;
    let connected = peers.clone();
    let admin = CatalogAdmin {
        catalog: watches.catalog.clone(),
        access: watches.access.clone(),
        tenants: watches.tenants.clone(),
        images: watches.images.clone(),
        level: watches.level.clone(),
        jobs: watches.jobs.clone(),
        definitions: watches.definitions.clone(),
        group: service.catalog.clone(),
        is_connected: Arc::new(move |node| connected.is_connected(node)),
        clock: env.clock.clone(),
        nonces,
        policy: env.config.policy.clone(),
        freshness: service.freshness.clone(),
        share_lock: Arc::default(),
        test_leases: Arc::default(),
        by: None,
    };
    let _ = service.admin.set(admin);
}

/// Reports the node as quarantined, or as starting until it has a catalog and the shards have elected leaders.
pub fn report_startup_health(replicas: &ReplicaManager, watches: &CatalogWatches, arbiter: &actix_rt::ArbiterHandle) {
    let peers = &replicas.peers;
    let catch_up = StartupCatchUp {
        peers: peers.clone(),
        rpc: replicas.rpc.clone(),
        catalog: watches.catalog.clone(),
    };
    let service = &peers.service;
    let mut catalog_state = service.freshness.state_changes();
    let starting = peers.clone();
    match &service.quarantine {
        Some(reason) => starting
            .health
            .report(UnhealthyReason::Quarantined, Some(reason.clone())),
        None => starting.health.report(UnhealthyReason::Starting, Some(String::new())),
    }
    arbiter.spawn(async move {
        let _ = catalog_state.wait_for(|state| *state != CatalogState::Starting).await;
        let all_led = starting.router.wait_for_all_leaders();
        if tokio::time::timeout(STARTUP_ELECTION_TIMEOUT, all_led).await.is_err() {
            tracing::warn!("not every shard has a leader");
        }
        catch_up.run().await;
    });
}

/// Starts the lag monitor of each arbiter and the watchdog thread.
pub fn start_stall_detection(
    machine: &dyn NodeEnv,
    peers: &PeerRegistry,
    health_monitor: &Arc<HealthMonitor>,
    arbiters: &[actix_rt::ArbiterHandle],
) {
    for (number, arbiter) in arbiters.iter().enumerate() {
        arbiter.spawn(report_panic("the arbiter lag monitor", peers.lag.clone().run(number)));
    }
    if let Err(error) = health_monitor.start_watchdog(machine) {
        tracing::warn!(%error, "failed to start the watchdog thread; only /readyz will report a hung disk");
    }
}

/// The machine clock with injected faults. Everything except lease expiry uses it.
fn clock_with_faults(faults: &Arc<Faults>, machine: Arc<dyn Clock>) -> Arc<dyn Clock> {
    if faults.allowed() {
        Arc::new(DrillClock::new(machine, faults.clone()))
    } else {
        machine
    }
}

fn disk_faults(faults: &Arc<Faults>) -> Option<Arc<dyn DiskFaults>> {
    faults.allowed().then(|| faults.clone() as Arc<dyn DiskFaults>)
}

async fn start_transport(
    env: &StartupEnv,
    (disk, quarantined, nonces): (&Stores, bool, NonceSource),
    peers: &Arc<PeerRegistry>,
    arbiter: &actix_rt::ArbiterHandle,
) -> Result<Transport, ClusterStartError> {
    let config = &env.config;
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
        advertised: config.me.peer.clone(),
        peers: known_peers(config, &*disk.state)?,
        queue_bytes_max: TransportConfig::QUEUE_BYTES_MAX,
        frame_bytes_max: TransportConfig::FRAME_BYTES_MAX,
        connect_timeout: TransportConfig::CONNECT_TIMEOUT,
        clock: env.clock.clone(),
        faults: env.faults.clone(),
        level: peers.router.level.clone(),
        nonces,
    };
    // The first handshake must already recognize a node from before a restore. A read error is reported later.
    if let Ok(catalog) = on_disk(&*disk.state) {
        let others = catalog.nodes.iter().filter(|(id, _)| **id != config.node_id);
        disk.ledger.learn(others.map(|(id, node)| (*id, node.uuid)));
        peers.router.set_epoch(catalog.epoch);
    }
    let connector = env.machine.connector(config.peer_tls.clone());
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
    expiry_worker: Arc<BackgroundWorker>,
    stop: watch::Receiver<bool>,
) -> Arc<ShardEnv> {
    let (notes, life, roles) = (peers.clone(), peers.clone(), peers.router.clone());
    let (transport, service) = (transport.clone(), peers.service.clone());
    let (health, space) = (peers.clone(), peers.clone());
    Arc::new(ShardEnv {
        expiry_worker,
        needs_low_disk: Arc::new(move |shard| space.needs_low_disk(shard)),
        is_disk_low_on: Arc::new(move |node| health.is_disk_low_on(node)),
        meters: service.meters.clone(),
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
