//! The program of a simulated node. It assembles the same components as `holdfast node`, except for the servers that
//! need real sockets, and serves operators' calls in place of the HTTP API.

use std::cell::{OnceCell, RefCell};
use std::future::Future;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::device::Policy;
use actors::id::NodeId;
use actors::retention::RetentionState;
use actors::shell::LivePolicy;
use actors::time::{Clock, ClockSteps, Timestamp};
use cluster::config::{ClusterConfig, ClusterMember, ClusterSecret};
use cluster::fitness::UnhealthyReason;
use cluster::{Cluster, NodeAddress};
use node_auth::identity::{Authenticator, HubHosts, SecurityMode};
use node_base::audit::AuditBuffer;
use node_base::client_address::ClientAddress;
use node_base::limiter::ShardLimiters;
use node_base::pipe::{Pipe, PipeAcceptor};
use node_edge::{EdgeHub, EdgeUplink};
use node_mqtt::{GatewayConfig, MqttGateway, MqttLimits, Registry};
use node_regions::StampService;
use rand::Rng;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::Notify;

use crate::machine::env::{address, MachineClock, SimulatedEnv};
use crate::machine::network::TcpStream;
use crate::machine::time;
use crate::schedule::{Schedule, EDGE_NODE, STAMP_NODES};
use crate::uplink;

const CLUSTER_ID: &str = "simulation";

pub const MQTT_PORT: u16 = 1883;
const HTTP_PORT: u16 = 8080;
const PEER_PORT: u16 = 7400;
const STOP_DEADLINE: Duration = Duration::from_secs(5);
const PIPE_BYTES: usize = 64 << 10;

/// An operator's request, which runs as a task of the node.
pub type OperatorCall = Box<dyn FnOnce(Cluster) -> Pin<Box<dyn Future<Output = ()>>>>;

/// The reason a node's process ended by itself.
#[derive(Debug)]
pub enum NodeExit {
    Stopped,
    Failed(String),
}

/// The state that a node's program shares with the scheduler.
#[derive(Default)]
pub struct NodeControl {
    /// Set once the node has started.
    pub cluster: OnceCell<Cluster>,
    /// Set with `cluster`, if the schedule has stamps.
    pub stamps: OnceCell<Arc<StampService>>,
    /// One of these is set with `cluster`, if the schedule has an edge.
    pub hub: OnceCell<Arc<EdgeHub>>,
    pub uplink: OnceCell<Arc<EdgeUplink>>,
    /// The equivalent of SIGTERM.
    pub stop: Notify,
    pub exit: RefCell<Option<NodeExit>>,
}

pub fn member(id: NodeId) -> ClusterMember {
    let at = |port| NodeAddress::At(address(id, port));
    ClusterMember {
        id,
        peer: at(PEER_PORT),
        mqtt: at(MQTT_PORT),
        http: at(HTTP_PORT),
        zone: "default".into(),
    }
}

/// The configuration of a node. `joined_as` is the UUID under which it was admitted, unless it is an initial member.
pub fn config(schedule: &Schedule, env: &SimulatedEnv, joined_as: Option<u128>) -> ClusterConfig {
    let settings = &schedule.cluster;
    let stamp = STAMP_NODES
        .into_iter()
        .find(|(_, nodes)| schedule.stamps.is_some() && nodes.contains(&env.node));
    let edge = schedule.edge.filter(|_| env.node == EDGE_NODE).map(uplink::admission);
    let side = schedule.edge.map(|_| {
        if edge.is_some() {
            (uplink::EDGE, EDGE_NODE..=EDGE_NODE)
        } else {
            (uplink::UPSTREAM, 1..=EDGE_NODE - 1)
        }
    });
    let (cluster_id, nodes) = stamp.or(side).unwrap_or((CLUSTER_ID, 1..=settings.nodes));
    let (replication, initial_members) = (settings.replication.min(nodes.clone().count() as u8), nodes.map(member));
    let retention = schedule.aged.map(|aged| Duration::from_millis(aged.retention_ms));
    ClusterConfig {
        seed: env.seeds.rng("cluster").random(),
        cluster_id: cluster_id.into(),
        secret: ClusterSecret(b"a secret of the simulation".to_vec()),
        node_id: env.node,
        listen: address(env.node, PEER_PORT),
        me: member(env.node),
        members: initial_members.filter(|_| joined_as.is_none()).collect(),
        fresh_uuid: joined_as,
        bootstrap: Default::default(),
        data_dir: env.disk.dir.clone(),
        shards: if edge.is_some() { 1 } else { settings.shards },
        replication,
        workers: 1,
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(400),
        election_max: Duration::from_millis(600),
        batching_delay: cluster::config::BatchingDelay(Duration::from_millis(70)),
        gateway_grace: Duration::from_millis(settings.gateway_grace_ms),
        policy: LivePolicy::new(Policy {
            open_devices: true,
            retention: Arc::new(retention_state(retention)),
            ..Policy::default()
        }),
        shard_queue_max: 10_000,
        passivate_after: Duration::from_millis(settings.passivate_after_ms),
        active_devices_max: 100_000,
        encryption: Default::default(),
        block_cache_bytes: 0,
        compaction_threads: 1,
        open_files_max: 512,
        device_cache_bytes: 64 << 20,
        flush_interval: Duration::from_millis(settings.flush_interval_ms),
        log_entries_retained: settings.log_entries_retained,
        catch_up: cluster::config::CatchUpSettings {
            log_retention_bytes: settings.log_retention_bytes,
            ..Default::default()
        },
        scrub_interval: Duration::from_secs(24 * 3600),
        unsafe_skip_log_fsync: false,
        unsafe_skip_vote_fsync: false,
        allow_drills: false,
        peer_tls: None,
        edge,
    }
}

