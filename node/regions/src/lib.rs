//! Replicates tenants between linked clusters, called *stamps* (`docs/internals/adr/0096`).
//!
//! The catalog records what each tenant should be here, and the service makes it so. It has no durable state of its
//! own, and every step is conditional, so any node can continue after any failure.
//!
//! | Runs on | Modules |
//! | --- | --- |
//! | The catalog's leader | `roles` sets the roles of the shards. `exchange` polls each peer and reacts as `active` or `standby`, as `decisions` says. `leases`, `commits`, `confirmation`, `documents`, `images`, `retention` |
//! | A standby shard's leader | `follower` copies the rows and applies the log, and `resync` updates an outdated copy. `recovery` reapplies unreplicated writes |
//! | Any node | `operations` are the operator's commands, `server` and `source` answer peers, `report` shares the status, `check` compares the stamps, `backlog` limits the logs |

mod active;
mod backlog;
mod check;
mod commits;
mod confirmation;
mod conflicts;
mod decisions;
mod device_roots;
mod documents;
mod erasures;
mod exchange;
mod follower;
mod former_copies;
mod former_roots;
mod forwarding;
mod history;
mod images;
mod leases;
mod linking;
mod operations;
mod protocol;
mod recorded_roots;
mod recovery;
mod removal;
mod report;
mod resync;
mod retention;
mod roles;
mod rollback;
mod root_keys;
mod rpc;
mod server;
mod source;
mod standby;
mod uploads;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use bytes::Bytes;
use cluster::api::ArbiterHandle;
use cluster::catalog::stamps::{StampProfile, Stamps};
use cluster::requests::stamps::StampRequestHandler;
use cluster::{Cluster, NodeAddress};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use check::{
    CheckArea, CheckFinding, CheckResult, CheckSeverity, ConfigurationLookup, ConfiguredValue, NodeConfiguration,
    StampLevels, StandbyCheck,
};
pub use conflicts::{
    Conflict, ConflictFilter, ConflictOutcome, ConflictPage, ConflictPosition, ListedConflict, CONFLICT_PAGE_MAX,
};
pub use device_roots::{StampDeviceRoots, TenantsByRoot};
pub use history::{ArchivedHistory, HistoryGap};
pub use linking::Invitation;
pub use operations::{FailoverOptions, WitnessChange};
pub use recorded_roots::RecordedRoots;
pub use report::{Age, LinkReport, StampReport, TenantReport};
pub use retention::StampRetention;
pub use root_keys::RootKeyStore;
pub use uploads::{UploadGap, UploadedFiles};

/// Interval of status exchanges and reports while tenants are replicated.
const TICK: Duration = Duration::from_millis(500);
/// The same during a switchover or failover.
const FAST_TICK: Duration = Duration::from_millis(25);
/// Number of tenants or shards that are handled concurrently.
const CONCURRENCY: usize = 32;

/// The names of the destinations that a node offers to the tenant with this name.
pub type DestinationLookup = Arc<dyn Fn(&str) -> Vec<String> + Send + Sync>;

#[derive(Clone)]
pub struct StampSettings {
    /// `None` takes the name from the first invitation.
    pub name: Option<String>,
    /// Empty means the addresses of all nodes.
    pub urls: Vec<String>,
    /// If set, those addresses are used with HTTPS, on the HTTP port plus this offset.
    pub https_port_offset: Option<i16>,
    /// `host:port` for redirected MQTT clients.
    pub mqtt: String,
    pub root_keys: Arc<dyn RootKeyStore>,
    pub destinations: DestinationLookup,
    pub configuration: ConfigurationLookup,
    /// Limit of the bytes per second that one node of the standby fetches; 0 means none.
    pub rate_bytes: u64,
    pub digest_interval: Duration,
    /// How long the active stamp must be silent before an automatic failover.
    pub failover_after: Duration,
}

/// A request to another stamp.
pub struct LinkCall {
    /// This stamp's name, for the logs of proxies.
    pub caller: String,
    /// Selects this stamp's key.
    pub salt: [u8; 32],
    pub urls: Vec<String>,
    /// The key that the other stamp must prove to have.
    pub public_key: Vec<u8>,
    /// Large transfers must not delay the other calls.
    pub is_bulk: bool,
    pub request: Bytes,
}

