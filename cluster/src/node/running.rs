//! The components of a running node, which `startup` creates and the `Cluster` handle uses.

use std::sync::{Arc, Mutex};

use actors::device::RootId;
use actors::id::GatewayId;
use actors::level::Level;
use actors::shell::supervisor::SupervisorHandle;
use tokio::sync::watch;

use super::health_monitor::HealthMonitor;
use super::leader_balancer::LeaderBalancer;
use super::peers::PeerRegistry;
use super::replicas::ReplicaManager;
use crate::background::BackgroundWorker;
use crate::catalog::{AccessControl, Catalog, Definitions, ImageRegistry, JobRegistry, Tenants};
use crate::config::ClusterConfig;
use crate::fatal::FatalError;
use crate::faults::Faults;
use crate::quota::QuotaTracker;
use crate::requests::{RequestService, RpcClient};
use crate::router::Router;
use crate::storage::identity::DirLock;
use crate::storage::{LogStore, StateStore};
use crate::transport::Transport;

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
