//! What the parts of a keeper know together: progress, objects on their way, and what went wrong last.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use actors::id::ShardId;
use actors::time::Timestamp;
use metrics::{counter, gauge};
use node_base::observe::metrics::names;
use tokio::sync::Notify;

use super::groups::Groups;
use super::inventory::Inventory;
use super::object::Sealed;
use super::problems::{self, BackupProblem, ProblemKind};
use super::progress::Progress;
use super::spool::{Lost, Spool};
use crate::depot::{Depot, DepotError};
use crate::erasure::Erasure;
use crate::layout::{History, LogName};
use crate::lineage::Lineage;
use crate::reached::{Reached, Standing};
use crate::settings::KeeperSettings;

/// Bytes of objects that wait in memory; more wait in files.
const WAITING_BYTES_MAX: u64 = 32 << 20;

pub struct Desk {
    pub groups: Arc<dyn Groups>,
    pub depot: Depot,
    pub settings: KeeperSettings,
    pub wake_sender: Notify,
    /// For a backup that has no manifest yet.
    pub initial_lineage: Lineage,
    inner: Mutex<Inner>,
}

pub struct Inner {
    /// The groups that this node leads …
    pub shards: BTreeMap<ShardId, Progress>,
    /// … and how far it came with those that it led before.
    pub left: BTreeMap<ShardId, Standing>,
    pub waiting: VecDeque<Parcel>,
    pub spool: Spool,
    /// What nodes may be told once a file is sent.
    pub notes: BTreeMap<LogName, Reached>,
    /// What the depot says of all nodes.
    pub known: Vec<Reached>,
    pub looked: Option<Timestamp>,
    pub first_looked: Option<Timestamp>,
    pub inventory: Inventory,
    /// The next inventory check is due at once.
    pub check_requested: bool,
    pub wanted: Option<Timestamp>,
    trouble: Option<Trouble>,
    objects: u64,
    bytes: u64,
}

/// Something to send: an object, and what is true once it is there.
#[derive(Clone, Debug)]
pub struct Parcel {
    pub log: Option<Sealed>,
    pub reached: Reached,
}

/// What went wrong last, and is not over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub since: Timestamp,
    pub error: String,
}

/// For a person who asks how the backup is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub place: String,
    /// The folder of this cluster; `None` at the very start.
    pub history: Option<String>,
    /// The newest moment that can be restored, by what lies in the depot.
    pub restorable: Option<Timestamp>,
    /// When the depot last answered.
    pub looked: Option<Timestamp>,
    pub trouble: Option<Trouble>,
    pub problems: Vec<BackupProblem>,
    /// Objects and bytes that this run of the node has written.
    pub objects: u64,
    pub bytes: u64,
    /// Bytes that wait in files.
    pub spool_bytes: u64,
}

impl Desk {
    pub fn new(groups: Arc<dyn Groups>, depot: Depot, settings: KeeperSettings) -> io::Result<Self> {
        let spool = Spool::open(&settings.spool_dir, settings.spool_bytes_max)?;
        counter!(names::BACKUP_REPAIRS).increment(0);
        Ok(Self {
            initial_lineage: Lineage {
                started: groups.now(),
                ancestors: settings.ancestors.clone(),
            },
            groups,
            depot,
            settings,
            wake_sender: Notify::new(),
            inner: Mutex::new(Inner {
                shards: BTreeMap::new(),
                left: BTreeMap::new(),
                waiting: VecDeque::new(),
                spool,
                notes: BTreeMap::new(),
                known: Vec::new(),
                looked: None,
                first_looked: None,
                inventory: Inventory::default(),
                check_requested: false,
                wanted: None,
                trouble: None,
                objects: 0,
                bytes: 0,
            }),
        })
    }