/// Carries requests to [`StampService::serve`] of another stamp, confidentially and with mutual authentication.
pub trait LinkTransport: Send + Sync + 'static {
    fn public_key(&self, salt: &[u8; 32]) -> Vec<u8>;

    /// Fails with the reason if the other stamp is unreachable or stops sending.
    fn call(&self, call: LinkCall) -> BoxFuture<'static, Result<Bytes, String>>;

    /// The URL at which this node is connected to the stamp with that key, if the transport knows it.
    fn connected_url(&self, _public_key: &[u8]) -> Option<String> {
        None
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StampError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    /// The state of a stamp does not allow the request.
    #[error("{0}")]
    Conflict(String),
    /// Another stamp, or a part of it, did not respond.
    #[error("{0}")]
    Unreachable(String),
    /// A request within this cluster failed.
    #[error(transparent)]
    Call(#[from] CallError),
}

impl From<std::io::Error> for StampError {
    fn from(error: std::io::Error) -> Self {
        tracing::debug!(%error, "failed to read rows for replication");
        Self::Call(CallError::Unknown)
    }
}

type Result<T, E = StampError> = std::result::Result<T, E>;

pub struct StampService {
    cluster: Cluster,
    settings: StampSettings,
    transport: Arc<dyn LinkTransport>,
    arbiter: ArbiterHandle,
    /// Measured on the catalog's leader, and copied from there by the other nodes.
    report: Mutex<StampReport>,
    grants: Mutex<leases::Grants>,
    conflict_counts: Mutex<conflicts::ConflictCounts>,
    marks: Mutex<documents::MarkCache>,
    snapshots: Mutex<source::Snapshots>,
    /// The last catalog version that each peer has announced. A change starts an exchange at once.
    peer_versions: watch::Sender<BTreeMap<String, u64>>,
    /// For tenants that are being promoted: the epoch from before which no lease is valid any more.
    expired_leases: Mutex<BTreeMap<TenantId, u64>>,
    /// The revision of each tenant's record at which its standby was found to be ahead.
    rollbacks: Mutex<BTreeMap<TenantId, u64>>,
    pacer: Mutex<follower::Pacer>,
    commits: Mutex<Option<commits::CommitStreak>>,
    default_tenant: Mutex<confirmation::DefaultTenantUse>,
    comparisons: Mutex<check::Comparisons>,
    history_gaps: Mutex<BTreeMap<TenantId, HistoryGap>>,
    peer_copies: Mutex<BTreeMap<String, former_copies::PeerCopies>>,
    history: std::sync::OnceLock<Box<dyn ArchivedHistory>>,
    uploads: uploads::UploadChecks,
}

impl std::fmt::Debug for StampService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StampService")
    }
}

impl StampService {
    /// Runs the service on `arbiter` until the node stops. Call it once, and not on a quarantined node.
    pub fn start(
        cluster: &Cluster,
        settings: StampSettings,
        transport: Arc<dyn LinkTransport>,
        arbiter: ArbiterHandle,
    ) -> Arc<Self> {
        let service = Arc::new(Self {
            cluster: cluster.clone(),
            settings,
            transport,
            arbiter: arbiter.clone(),
            report: Mutex::default(),
            grants: Mutex::default(),
            conflict_counts: Mutex::default(),
            marks: Mutex::default(),
            snapshots: Mutex::default(),
            peer_versions: watch::Sender::default(),
            expired_leases: Mutex::default(),
            rollbacks: Mutex::default(),
            pacer: Mutex::default(),
            commits: Mutex::default(),
            default_tenant: Mutex::default(),
            comparisons: Mutex::default(),
            history_gaps: Mutex::default(),
            peer_copies: Mutex::default(),
            history: std::sync::OnceLock::new(),
            uploads: uploads::UploadChecks::default(),
        });
        let handler: Arc<dyn StampRequestHandler> = service.clone();
        cluster.set_stamp_handler(Arc::downgrade(&handler));
        let running = service.clone();
        cluster.supervise(&arbiter, "the stamp service", move || running.clone().run());
        service
    }

