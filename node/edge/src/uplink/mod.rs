//! The service on the edge. Devices never wait for it: it only moves data while the uplink works.
//!
//! | Task | Responsibility |
//! | --- | --- |
//! | `poller` | Reports the status, learns of changes and runs method calls, and starts the `rewind` after a restore. The other tasks wait until it is connected |
//! | `uploader` | Sends the buffer, by priority. `settlement` parks what upstream refuses, and `replay` offers it again |
//! | `retention` | Keeps the buffer within its limit, counts the drops, and enforces `offline_max` |
//! | `sync` | Mirrors the devices, with their `definitions` and the `trust` settings |
//! | `images` | Caches artifacts |
//! | `settings` | Applies the settings from upstream, and reverts those that fail their `trial` |
//! | `diagnostics` | Collects the faults of rules and the rejected messages for upstream |

mod backoff;
mod children;
mod clock_history;
mod definitions;
mod diagnostics;
mod erasures;
mod flat_streams;
mod forwarding;
mod images;
mod logins;
mod logs;
mod lost_alarms;
mod operations;
mod parking;
mod poller;
mod replay;
mod requests;
mod retention;
mod rewind;
mod settings;
mod settlement;
pub mod site_trust;
mod status;
mod sync;
mod trial;
mod trust;
mod uploader;
mod whole;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::device::DeviceState;
use actors::id::{DeviceId, DeviceKey, ImageId, ShardId, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::api::{ArbiterHandle, OutboxChange, OutboxHeads};
use cluster::edge_admission::{EdgeAdmission, EdgeLimits};
use cluster::replica::LocalShard;
use cluster::Cluster;
use futures::future::BoxFuture;
use node_base::observe::recent::RecentLines;
use tokio::sync::watch;
use tokio::time::Instant;

pub use status::UplinkStatus;

use self::forwarding::ForwardingLimits;
use self::site_trust::SiteTrust;
use crate::calls::read_state;
use crate::protocol::{EdgeError, POLL_WAIT_MAX};
use crate::{lock, Result, DEADLINE};

/// An edge has one shard.
const SHARD: ShardId = ShardId(0);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// So that all problems fit into a status report.
const PROBLEM_CHARS_MAX: usize = 300;

/// Carries requests to [`crate::EdgeHub::serve`], confidentially and with mutual authentication.
pub trait UplinkTransport: Send + Sync + 'static {
    /// Requests without `is_bulk` go to one node, and are not delayed by the others.
    ///
    /// # Errors
    /// `NotFound` if upstream does not know the edge; otherwise `Unavailable`.
    fn call(&self, request: Bytes, is_bulk: bool) -> BoxFuture<'static, Result<Bytes>>;

    /// Makes the next request of this kind use a new connection, preferably to another node.
    fn reconnect(&self, is_bulk: bool);

    /// Whether a new connection would use another key than the last one.
    fn has_new_key(&self) -> bool {
        false
    }

    /// The traffic of the requests without `is_bulk` since the previous call, including attempts to connect.
    fn take_traffic_bytes(&self) -> u64 {
        0
    }

    /// How long a call may stay unanswered before the transport suspects a failure.
    fn poll_wait_max(&self) -> Duration {
        POLL_WAIT_MAX
    }
}

/// What the uplink needs of the process in which it runs.
#[derive(Clone, Default)]
pub struct EdgeHost {
    /// Without it, the settings from upstream are not stored.
    pub data_dir: Option<PathBuf>,
    pub node_log: RecentLines,
}

#[derive(Clone)]
pub struct UplinkSettings {
    /// The name of the edge's tenant upstream. On the edge, its devices belong to the default tenant.
    pub tenant: String,
    pub version: String,
    /// In the data directory. It names the last process that reached upstream, which tells a restart from a copy.
    pub instance_file: Option<PathBuf>,
    pub host: EdgeHost,
    /// Limit of the cached artifacts.
    pub image_bytes_max: u64,
    /// `None` if the node has no listeners for devices.
    pub trust: Option<Arc<SiteTrust>>,
    /// Signs a link from which devices download a cached image until the given time.
    pub image_link: Arc<dyn Fn(ImageId, Timestamp) -> String + Send + Sync>,
    /// Whether a destination with this name is configured on the edge.
    pub has_destination: Arc<dyn Fn(&str) -> bool + Send + Sync>,
}

#[derive(Clone, Debug, Default)]
struct Connection {
    /// Why the last poll failed.
    error: Option<EdgeError>,
    /// The last successful poll of this process, with the time upstream. That is the local time if the two agree.
    last_contact: Option<(Instant, Timestamp)>,
}

impl Connection {
    fn is_up(&self) -> bool {
        self.error.is_none() && self.last_contact.is_some()
    }
}

/// A part of a resync. The parts take turns, so that no minute of an idle edge has the traffic of all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoutineCheck {
    Devices,
    Trust,
    Definitions,
}

/// What the `sync` task has to do.
#[derive(Default)]
struct SyncWork {
    needs_resync: bool,
    /// It is expected to find nothing, so the edge still counts as synchronized.
    check: Option<RoutineCheck>,
    needs_definitions: bool,
    /// Whether the tenant has any edge rules or profiles.
    has_definitions: bool,
    changed: BTreeSet<DeviceId>,
    /// The task has taken work, and has not finished it.
    is_busy: bool,
}

impl SyncWork {
    fn is_due(&self) -> bool {
        self.needs_resync || self.needs_definitions || !self.changed.is_empty()
    }
}

