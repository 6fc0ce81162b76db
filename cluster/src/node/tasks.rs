//! Creates the supervised background tasks that belong to no service, and starts the supervisor.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use actors::shell::supervisor::{RestartPolicy, StopSignal, SupervisedTask, Supervisor, SupervisorHandle, TaskError};
use tokio::sync::watch;

use super::catching_up::CatalogMonitor;
use super::disk::Stores;
use super::edge_repair::checkpoint::BufferCheckpointTask;
use super::edge_space::EdgeSpaceTask;
use super::flusher::{Flusher, FLUSH_BYTES};
use super::full_disks::FullDiskMonitor;
use super::health_monitor::HealthMonitor;
use super::heartbeat::Heartbeat;
use super::leader_announcer::LeaderAnnouncer;
use super::leader_balancer::LeaderBalancer;
use super::levels::FeatureLevelTask;
use super::log_retention::LogRetention;
use super::peers::PeerRegistry;
use super::policy_installer::PolicyInstaller;
use super::quarantine_monitor::QuarantineMonitor;
use super::reachability::ReachabilityMonitor;
use super::rebalancer::Rebalancer;
use super::rejoin::HostMonitor;
use super::replicas::{run_on, ReplicaManager};
use super::scrub::ScrubTask;
use super::size_retention::SizeRetentionTask;
use super::slow_node::SlowNodeDetector;
use super::space_reclaimer::SpaceReclaimer;
use super::stagger::own_limit;
use super::start::StartupEnv;
use super::tombstone_purger::TombstonePurger;
use crate::api::ClusterStartError;
use crate::background::BackgroundWorker;
use crate::catalog::{Catalog, CatalogWatches};
use crate::clock::ClockSyncTask;
use crate::fatal::{from_task_error, FatalError, OnFatal};
use crate::quota::{QuotaTracker, UsageFetcher};
use crate::requests::node::GetTenantUsage;
use crate::requests::RpcClient;
use crate::router::Router;
use crate::transport::Transport;

/// Restart policy for recoverable tasks.
pub const RESTART: RestartPolicy = RestartPolicy::Always {
    max: 5,
    within_ms: 60_000,
};

/// Creates a supervised task that runs a component until shutdown and restarts it on failure.
macro_rules! supervised {
    ($name:literal, $part:expr) => {{
        let part = $part;
        actors::shell::supervisor::SupervisedTask {
            name: $name,
            restart: $crate::node::tasks::RESTART,
            start: Box::new(move |stop| {
                let part = part.clone();
                Box::pin(async move { part.run(stop).await })
            }),
        }
    }};
}
pub(crate) use supervised;

/// The components from which background tasks are created.
pub struct TaskContext<'a> {
    pub env: &'a StartupEnv,
    pub disk: &'a Stores,
    pub background: &'a Arc<BackgroundWorker>,
    pub peers: &'a Arc<PeerRegistry>,
    pub rpc: &'a Arc<RpcClient>,
    pub transport: &'a Transport,
    pub replicas: &'a Arc<ReplicaManager>,
    pub watches: &'a CatalogWatches,
}

/// The components that run as tasks and that the `Cluster` handle also calls.
pub struct TaskHandles {
    pub quotas: Arc<QuotaTracker>,
    pub leader_balancer: Arc<LeaderBalancer>,
    pub health_monitor: Arc<HealthMonitor>,
}

