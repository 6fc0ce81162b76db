//! How current this node's copy of the catalog is, and what the node may do with it (`docs/internals/adr/0070`).
//!
//! Holds the state only. `node/catching_up.rs` maintains it; shards, jobs and token checks read it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{watch, Notify};
use tokio::time::Instant;

/// How long a confirmation by the catalog's leader is valid, counted from the request for it.
pub const LEASE: Duration = Duration::from_secs(5);
/// A confirmation of this age is overdue: at least one renewal has failed.
pub const OVERDUE: Duration = Duration::from_millis(2_500);
/// How long a starting node waits for its first confirmation before it serves devices without one. Short enough
/// for a shard with a quorum to commit within 10 s of the start, even if the catalog has none.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(7);

/// The versions of the catalog documents that device decisions depend on. Stored in shards and sent to peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogVersion {
    pub tenants: u64,
    pub jobs: u64,
    pub definitions: u64,
}

impl CatalogVersion {
    /// Whether no document is older than in `other`.
    pub fn covers(self, other: Self) -> bool {
        self.tenants >= other.tenants && self.jobs >= other.jobs && self.definitions >= other.definitions
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogState {
    /// Waiting for the first confirmation. The node serves nothing.
    Starting,
    /// The lease is valid.
    Current,
    /// The lease has expired and nothing newer is known to exist. Devices are served; tokens and jobs wait.
    Unconfirmed,
    /// The lease has expired, and a peer or a shard shows that this node may have missed changes. It serves nothing.
    Behind,
}

/// What a node reports of its catalog to a peer whose lease is overdue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreshnessReport {
    pub version: CatalogVersion,
    /// The catalog's leader has confirmed the node's catalog within [`OVERDUE`].
    pub is_confirmed: bool,
}

pub struct Freshness {
    /// The replicated tenants that the catalog and the leases permit writes for.
    pub writes: crate::write_gate::WriteGate,
    started: Instant,
    /// What device decisions use.
    installed: watch::Sender<CatalogVersion>,
    /// Every change committed before this instant is in effect here.
    confirmed: watch::Sender<Option<Instant>>,
    state: watch::Sender<CatalogState>,
    /// Follows `state`; read for every command.
    serves_devices: AtomicBool,
    /// A version that a shard led here has used and this node lacks, and since when the shard waits for it.
    required: Mutex<Option<(CatalogVersion, Instant)>>,
    renewal: Notify,
}

impl Default for Freshness {
    fn default() -> Self {
        Self {
            writes: Default::default(),
            started: Instant::now(),
            installed: watch::channel(CatalogVersion::default()).0,
            confirmed: watch::channel(None).0,
            state: watch::channel(CatalogState::Starting).0,
            serves_devices: AtomicBool::new(false),
            required: Mutex::default(),
            renewal: Notify::new(),
        }
    }
}

impl Freshness {
    /// The version that device decisions use.
    pub fn installed(&self) -> CatalogVersion {
        *self.installed.borrow()
    }

    /// Runs `replace`, which makes `version` visible to device actors. [`Self::installed`] blocks meanwhile, so its
    /// result is never older than a past decision and never newer than a future one.
    pub fn install(&self, version: CatalogVersion, replace: impl FnOnce()) {
        self.installed.send_modify(|installed| {
            replace();
            *installed = version;
        });
    }

    /// Returns once device decisions use `version` or a newer one.
    pub async fn wait_installed(&self, version: CatalogVersion) {
        let mut installed = self.installed.subscribe();
        let _ = installed.wait_for(|installed| installed.covers(version)).await;
    }

    /// Renews the lease: every change committed before `requested` is in effect here.
    pub fn confirm(&self, requested: Instant) {
        self.required().take_if(|(_, since)| *since <= requested);
        self.confirmed.send_modify(|at| *at = Some(requested).max(*at));
    }

    /// Whether every change committed before `instant` is known to be in effect here.
    pub fn is_confirmed_since(&self, instant: Instant) -> bool {
        self.confirmed.borrow().is_some_and(|at| at >= instant)
    }

    fn is_confirmed_within(&self, age: Duration) -> bool {
        self.confirmed.borrow().is_some_and(|at| at.elapsed() < age)
    }

    /// Whether the lease is valid. Reads the clock, so it is also correct right after the process was paused.
    pub fn is_current(&self) -> bool {
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::StaleCatalog) {
            return self.has_started();
        }
        self.is_confirmed_within(LEASE)
    }

    /// Time since the last confirmation, or since the start if there was none. Later changes may be missing here.
    pub fn age(&self) -> Duration {
        self.confirmed.borrow().unwrap_or(self.started).elapsed()
    }

    pub fn is_overdue(&self) -> bool {
        !self.is_confirmed_within(OVERDUE)
    }