pub struct EdgeUplink {
    cluster: Cluster,
    admission: Arc<EdgeAdmission>,
    settings: UplinkSettings,
    remote: settings::RemoteSettings,
    agent_queries: Mutex<logs::AgentQueries>,
    started: Instant,
    clock_history: Mutex<clock_history::ClockHistory>,
    transport: Arc<dyn UplinkTransport>,
    link: requests::LinkState,
    forwarding: ForwardingLimits,
    connection: watch::Sender<Connection>,
    work: watch::Sender<SyncWork>,
    /// The artifacts to download, with their sizes and the devices that need them.
    wanted: watch::Sender<BTreeMap<ImageId, (u64, BTreeSet<DeviceId>)>>,
    /// The current failure of each activity.
    problems: Mutex<BTreeMap<&'static str, String>>,
    agent_contact: Mutex<Option<Instant>>,
    /// The last state that was read of the device that represents the edge.
    known_state: Mutex<DeviceState>,
    diagnostics: Mutex<diagnostics::Diagnostics>,
    lost_alarms: Mutex<lost_alarms::LostAlarms>,
    parking: watch::Sender<parking::ParkedIndex>,
    /// Until then, upstream is taken to know no offers.
    fallback_until: Mutex<Option<Instant>>,
    substitute_streams: Mutex<flat_streams::SubstituteStreams>,
}

impl EdgeUplink {
    /// Runs the service on `arbiter` until the node stops. `None` if the node is not configured as an edge.
    pub fn start(
        cluster: &Cluster,
        settings: UplinkSettings,
        transport: Arc<dyn UplinkTransport>,
        arbiter: &ArbiterHandle,
    ) -> Option<Arc<Self>> {
        let site = EdgeLimits::clone(&cluster.edge_admission()?.configured_limits());
        let uplink = Arc::new(Self {
            remote: settings::RemoteSettings::load(settings.host.data_dir.as_deref(), site.clone()),
            agent_queries: Mutex::default(),
            started: Instant::now(),
            clock_history: Mutex::new(clock_history::ClockHistory::load(settings.host.data_dir.as_deref())),
            cluster: cluster.clone(),
            admission: cluster.edge_admission()?,
            settings,
            transport,
            link: requests::LinkState::default(),
            forwarding: ForwardingLimits::default(),
            connection: watch::Sender::default(),
            work: watch::Sender::default(),
            wanted: watch::Sender::default(),
            problems: Mutex::default(),
            agent_contact: Mutex::default(),
            known_state: Mutex::default(),
            diagnostics: Mutex::default(),
            lost_alarms: Mutex::default(),
            parking: watch::Sender::default(),
            fallback_until: Mutex::default(),
            substitute_streams: Mutex::default(),
        });
        uplink.set_site_limits(site);
        let running = uplink.clone();
        cluster.supervise(arbiter, "the edge uplink", move || running.clone().run());
        Some(uplink)
    }

    /// Applies a reloaded configuration, which may also have other destinations.
    pub fn reconfigure(&self, limits: EdgeLimits) {
        self.set_site_limits(limits);
        self.work.send_modify(|work| work.needs_definitions = true);
        self.link.news.send_replace(());
        self.poll_now();
    }

    pub fn name(&self) -> &DeviceId {
        &self.admission.name
    }

    async fn run(self: Arc<Self>) {
        // A read succeeds once the log has been replayed.
        let replica = loop {
            match read_state(&self.cluster, &self.key()).await.and(self.replica()) {
                Ok(replica) => break replica,
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        };
        self.record_clock_start().await;
        futures::join!(
            self.poll_upstream(),
            self.upload_buffer(replica.outbox_heads()),
            self.enforce_limits(replica.outbox_heads()),
            self.record_drops(),
            self.watch_trials(),
            self.sync_devices(),
            self.report_diagnostics(),
            self.cache_images()
        );
    }

    /// The device that represents this edge.
    fn key(&self) -> DeviceKey {
        local_key(&self.admission.name)
    }

    fn replica(&self) -> Result<LocalShard<'_>, CallError> {
        self.cluster.local_shard(SHARD)
    }

    fn heads(&self) -> Result<OutboxHeads> {
        Ok(*self.replica()?.outbox_heads().borrow())
    }

    async fn connected(&self) {
        let _ = self.connection.subscribe().wait_for(Connection::is_up).await;
    }

    /// Returns `false` if the buffer has changed since the change was derived.
    async fn change_outbox(&self, change: OutboxChange) -> Result<bool> {
        match tokio::time::timeout(DEADLINE, self.replica()?.change_outbox(change)).await {
            Ok(Ok(is_accepted)) => Ok(is_accepted),
            _ => Err(EdgeError::Unavailable(
                "failed to write to the edge's log; check its disk".to_owned(),
            )),
        }
    }

    /// Records whether an activity, such as "upload", has failed. The status shows it, and the log has the first failure.
    fn track<T>(&self, activity: &'static str, result: Result<T>) -> Option<T> {
        let mut problems = lock(&self.problems);
        match &result {
            Ok(_) => drop(problems.remove(activity)),
            Err(error) => {
                let text = format!("failed to {activity}: {error}")
                    .chars()
                    .take(PROBLEM_CHARS_MAX)
                    .collect();
                if problems.insert(activity, text).is_none() {
                    tracing::warn!(%error, "failed to {activity}; retrying");
                }
            }
        }
        result.ok()
    }
}

fn local_key(device: &DeviceId) -> DeviceKey {
    DeviceKey::new(TenantId::DEFAULT, device.clone())
}