/// Returns the tasks that start before those of the services, in start order.
pub fn core_tasks(context: &TaskContext<'_>, installer: Arc<PolicyInstaller>) -> (Vec<SupervisedTask>, TaskHandles) {
    let (peers, rpc, catalog) = (context.peers, context.rpc, &context.watches.catalog);
    let catalog_monitor = Arc::new(CatalogMonitor {
        peers: peers.clone(),
        rpc: rpc.clone(),
        installer: installer.clone(),
        ahead: Mutex::default(),
    });
    let rebalancer = Arc::new(Rebalancer::new(catalog.clone(), peers.clone(), rpc.clone()));
    let slow_node = Arc::new(SlowNodeDetector {
        peers: peers.clone(),
        rpc: rpc.clone(),
        catalog: catalog.clone(),
    });
    let space_reclaimer = Arc::new(SpaceReclaimer {
        compaction: context.replicas.compaction.clone(),
        peers: peers.clone(),
        state: context.disk.state.clone(),
        disk: context.disk.guard.clone(),
    });
    let full_disks = Arc::new(FullDiskMonitor {
        rpc: rpc.clone(),
        catalog: catalog.clone(),
        peers: peers.clone(),
        state: context.disk.state.clone(),
    });
    let handles = TaskHandles {
        quotas: quota_tracker(context),
        leader_balancer: leader_balancer(context),
        health_monitor: health_monitor(context),
    };
    let mut tasks = replication_tasks(
        context.replicas,
        (&flusher(context), &context.env.fatal),
        catalog,
        &peers.router,
    );
    tasks.extend([
        supervised!("heartbeat", heartbeat(context)),
        supervised!("leader_balancer", handles.leader_balancer.clone()),
        supervised!("log_retention", log_retention(context)),
        supervised!("space_reclaimer", space_reclaimer),
        supervised!("full_disks", full_disks),
        supervised!("scrub", scrub(context)),
        supervised!("fitness_monitor", handles.health_monitor.clone()),
        supervised!("slow_node", slow_node),
        supervised!("rebalancer", rebalancer),
        supervised!("leader_announcer", leader_announcer(context)),
        supervised!("quotas", handles.quotas.clone()),
        supervised!("levels", levels(context)),
        supervised!("policy_installer", installer),
        supervised!("catalog_monitor", catalog_monitor),
    ]);
    let size_retention = Arc::new(SizeRetentionTask {
        peers: peers.clone(),
        rpc: rpc.clone(),
        level: context.replicas.env.level.clone(),
    });
    tasks.push(supervised!("size_retention", size_retention));
    let quarantine_monitor = Arc::new(QuarantineMonitor { peers: peers.clone() });
    tasks.push(supervised!("quarantine_monitor", quarantine_monitor));
    if let Some(admission) = &context.env.config.edge {
        let space = Arc::new(EdgeSpaceTask {
            admission: admission.clone(),
            env: context.replicas.env.clone(),
            peers: peers.clone(),
            log: context.disk.log.clone(),
            worker: context.replicas.hashing.clone(),
        });
        let checkpoints = Arc::new(BufferCheckpointTask {
            peers: peers.clone(),
            worker: context.replicas.env.expiry_worker.clone(),
            dir: context.env.config.data_dir.clone(),
        });
        tasks.extend([
            supervised!("edge_space", space),
            supervised!("buffer_checkpoints", checkpoints),
        ]);
    }
    (tasks, handles)
}

pub fn tombstone_purger(context: &TaskContext<'_>) -> SupervisedTask {
    let purger = Arc::new(TombstonePurger {
        service: context.peers.service.clone(),
        level: context.watches.level.clone(),
    });
    supervised!("tombstones", purger)
}

pub fn reachability_monitor(context: &TaskContext<'_>) -> SupervisedTask {
    let monitor = Arc::new(ReachabilityMonitor {
        peers: context.peers.clone(),
        rpc: context.rpc.clone(),
        catalog: context.watches.catalog.clone(),
    });
    supervised!("reachability", monitor)
}

pub fn host_monitor(context: &TaskContext<'_>) -> SupervisedTask {
    let monitor = Arc::new(HostMonitor {
        peers: context.peers.clone(),
        transport: context.transport.clone(),
    });
    supervised!("hosts", monitor)
}

pub fn clock_sync(context: &TaskContext<'_>) -> SupervisedTask {
    let sync = Arc::new(ClockSyncTask {
        clock: context.env.time.clone(),
        transport: context.transport.clone(),
        fitness: context.peers.health.clone(),
        dir: context.env.config.data_dir.clone(),
    });
    supervised!("time", sync)
}