    async fn run(self: Arc<Self>) {
        self.identify_at_start().await;
        // An unlinked cluster does no periodic work.
        let mut tenants = self.cluster.tenants();
        let has_work = |it: &Stamps| !it.peers.is_empty() || it.tenants.values().any(|it| it.awaits_confirmation());
        let _ = tenants.wait_for(|it| has_work(it.stamps())).await;
        futures::join!(
            self.coordinate(),
            self.follow_shards(),
            self.keep_backlog_within_disk(),
            self.follow_conflict_counts(),
            self.share_reports(),
            self.compare_stamps(),
            self.watch_history(),
            self.watch_uploads(),
            self.stay_connected(),
            self.share_root_keys()
        );
    }

    /// Runs the tasks of the catalog's leader for as long as the term and the set of peers stay the same.
    async fn coordinate(&self) {
        let duties = || {
            Some((
                self.led_term()?,
                self.stamps().peers.keys().cloned().collect::<Vec<_>>(),
            ))
        };
        loop {
            let current = duties();
            let tasks = async {
                let Some((_, peers)) = &current else {
                    return std::future::pending().await;
                };
                let links = peers.iter().map(|peer| async move {
                    futures::join!(
                        self.exchange_with(peer),
                        self.renew_leases_at(peer),
                        self.fetch_images_from(peer),
                        self.copy_erasures_from(peer),
                        self.follow_retention_of(peer)
                    )
                });
                futures::join!(
                    self.manage_roles(),
                    self.probe_commits(),
                    self.seek_confirmations(),
                    futures::future::join_all(links)
                );
            };
            let changed = async {
                let mut leaders = self.cluster.leadership_changes();
                while duties() == current {
                    tokio::select! {
                        () = self.pause(TICK) => {}
                        _ = leaders.changed() => {}
                    }
                }
            };
            tokio::select! {
                () = tasks => {}
                () = changed => {}
            }
        }
    }

    /// The links and replicated tenants as this node has applied them.
    pub fn stamps(&self) -> Arc<Stamps> {
        self.cluster.tenants().borrow().stamps().clone()
    }

    /// What this stamp announces to its peers; `None` until it has a name.
    pub fn profile(&self) -> Option<StampProfile> {
        let url_of = |address: NodeAddress| match self.settings.https_port_offset {
            Some(offset) => {
                let port = address.port().wrapping_add_signed(offset);
                format!("https://{}", NodeAddress::new(&address.host(), port))
            }
            None => format!("http://{address}"),
        };
        let catalog = self.cluster.catalog();
        let nodes = catalog.members().filter_map(|(_, node)| node.http.parse().ok());
        Some(StampProfile {
            name: self.stamps().name()?.to_owned(),
            urls: if self.settings.urls.is_empty() {
                nodes.map(url_of).collect()
            } else {
                self.settings.urls.clone()
            },
            mqtt: self.settings.mqtt.clone(),
            shards: self.cluster.shard_count(),
        })
    }

    fn tenant_name(&self, tenant: TenantId) -> String {
        self.cluster.tenant_name(tenant).unwrap_or_else(|| tenant.0.to_string())
    }

    /// The term in which this node leads the catalog.
    fn led_term(&self) -> Option<u64> {
        self.cluster.local_catalog().ok()?.led_term()
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.cluster.shard_map().shards()
    }

    fn now(&self) -> Timestamp {
        self.cluster.clock().now()
    }

    /// Sleeps, at most until the tenants or their replication change.
    async fn pause(&self, duration: Duration) {
        let mut tenants = self.cluster.tenants();
        tenants.mark_unchanged();
        if let Ok(Err(_closed)) = tokio::time::timeout(duration, tenants.changed()).await {
            tokio::time::sleep(duration).await;
        }
    }

    /// Like [`Self::pause`], but returns at once if the replication has changed since `seen` was read.
    async fn pause_after(&self, seen: &Stamps, duration: Duration) {
        if self.stamps().version == seen.version {
            self.pause(duration).await;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
