//! The startup sequence of a node. The steps are in `node::start`, `node::tasks` and the services.

use std::sync::{Arc, Mutex};

use actors::id::GatewayId;
use actors::shell::supervisor::SupervisedTask;
use actors::time::Clock;
use futures::future::LocalBoxFuture;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::watch;

use crate::api::{ClusterStartError, DownlinkSink};
use crate::config::ClusterConfig;
use crate::env::{EventLoops, NodeEnv};
use crate::handle::Cluster;
use crate::node::disk::OpenedDataDir;
use crate::node::peers::PeerRegistry;
use crate::node::policy_installer::PolicyInstaller;
use crate::node::rejoin::{self, LocalHost};
use crate::node::running::RunningNode;
use crate::node::start::{self, StartupEnv, WorkerThreads};
use crate::node::tasks::{self, TaskContext, TaskHandles};
use crate::services;

impl Cluster {
    /// Opens the data directory, connects to peers and starts all replicas. Must be called inside an actix `System`.
    /// Returns before the shards are available; see [`Self::wait_ready`].
    ///
    /// # Errors
    /// See [`ClusterStartError`]. Nothing is left running.
    #[inline(never)] // Together with the box, this keeps calling crates from compiling the node again.
    pub fn start(
        mut config: ClusterConfig,
        machine: Arc<dyn NodeEnv>,
        clock: Arc<dyn Clock>,
        downlinks: Arc<dyn DownlinkSink>,
    ) -> LocalBoxFuture<'static, Result<Self, ClusterStartError>> {
        Box::pin(async move {
            rejoin::adopt_stored_id(&mut config)?;
            let running = start_node(StartupEnv::new(config, machine, clock), downlinks).await?;
            Ok(Self::new(Arc::new(running)))
        })
    }
}

/// If a step fails, the remaining threads exit when their handles are dropped. `lock` is declared before the stores
/// and their users, so that it is released after them.
async fn start_node(mut env: StartupEnv, downlinks: Arc<dyn DownlinkSink>) -> Result<RunningNode, ClusterStartError> {
    let config = &env.config;
    let mut rng = StdRng::from_seed(config.seed);
    if let Some(edge) = &config.edge {
        config.policy.set_local_edge(actors::edge::LocalEdge {
            name: edge.name.clone(),
            run: rand::Rng::random(&mut rng),
            outbound: edge.clone(),
        });
    }
    let OpenedDataDir {
        lock,
        stores: disk,
        quarantine,
    } = start::open_data_dir(&env, &mut rng)?;
    env.fatal = disk.damage_handler.on_fatal();
    let threads = WorkerThreads::start(&*env.machine)?;
    let images = services::images::open_store(&env, &disk, quarantine.is_some())?;

    let me = GatewayId {
        node: config.node_id,
        boot: rng.random_range(1..=u64::MAX),
    };
    let rpc = start::rpc_client(
        config,
        me.boot,
        &disk,
        quarantine,
        images,
        (threads.scans, threads.feeds),
    );
    let (router, service) = (rpc.router.clone(), rpc.service.clone());
    let EventLoops {
        handles: arbiter_handles,
        owned: arbiters,
    } = env.machine.start_event_loops(config.workers.max(1));
    let peers = Arc::new(PeerRegistry::new(
        me,
        env.clock.clone(),
        router.clone(),
        service.clone(),
        downlinks,
        disk.guard.clone(),
        arbiter_handles.len(),
    ));
    let _ = peers
        .host
        .set(LocalHost::open(config, &disk, service.quarantine.is_some()));
    let nonces = start::nonce_source(rng);
    let transport = start::connect_peers(&env, &disk, &peers, nonces.clone(), &arbiter_handles[0]).await?;

    let (stop, stopped) = watch::channel(false);
    let network = (&peers, &rpc, &transport);
    let workers = [
        threads.background.clone(),
        threads.hashing,
        threads.catch_up,
        threads.compaction,
        threads.expiry,
    ];
    let replicas = start::replica_manager(&env, &disk, network, workers, &arbiter_handles, stopped);
    let watches = start::read_catalog(config, &replicas)?;
    let installer = start::install_policy(config, &service, &watches);
    start::enable_admin(&env, &peers, &watches, nonces);

    let context = TaskContext {
        env: &env,
        disk: &disk,
        background: &threads.background,
        peers: &peers,
        rpc: &rpc,
        transport: &transport,
        replicas: &replicas,
        watches: &watches,
    };
    let (supervised, handles) = supervised_tasks(&context, installer);
    let supervisor = tasks::start_supervisor(&env, supervised, &arbiter_handles[0]).await?;
    start::report_startup_health(&replicas, &watches, &arbiter_handles[0]);
    start::start_stall_detection(&*env.machine, &peers, &handles.health_monitor, &arbiter_handles);

    Ok(RunningNode {
        config: env.config,
        me,
        router,
        service,
        rpc,
        peers,
        leader_balancer: handles.leader_balancer,
        health_monitor: handles.health_monitor,
        catalog: watches.catalog,
        access: watches.access,
        tenants: watches.tenants,
        images: watches.images,
        root: watches.root,
        level: watches.level,
        jobs: watches.jobs,
        definitions: watches.definitions,
        quotas: handles.quotas,
        transport,
        faults: env.faults,
        log: disk.log,
        state: disk.state,
        background: threads.background,
        replicas,
        supervisor: tokio::sync::Mutex::new(Some(supervisor)),
        arbiters: Mutex::new(arbiters),
        arbiter_handles,
        stop,
        fatal: env.first_fatal,
        restart_reason: disk.damage_handler.restart_reason.subscribe(),
        lock: Mutex::new(Some(lock)),
    })
}

/// Returns all supervised tasks in start order.
fn supervised_tasks(context: &TaskContext<'_>, installer: Arc<PolicyInstaller>) -> (Vec<SupervisedTask>, TaskHandles) {
    let (mut all, handles) = tasks::core_tasks(context, installer);
    all.push(services::feed::start(context));
    all.push(tasks::tombstone_purger(context));
    if context.peers.service.quarantine.is_none() {
        all.push(services::images::start(context));
        all.push(tasks::reachability_monitor(context));
        all.push(tasks::host_monitor(context));
    }
    all.push(tasks::clock_sync(context));
    (all, handles)
}