/// Starts `tasks` in order on `arbiter`. A task that exceeds its restart limit stops the node.
pub async fn start_supervisor(
    env: &StartupEnv,
    tasks: Vec<SupervisedTask>,
    arbiter: &actix_rt::ArbiterHandle,
) -> Result<SupervisorHandle, ClusterStartError> {
    let on_fatal = env.fatal.clone();
    let supervisor_clock = env.clock.clone();
    let supervisor = run_on(arbiter, async move {
        Supervisor::start(tasks, supervisor_clock, move |escalated| {
            on_fatal(FatalError::transient(format!(
                "{} failed permanently: {}",
                escalated.task, escalated.reason
            )));
        })
        .await
        .map_err(|e| e.to_string())
    });
    supervisor
        .await
        .map_err(|e| ClusterStartError::Other(e.to_string()))?
        .map_err(ClusterStartError::Other)
}

fn leader_announcer(context: &TaskContext<'_>) -> Arc<LeaderAnnouncer> {
    Arc::new(LeaderAnnouncer {
        peers: context.peers.clone(),
        transport: context.transport.clone(),
    })
}

fn heartbeat(context: &TaskContext<'_>) -> Arc<Heartbeat> {
    Arc::new(Heartbeat {
        peers: context.peers.clone(),
        transport: context.transport.clone(),
        interval: context.env.config.raft().timing.node_interval(),
    })
}

fn quota_tracker(context: &TaskContext<'_>) -> Arc<QuotaTracker> {
    Arc::new(QuotaTracker::new(
        (context.watches.tenants.clone(), context.watches.catalog.clone()),
        context.peers.service.meters.clone(),
        (context.env.config.node_id, context.env.config.shards),
        usage_fetcher(context.rpc.clone()),
    ))
}

fn leader_balancer(context: &TaskContext<'_>) -> Arc<LeaderBalancer> {
    Arc::new(LeaderBalancer {
        peers: context.peers.clone(),
        catalog: context.watches.catalog.clone(),
        round_trip_limit: context.env.config.election_max / 2,
        draining: AtomicBool::new(false),
        drained: AtomicBool::new(false),
        leaving: AtomicBool::new(false),
        obstructed: Mutex::default(),
    })
}

fn health_monitor(context: &TaskContext<'_>) -> Arc<HealthMonitor> {
    Arc::new(HealthMonitor {
        peers: context.peers.clone(),
        catalog: context.watches.catalog.clone(),
        disk: context.disk.guard.clone(),
        log: context.disk.log.clone(),
        disk_stall: Mutex::default(),
        rejections: Mutex::default(),
        reported: Mutex::default(),
    })
}

fn flusher(context: &TaskContext<'_>) -> Arc<Flusher> {
    Arc::new(Flusher {
        peers: context.peers.clone(),
        log: context.disk.log.clone(),
        transport: context.transport.clone(),
        disk: context.disk.guard.clone(),
        bytes_max: own_limit(context.env.config.node_id, FLUSH_BYTES),
        interval: context.env.config.flush_interval,
        flush_requested: context.peers.service.flush_requested.clone(),
        dir: context.env.config.data_dir.clone(),
        device_cache_bytes: context.env.config.device_cache_bytes,
        pending_watermarks: Arc::default(),
        state: context.disk.state.clone(),
        background: context.background.clone(),
    })
}

fn log_retention(context: &TaskContext<'_>) -> Arc<LogRetention> {
    Arc::new(LogRetention {
        peers: context.peers.clone(),
        rpc: context.rpc.clone(),
        log: context.disk.log.clone(),
        disk: context.disk.guard.clone(),
        budget_bytes: context.env.config.catch_up.log_retention_bytes,
    })
}

fn scrub(context: &TaskContext<'_>) -> Arc<ScrubTask> {
    Arc::new(ScrubTask {
        scrubbing: context.peers.service.scrubbing.clone(),
        peers: context.peers.clone(),
        log: context.disk.log.clone(),
        state: context.disk.state.clone(),
        background: context.replicas.hashing.clone(),
        interval: context.env.config.scrub_interval,
        is_fresh: context.disk.fresh,
    })
}

fn levels(context: &TaskContext<'_>) -> Arc<FeatureLevelTask> {
    Arc::new(FeatureLevelTask {
        peers: context.peers.clone(),
        catalog: context.watches.catalog.clone(),
        level: context.watches.level.clone(),
        dir: context.env.config.data_dir.clone(),
        supported_since: Mutex::default(),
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
        Err(error) if !stop.is_stopped() => fatal(from_task_error(what, &**error)),
        _ => {}
    }
    done
}

fn replication_tasks(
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
