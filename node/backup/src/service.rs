//! A node's backup as people see it: how it is, new bases, and that a device is gone from every restore.
//!
//! A depot that cannot be opened, as on a disk that is not mounted, keeps no node from serving: it is tried again.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use actors::id::{DeviceKey, ShardId};
use actors::time::Timestamp;
use cluster::faults::Faults;
use metrics::gauge;
use node_base::observe::metrics::names;
use tokio::time::{sleep, timeout};

use crate::depot::{Depot, DepotError};
use crate::drill_monitor::DrillMonitor;
use crate::drills::{self, DrillReport};
use crate::erasure;
use crate::keeper::{Groups, Keeper, State, Trouble};
use crate::layout::{BaseName, History};
use crate::settings::{DepotSettings, KeeperSettings};
use crate::{reached, wanted};

/// For what is read of the depot while a person waits.
const DEADLINE: Duration = Duration::from_secs(5);

/// Between attempts to open a depot.
const OPEN_AGAIN: Duration = Duration::from_secs(10);

/// A node's keeper, from the moment on that the depot could be opened, and the depot as those see it who ask.
pub struct Service {
    pub drills: DrillMonitor,
    place: String,
    interval: Duration,
    keep: Duration,
    opened: OnceLock<Opened>,
    /// Why there is no keeper yet.
    trouble: Mutex<Option<Trouble>>,
    faults: Arc<Faults>,
}

struct Opened {
    keeper: Keeper,
    /// Of its own: the keeper's belongs to the keeper's thread.
    depot: Depot,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Service").field(&self.place).finish()
    }
}

/// How the backup of a cluster is.
#[derive(Clone, Debug)]
pub struct Overview {
    pub state: State,
    /// From one writing of what is new to the next.
    pub interval: Duration,
    /// The retention period.
    pub keep: Duration,
    pub depot: Result<Found, DepotError>,
}

/// What lies in the depot, beside what the keeper knows.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The oldest moment for which every shard has a base.
    pub oldest: Option<Timestamp>,
    /// Since when no shard has needed a new full backup because of a gap.
    pub continuous_since: Option<Timestamp>,
    pub bases: Option<Bases>,
    pub last_drill: Option<DrillReport>,
    pub last_passed: Option<DrillReport>,
}

/// New bases that somebody wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bases {
    pub since: Timestamp,
    pub done: usize,
    pub total: usize,
}

impl Service {
    /// `faults`: what drills may do to the depot as this node sees it.
    pub fn new(depot: &DepotSettings, keeper: &KeeperSettings, faults: Arc<Faults>) -> Self {
        Self {
            drills: DrillMonitor::default(),
            place: depot.place.clone(),
            interval: keeper.interval,
            keep: keeper.keep,
            opened: OnceLock::new(),
            trouble: Mutex::new(None),
            faults,
        }
    }

    /// Starts the keeper; returns once that is done.
    pub async fn start(&self, groups: Arc<dyn Groups>, depot: DepotSettings, keeper: KeeperSettings) {
        gauge!(names::BACKUP_RESTORABLE_AGE).set(f64::INFINITY);
        loop {
            let (groups, depot, keeper) = (groups.clone(), depot.clone(), keeper.clone());
            let (now, faults) = (groups.now(), self.faults.clone());
            // Directories may be on disks that take their time.
            let opened = tokio::task::spawn_blocking(move || Opened::new(groups, (&depot, &faults), keeper)).await;
            let error = match opened {
                Ok(Ok(opened)) => {
                    *self.trouble() = None;
                    // There is one start.
                    let _ = self.opened.set(opened);
                    return;
                }
                Ok(Err(error)) => error,
                Err(panic) => panic.to_string(),
            };
            let before = self.trouble().take();
            if before.as_ref().is_none_or(|before| before.error != error) {
                tracing::warn!(error, place = self.place, "no backup is made; trying again");
            }
            let since = before.map_or(now, |before| before.since);
            *self.trouble() = Some(Trouble { since, error });
            sleep(OPEN_AGAIN).await;
        }
    }

    pub async fn overview(&self) -> Overview {
        let Some(Opened { keeper, .. }) = self.opened.get() else {
            return Overview {
                state: State {
                    place: self.place.clone(),
                    history: None,
                    restorable: None,
                    looked: None,
                    trouble: self.trouble().clone(),
                    problems: Vec::new(),
                    objects: 0,
                    bytes: 0,
                    spool_bytes: 0,
                },
                interval: self.interval,
                keep: self.keep,
                depot: Ok(Found::default()),
            };
        };
        let state = keeper.state();
        let depot = match self.of_history() {
            Ok((depot, history)) => within(find(depot, &history)).await,
            // It has just begun.
            Err(_) => Ok(Found::default()),
        };
        Overview {
            state,
            interval: self.interval,
            keep: self.keep,
            depot,
        }
    }

    /// Every shard shall have a new base from `now` on.
    ///
    /// # Errors
    /// See [`DepotError`]; nobody was asked then.
    pub async fn want(&self, now: Timestamp) -> Result<(), DepotError> {
        let (depot, history) = self.of_history()?;
        within(wanted::want(depot, &history, now)).await
    }