    /// Never held while something is awaited.
    pub fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder of this lock panics")
    }

    pub fn history(&self) -> Option<History> {
        self.groups.history()
    }

    /// As in the manifest, once that was read.
    pub fn lineage(&self) -> Lineage {
        let inner = self.lock();
        let recorded = inner.inventory.manifest.as_ref().map(|manifest| &manifest.lineage);
        recorded.unwrap_or(&self.initial_lineage).clone()
    }

    pub fn state(&self) -> State {
        let history = self.history().map(|history| history.folder);
        let inner = self.lock();
        State {
            place: self.depot.place().to_owned(),
            history,
            restorable: inner.inventory.restorable(&inner.known),
            looked: inner.looked,
            trouble: inner.trouble.clone(),
            problems: problems::find(self, &inner),
            objects: inner.objects,
            bytes: inner.bytes,
            spool_bytes: inner.spool.bytes(),
        }
    }

    /// How old the newest moment is that can be restored; infinite when there is none.
    pub fn tell_age(&self) {
        let inner = self.lock();
        gauge!(names::BACKUP_SPOOL_BYTES).set(inner.spool.bytes() as f64);
        let problems = problems::find(self, &inner);
        for kind in ProblemKind::ALL {
            let count = problems.iter().filter(|problem| problem.kind == kind).count();
            gauge!(names::BACKUP_PROBLEMS, "kind" => kind.as_str()).set(count as f64);
        }
        let restorable = inner.inventory.restorable(&inner.known);
        let age = restorable.map_or(f64::INFINITY, |at| {
            self.groups.now().0.saturating_sub(at.0) as f64 / 1000.0
        });
        gauge!(names::BACKUP_RESTORABLE_AGE).set(age);
    }

    /// Counts an object that lies in the depot now.
    pub fn wrote(&self, kind: &'static str, bytes: u64) {
        counter!(names::BACKUP_BYTES, "kind" => kind).increment(bytes);
        counter!(names::BACKUP_OBJECTS, "kind" => kind).increment(1);
        let mut inner = self.lock();
        inner.objects += 1;
        inner.bytes += bytes;
        if let Some(trouble) = inner.trouble.take() {
            tracing::info!(since = %node_base::stamp::text(trouble.since), "the backup goes on");
        }
    }

    pub fn failed(&self, error: &DepotError) {
        counter!(names::BACKUP_FAILURES).increment(1);
        let (now, error) = (self.groups.now(), error.to_string());
        let mut inner = self.lock();
        let before = inner.trouble.as_ref();
        // An hour of the same is told once.
        if before.is_none_or(|before| before.error != error) {
            tracing::warn!(error, place = self.depot.place(), "the backup waits");
        }
        let since = before.map_or(now, |before| before.since);
        inner.trouble = Some(Trouble { since, error });
    }

    pub fn is_in_trouble(&self) -> bool {
        self.lock().trouble.is_some()
    }

    pub fn erase(&self, erasure: &Erasure) -> io::Result<()> {
        let name = erasure.file();
        let document = serde_json::to_vec(erasure).map_err(io::Error::other)?;
        self.lock().spool.keep_erasure(&name, document)?;
        self.wake_sender.notify_one();
        Ok(())
    }

    /// Queues what was gathered, and wakes the sender.
    pub fn send(&self, parcel: Parcel) {
        let mut inner = self.lock();
        let name = |parcel: &Parcel| parcel.log.as_ref().map(|log| log.name);
        // The newer version of an object holds all of the older one; a document alone is told by the next one.
        let is_replaced = |last: &Parcel| name(last).is_none() || name(last) == name(&parcel);
        if inner.waiting.back().is_some_and(is_replaced) {
            inner.waiting.pop_back();
        }
        inner.waiting.push_back(parcel);
        let bytes: u64 = inner
            .waiting
            .iter()
            .filter_map(|parcel| parcel.log.as_ref())
            .map(Sealed::bytes)
            .sum();
        if bytes > WAITING_BYTES_MAX {
            self.spill_from(&mut inner);
        }
        drop(inner);
        self.wake_sender.notify_one();
    }

    /// Puts what waits in memory into files.
    pub fn spill(&self) {
        self.spill_from(&mut self.lock());
    }

    fn spill_from(&self, inner: &mut Inner) {
        let has_room = self.groups.has_room();
        let mut alone = None;
        for Parcel { log, reached } in std::mem::take(&mut inner.waiting) {
            let Some(log) = log else {
                alone = Some(reached);
                continue;
            };
            let kept = match has_room {
                true => inner.spool.keep(&log),
                false => Err(io::ErrorKind::StorageFull.into()),
            };
            match kept {
                Ok(lost) => {
                    inner.notes.insert(log.name, reached);
                    let Inner { notes, spool, .. } = &mut *inner;
                    notes.retain(|name, _| spool.has(name));
                    inner.lose(&lost);
                }
                Err(_) if !log.is_last => {}
                Err(error) => {
                    tracing::warn!(%error, object = log.name.file(), "part of the backup's log is lost; new bases follow");
                    inner.lose(&log.last);
                }
            }
        }
        inner.waiting.extend(alone.map(|reached| Parcel { log: None, reached }));
    }
}

impl Inner {
    /// The groups that this node leads and those that it led.
    pub fn standings(&self, now: Timestamp) -> Vec<Standing> {
        let led = self
            .shards
            .iter()
            .map(|(shard, progress)| progress.standing(*shard, now));
        led.chain(self.left.values().copied()).collect()
    }

    /// Groups that others lead now: only how far they came stays.
    pub fn leave(&mut self, led: &BTreeSet<ShardId>, now: Timestamp) {
        let left: Vec<ShardId> = self
            .shards
            .keys()
            .filter(|shard| !led.contains(shard))
            .copied()
            .collect();
        for shard in left {
            if let Some(progress) = self.shards.remove(&shard) {
                self.left.insert(shard, progress.standing(shard, now));
            }
        }
    }

    /// Nobody may be told of what is lost, also not by what waits already.
    fn lose(&mut self, lost: &Lost) {
        for (shard, last) in lost {
            let Some(progress) = self.shards.get_mut(shard) else {
                continue;
            };
            progress.lose(last + 1);
            let now = progress.standing(*shard, Timestamp::default());
            let waiting = self.waiting.iter_mut().map(|parcel| &mut parcel.reached);
            for reached in waiting.chain(self.notes.values_mut()) {
                for standing in reached.shards.iter_mut().filter(|standing| standing.shard == *shard) {
                    standing.vouched = standing.vouched.min(now.vouched);
                    standing.whole = now.whole;
                }
            }
        }
    }

    /// The depot holds this document now.
    pub fn told(&mut self, reached: &Reached) {
        for standing in &reached.shards {
            if let Some(progress) = self.shards.get_mut(&standing.shard) {
                progress.sent(standing.vouched);
            }
        }
    }
}