/// Runs a node until it stops or fails, and records the reason in `control`.
pub async fn run(
    config: ClusterConfig,
    (env, clock): (SimulatedEnv, MachineClock),
    control: Rc<NodeControl>,
    calls: UnboundedReceiver<OperatorCall>,
) {
    let exit = match serve(config, (env, clock), &control, calls).await {
        Ok(()) => NodeExit::Stopped,
        Err(reason) => NodeExit::Failed(reason),
    };
    control.exit.replace(Some(exit));
}

async fn serve(
    config: ClusterConfig,
    (env, clock): (SimulatedEnv, MachineClock),
    control: &NodeControl,
    mut calls: UnboundedReceiver<OperatorCall>,
) -> Result<(), String> {
    let (registry, cluster_id) = (Registry::new(), config.cluster_id.clone());
    let started = Cluster::start(config, Arc::new(env.clone()), Arc::new(clock), registry.clone()).await;
    let cluster = started.map_err(|error| format!("failed to start: {error}"))?;
    if let Some(reason) = cluster.quarantine() {
        return Err(format!("quarantined: {reason}"));
    }
    let _ = control.cluster.set(cluster.clone());
    cluster::services::start(&cluster);
    node_usage::start(&cluster);
    node_slo::start(&cluster);
    match cluster_id.as_str() {
        CLUSTER_ID => {}
        uplink::UPSTREAM => drop(control.hub.set(uplink::start_hub(&cluster, &env))),
        uplink::EDGE => drop(control.uplink.set(uplink::start_edge(&cluster, &env))),
        _ => drop(control.stamps.set(crate::link::start(&cluster, &env))),
    }
    let gateway = start_gateway(&cluster, registry).map_err(|error| error.to_string())?;
    actix_rt::spawn(accept_devices(env.network.listen(env.node, MQTT_PORT), gateway.pipes()));
    loop {
        tokio::select! {
            biased;
            reason = cluster.must_restart() => return Err(format!("must restart: {reason}")),
            reason = cluster.fatal() => return Err(reason.to_string()),
            () = control.stop.notified() => break,
            Some(call) = calls.recv() => drop(actix_rt::spawn(call(cluster.clone()))),
        }
    }
    drop(calls);
    cluster.health().report(UnhealthyReason::Stopping, Some(String::new()));
    let shut_down = async {
        gateway.shutdown(STOP_DEADLINE / 2).await;
        cluster.shutdown(STOP_DEADLINE / 2).await;
    };
    // Like the real process, exit anyway if the shutdown takes too long, for example on a hung disk.
    let _ = tokio::time::timeout(STOP_DEADLINE, shut_down).await;
    Ok(())
}

fn start_gateway(cluster: &Cluster, registry: Arc<Registry>) -> std::io::Result<MqttGateway> {
    let audit = AuditBuffer::new();
    tokio::spawn(audit.clone().run_flush_loop(Arc::new(cluster.clone())));
    let config = GatewayConfig {
        listen: None,
        listen_ws: None,
        tls: None,
        proxies: Default::default(),
        ws_origins: Vec::new(),
        limits: MqttLimits::default(),
        policy: cluster.policy(),
        self_registration_profile: None,
        authenticator: Authenticator {
            mode: SecurityMode::Development,
            hub: HubHosts {
                edge_tenant: None,
                hosts: Vec::new(),
                is_open: true,
            },
            authority: Default::default(),
            logins: Default::default(),
        },
        registrar: None,
        images: None,
        registry,
        gates: ShardLimiters::new(cluster.shard_count()),
        audit,
        consumer_auth: None,
    };
    MqttGateway::start(config, Arc::new(cluster.clone()), cluster.arbiters())
}

async fn accept_devices(mut accepted: UnboundedReceiver<TcpStream>, gateway: Arc<dyn PipeAcceptor>) {
    while let Some(mut stream) = accepted.recv().await {
        let (mut own, remote) = tokio::io::duplex(PIPE_BYTES);
        gateway.take(Pipe {
            stream: remote,
            // Devices without credentials are accepted only from the same machine.
            peer: ClientAddress::direct((Ipv4Addr::LOCALHOST, 0)),
            certificates: Vec::new(),
            server_name: None,
            is_encrypted: false,
        });
        actix_rt::spawn(async move { tokio::io::copy_bidirectional(&mut stream, &mut own).await });
    }
}

thread_local! {
    static CURRENT_CLOCK: RefCell<Option<Arc<dyn Clock>>> = const { RefCell::new(None) };
}

/// The process-wide cluster clock of `node_base::clock`. It reads the clock of the node whose turn it is.
pub struct CurrentNodeClock;

impl CurrentNodeClock {
    pub fn select(cluster: Option<&Cluster>) {
        CURRENT_CLOCK.set(cluster.map(Cluster::clock));
    }
}

impl Clock for CurrentNodeClock {
    fn now(&self) -> Timestamp {
        let now = CURRENT_CLOCK.with_borrow(|clock| clock.as_ref().map(|clock| clock.now()));
        now.unwrap_or_else(|| Timestamp(time::unix_ms()))
    }

    fn monotonic_ms(&self) -> u64 {
        time::monotonic_ms()
    }

    fn steps(&self) -> ClockSteps {
        CURRENT_CLOCK.with_borrow(|clock| clock.as_ref().map(|clock| clock.steps()).unwrap_or_default())
    }
}

fn retention_state(age: Option<Duration>) -> RetentionState {
    let mut state = RetentionState::default();
    if let Some(age) = age {
        (state.limits.telemetry_age, state.limits.feed.age) = (age, age);
    }
    state
}