    /// Whether shards may decide and devices may connect.
    pub fn serves_devices(&self) -> bool {
        self.serves_devices.load(Ordering::Acquire)
    }

    /// Whether [`STARTUP_TIMEOUT`] has passed, or the node has been confirmed before.
    pub fn has_started(&self) -> bool {
        self.confirmed.borrow().is_some() || self.started.elapsed() >= STARTUP_TIMEOUT
    }

    pub fn state(&self) -> CatalogState {
        *self.state.borrow()
    }

    pub fn state_changes(&self) -> watch::Receiver<CatalogState> {
        self.state.subscribe()
    }

    pub fn report(&self) -> FreshnessReport {
        FreshnessReport {
            version: self.installed(),
            is_confirmed: !self.is_overdue(),
        }
    }

    /// A shard led here has used `version`, which this node lacks.
    pub fn require(&self, version: CatalogVersion) {
        *self.required() = Some((version, Instant::now()));
        self.renewal.notify_one();
    }

    /// Whether a shard still waits for a newer catalog.
    pub fn lacks_required(&self) -> bool {
        let required = *self.required();
        required.is_some_and(|(version, _)| !self.installed().covers(version))
    }

    /// Derives the state from the lease. `peer_is_ahead`: a peer is confirmed or has a newer catalog.
    pub fn update(&self, peer_is_ahead: bool) -> CatalogState {
        let state = if self.is_current() {
            CatalogState::Current
        } else if peer_is_ahead || self.lacks_required() {
            CatalogState::Behind
        } else if self.has_started() {
            CatalogState::Unconfirmed
        } else {
            CatalogState::Starting
        };
        let serves = matches!(state, CatalogState::Current | CatalogState::Unconfirmed);
        self.serves_devices.store(serves, Ordering::Release);
        self.state
            .send_if_modified(|known| std::mem::replace(known, state) != state);
        state
    }

    /// Renews the lease ahead of schedule. Returns whether every change committed before the call came into effect
    /// within `timeout`. Concurrent calls share one request.
    pub async fn sync(&self, timeout: Duration) -> bool {
        let (now, mut confirmed) = (Instant::now(), self.confirmed.subscribe());
        self.renewal.notify_one();
        let renewed = async { confirmed.wait_for(|at| at.is_some_and(|at| at >= now)).await.is_ok() };
        tokio::time::timeout(timeout, renewed).await.unwrap_or(false)
    }

    /// Waits until an early renewal is requested.
    pub async fn renewal_requested(&self) {
        self.renewal.notified().await;
    }

    fn required(&self) -> MutexGuard<'_, Option<(CatalogVersion, Instant)>> {
        self.required.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(jobs: u64, definitions: u64) -> CatalogVersion {
        CatalogVersion {
            tenants: 0,
            jobs,
            definitions,
        }
    }

    #[test]
    fn a_version_covers_another_only_in_every_document() {
        assert!(version(2, 2).covers(version(2, 1)));
        assert!(!version(9, 1).covers(version(2, 2)));
    }

    fn started_long_ago() -> Freshness {
        Freshness {
            started: Instant::now() - STARTUP_TIMEOUT,
            ..Freshness::default()
        }
    }

    #[test]
    fn an_expired_lease_stops_tokens_and_only_a_peer_that_is_ahead_stops_devices() {
        let freshness = Freshness::default();
        assert_eq!(freshness.update(false), CatalogState::Starting);
        assert!(!freshness.serves_devices() && !freshness.is_current());
        freshness.confirm(Instant::now());
        assert_eq!(freshness.update(true), CatalogState::Current);
        freshness.confirm(Instant::now() - LEASE);
        assert!(freshness.is_current(), "an earlier renewal may finish later");
        freshness.confirmed.send_replace(Some(Instant::now() - LEASE));
        assert!(!freshness.is_current(), "the lease expires without an update");
        assert_eq!(freshness.update(false), CatalogState::Unconfirmed);
        assert!(freshness.serves_devices());
        assert_eq!(freshness.update(true), CatalogState::Behind);
        assert!(!freshness.serves_devices());
    }

    #[tokio::test]
    async fn waiting_never_makes_a_starting_node_current() {
        let freshness = started_long_ago();
        assert_eq!(freshness.update(false), CatalogState::Unconfirmed);
        assert!(!freshness.sync(Duration::from_millis(1)).await && !freshness.is_current());
    }

    #[test]
    fn a_node_is_behind_until_it_has_the_version_that_a_shard_requires() {
        let freshness = started_long_ago();
        freshness.require(version(3, 0));
        assert_eq!(freshness.update(false), CatalogState::Behind);
        freshness.install(version(3, 0), || {});
        assert_eq!(freshness.update(false), CatalogState::Unconfirmed);
    }
}