    /// Whoever restores finds that the device is erased. Returns once this lies in the depot.
    ///
    /// # Errors
    /// `Kept`: it lies on this node's disk, and is sent as soon as the depot answers.
    pub async fn erase(&self, device: DeviceKey, at: Timestamp) -> Result<(), NotErased> {
        let written = match (self.of_history(), self.opened.get()) {
            (Ok((depot, history)), Some(opened)) => {
                within(erasure::erase(
                    depot,
                    &history,
                    &opened.keeper.erasure(device.clone(), at),
                ))
                .await
            }
            (result, _) => Err(result.err().unwrap_or_else(|| DepotError::Unreachable(just_begun()))),
        };
        if let Some(opened) = self.opened.get() {
            opened.keeper.replicate_erasure(device.clone(), at).await;
        }
        let Err(error) = written else { return Ok(()) };
        let kept = match self.opened.get() {
            Some(opened) => opened.keeper.erase(device, at),
            None => Err(std::io::ErrorKind::NotConnected.into()),
        };
        match kept {
            Ok(()) => Err(NotErased::Kept(error)),
            Err(disk) => Err(NotErased::Lost(error, disk)),
        }
    }

    /// The backups that the cluster descends from, as far as this node knows them.
    pub fn ancestors(&self) -> Vec<String> {
        let lineage = self.opened.get().map(|opened| opened.keeper.lineage());
        lineage.unwrap_or_default().ancestors
    }

    /// Writes what is new, and ends. Blocks for some seconds at most.
    pub fn stop(&self) {
        if let Some(opened) = self.opened.get() {
            opened.keeper.stop();
        }
    }

    pub(crate) fn of_history(&self) -> Result<(&Depot, History), DepotError> {
        let Some(opened) = self.opened.get() else {
            let trouble = self.trouble().as_ref().map(|trouble| trouble.error.clone());
            return Err(DepotError::Unreachable(trouble.unwrap_or_else(just_begun)));
        };
        let folder = opened.keeper.state().history;
        let history = folder.map(|folder| History::named(&folder));
        let history = history.ok_or_else(|| DepotError::Unreachable(just_begun()))?;
        Ok((&opened.depot, history))
    }

    fn trouble(&self) -> MutexGuard<'_, Option<Trouble>> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Opened {
    fn new(
        groups: Arc<dyn Groups>,
        (settings, faults): (&DepotSettings, &Arc<Faults>),
        keeper: KeeperSettings,
    ) -> Result<Self, String> {
        let open = || match Depot::create(settings) {
            Ok(depot) => Ok(depot.under(faults)),
            Err(error) => Err(error.to_string()),
        };
        let spool = keeper.spool_dir.clone();
        let keeper = Keeper::start(groups, open()?, keeper);
        Ok(Self {
            keeper: keeper.map_err(|error| format!("{}: {error}", spool.display()))?,
            depot: open()?,
        })
    }
}

async fn find(depot: &Depot, history: &History) -> Result<Found, DepotError> {
    let all = reached::read_all(depot, history).await?;
    let shard_count = all.iter().map(|reached| reached.shard_count).max().unwrap_or(0);
    let mut first: BTreeMap<ShardId, Timestamp> = BTreeMap::new();
    for listed in depot.list(&history.bases()).await? {
        if let Some(name) = BaseName::parse(&listed.name) {
            let at = first.entry(name.shard).or_insert(name.at);
            *at = name.at.min(*at);
        }
    }
    let firsts = reached::groups(shard_count).map(|shard| first.get(&shard).copied());
    let firsts: Option<Vec<Timestamp>> = firsts.collect();
    let bases = wanted::read(depot, history).await?.map(|since| {
        let (done, total) = wanted::done(&all, since);
        Bases { since, done, total }
    });
    let (last_drill, last_passed) = drills::last(depot, history).await?;
    let oldest = firsts.and_then(|firsts| firsts.into_iter().max());
    let complete = reached::groups(shard_count).map(|shard| reached::newest(&all, shard)?.whole);
    let complete: Option<Vec<Timestamp>> = complete.collect();
    Ok(Found {
        oldest,
        continuous_since: complete.and_then(|complete| complete.into_iter().chain(oldest).max()),
        bases,
        last_drill,
        last_passed,
    })
}

/// Why the depot does not know of an erasure.
#[derive(Debug, thiserror::Error)]
pub enum NotErased {
    #[error("{0}")]
    Kept(DepotError),
    #[error("{0}; and this node's disk does not take it either: {1}")]
    Lost(DepotError, std::io::Error),
}

fn just_begun() -> String {
    "this node has only just begun".to_owned()
}

async fn within<T>(asked: impl std::future::Future<Output = Result<T, DepotError>>) -> Result<T, DepotError> {
    let answered = timeout(DEADLINE, asked).await;
    answered.unwrap_or_else(|_| Err(DepotError::Unreachable("it takes too long to answer".to_owned())))
}
