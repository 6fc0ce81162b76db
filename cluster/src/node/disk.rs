//! Opens a node's data directory and handles corrupt or unrecognized contents.
//!
//! Corrupt applied state is moved aside and rebuilt from peers. A corrupt log or identity quarantines the node: the
//! directory is left untouched, and the process runs without stores only to report its state. An edge repairs itself
//! instead; see [`super::edge_repair`].

use std::path::Path;
use std::sync::Arc;

use actors::id::ShardMap;
use actors::level::CurrentLevel;
use actors::time::Clock;
use rand::rngs::StdRng;
use rand::Rng;

use super::damage_handler::NodeCorruptionHandler;
use super::edge_repair;
use super::ledger::FileLedger;
use crate::api::ClusterStartError;
use crate::config::ClusterConfig;
use crate::data_keys::{DataKeyError, DataKeyStore};
use crate::disk::DiskGuard;
use crate::env::NodeEnv;
use crate::fatal::{is_corruption, FatalError, FatalKind, OnFatal};
use crate::faults::DiskFaults;
use crate::shared_packs::SharedPackState;
use crate::storage::corruption::{self, CorruptionFinding, CorruptionMarker};
use crate::storage::corruption_detection::{CorruptionDetectingLog, CorruptionDetectingState};
use crate::storage::disk_space::HasSpace;
use crate::storage::encryption::{self, ValueCipher};
use crate::storage::identity::{DirIdentity, DirLock, ExpectedIdentity, IdentityError, IsFresh};
use crate::storage::known_peers::KnownPeers;
use crate::storage::memory::{MemoryLog, MemoryState};
use crate::storage::reserve::DiskReserve;
use crate::storage::restore_marker::RestoreMarker;
use crate::storage::rocks::{BlockCache, StateAccess, StateOptions};
use crate::storage::segments::{LogOptions, SegmentLog};
use crate::storage::{log_watermark, shard_watermarks, LogStore, StateStore, StorageOpenError};
use crate::{images, raft};

pub struct OpenedDataDir {
    pub lock: DirLock,
    pub stores: Stores,
    /// The quarantine reason, if any. The stores are then empty and in memory.
    pub quarantine: Option<String>,
}

pub struct Stores {
    /// 0 if unknown.
    pub node_uuid: u128,
    pub starts: u64,
    /// The feature level that is recorded in the directory.
    pub level: Arc<CurrentLevel>,
    /// The directory was empty.
    pub fresh: bool,
    pub guard: Arc<DiskGuard>,
    pub log: Arc<dyn LogStore>,
    pub state: Arc<dyn StateStore>,
    pub data_keys: Arc<DataKeyStore>,
    pub ledger: Arc<FileLedger>,
    pub damage_handler: Arc<NodeCorruptionHandler>,
    /// Describes corruption that has been repaired.
    pub repair_summary: Option<String>,
}

/// Dependencies for opening the stores.
pub struct OpenContext<'a> {
    pub config: &'a ClusterConfig,
    pub machine: &'a dyn NodeEnv,
    pub clock: Arc<dyn Clock>,
    pub rng: &'a mut StdRng,
    pub fatal: OnFatal,
    pub faults: Option<Arc<dyn DiskFaults>>,
}

/// The reason the data directory cannot be used.
enum DataDirError {
    /// The process must exit: a configuration error or a disk failure.
    Fatal(ClusterStartError),
    /// The directory belongs to this node, but some of its data is lost.
    DataLost(String),
}

impl From<ClusterStartError> for DataDirError {
    fn from(error: ClusterStartError) -> Self {
        Self::Fatal(error)
    }
}

fn disk_error(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> ClusterStartError {
    let what = what.into();
    move |source| ClusterStartError::Disk { what, source }
}

fn outdated_key_file(dir: &Path, source: std::io::Error) -> ClusterStartError {
    DataKeyError::KeyFile {
        file: dir.join(crate::data_keys::FILE),
        source,
    }
    .into()
}

fn identity_error(error: IdentityError) -> DataDirError {
    match error {
        IdentityError::Disk { what, path, source } => DataDirError::Fatal(ClusterStartError::Disk {
            what: format!("failed to {what} {}", path.display()),
            source,
        }),
        IdentityError::Corrupt { .. } => DataDirError::DataLost(error.to_string()),
        // Stores without an identity file most likely belonged to this node.
        IdentityError::Unowned { ref entry, .. } if is_ours(entry) => DataDirError::DataLost(error.to_string()),
        other => DataDirError::Fatal(ClusterStartError::Identity(other.to_string())),
    }
}

fn is_ours(entry: &str) -> bool {
    matches!(
        entry,
        "log"
            | "state"
            | "peers"
            | "reserve"
            | images::files::DIRECTORY
            | shard_watermarks::FILE
            | log_watermark::FILE
            | corruption::FILE
            | crate::data_keys::FILE
    ) || entry.contains(".damaged-")
        || entry.ends_with(".scrub")
}

fn open_error(dir: &Path, error: StorageOpenError) -> ClusterStartError {
    match error {
        StorageOpenError::Corrupt { reason, .. } => ClusterStartError::Corrupt {
            dir: dir.display().to_string(),
            reason,
        },
        StorageOpenError::Disk { source, .. } if encryption::is_missing_key(&source) => {
            outdated_key_file(dir.parent().unwrap_or(dir), source)
        }
        StorageOpenError::Disk { source, .. } => ClusterStartError::Disk {
            what: format!("opening {}", dir.display()),
            source,
        },
    }
}

/// # Errors
/// The process must exit. The attempt has not lost any data.
pub fn open(mut context: OpenContext<'_>) -> Result<OpenedDataDir, ClusterStartError> {
    let dir = &context.config.data_dir.clone();
    let lock = DirLock::acquire(dir).map_err(|error| match identity_error(error) {
        DataDirError::Fatal(error) => error,
        DataDirError::DataLost(reason) => ClusterStartError::Identity(reason),
    })?;
    match RestoreMarker::read(dir) {
        RestoreMarker::Absent => {}
        RestoreMarker::Unfinished => {
            let unfinished = IdentityError::Unfinished { dir: dir.clone() };
            return Err(ClusterStartError::Identity(unfinished.to_string()));
        }
        RestoreMarker::Stale => {
            let removed = RestoreMarker::remove_stale(dir).is_ok();
            tracing::warn!(dir = %dir.display(), removed, "ignoring a restore marker that a failed drill left behind");
        }
    }
    let now = context.clock.now();
    let mut damage =
        CorruptionMarker::read(dir, now).map_err(disk_error(format!("failed to read {}", dir.display())))?;
    if damage.is_recent(now) {
        metrics::counter!("holdfast_damage_found_total", "store" => "log").increment(1);
    }
    let opened = match &damage.quarantined {
        _ if context.config.edge.is_some() => open_or_repair_stores(&mut context, &mut damage),
        Some(found) => Err(DataDirError::DataLost(found.reason.clone())),
        None => open_stores(&mut context, &mut damage),
    };
    let reason = match opened {
        Ok(stores) => {
            let quarantine = None;
            return Ok(OpenedDataDir {
                lock,
                stores,
                quarantine,
            });
        }
        Err(DataDirError::Fatal(error)) => return Err(error),
        Err(DataDirError::DataLost(reason)) => reason,
    };
    if context.config.edge.is_some() || !has_peers(&context) {
        // No other node could serve in the meantime or supply the lost data.
        let dir = dir.display().to_string();
        return Err(ClusterStartError::Corrupt { dir, reason });
    }
    if damage.quarantined.is_none() {
        damage.quarantined = Some(CorruptionFinding::new(&reason, now));
        let written = damage.write(dir);
        written.map_err(disk_error("failed to record data corruption"))?;
    }
    metrics::counter!("holdfast_damage_found_total", "store" => "promises").increment(1);
    tracing::error!(%reason, "this node is quarantined and does not participate in the cluster until it is repaired");
    Ok(OpenedDataDir {
        lock,
        stores: quarantine_stores(&context),
        quarantine: Some(reason),
    })
}

/// An edge has no peers, so it repairs whatever is damaged by itself.
fn open_or_repair_stores(context: &mut OpenContext<'_>, damage: &mut CorruptionMarker) -> Result<Stores, DataDirError> {
    let dir = &context.config.data_dir;
    let reason = match damage.state.as_ref().or(damage.quarantined.as_ref()) {
        Some(found) => found.reason.clone(),
        None if edge_repair::has_lost_identity(dir) => "the identity file is missing".to_owned(),
        None => match open_stores(context, damage) {
            Err(DataDirError::DataLost(reason)) => reason,
            Err(DataDirError::Fatal(error)) if is_damage(&error) => error.to_string(),
            opened => return opened,
        },
    };
    tracing::error!(%reason, "the edge's data is damaged; repairing it");
    metrics::counter!("holdfast_damage_found_total", "store" => "state").increment(1);
    damage.request_repair(CorruptionFinding::new(reason, context.clock.now()));
    // The repair needs the space.
    let marked = DiskReserve::new(dir, 0).release().and_then(|()| damage.write(dir));
    marked.map_err(disk_error("failed to record data corruption"))?;
    edge_repair::repair(context, damage)?;
    (damage.state, damage.quarantined) = (None, None);
    damage.write(dir).map_err(disk_error("failed to record the repair"))?;
    open_stores(context, damage)
}

/// A key file that is only outdated is no damage: the operator has the right one.
fn is_damage(error: &ClusterStartError) -> bool {
    match error {
        ClusterStartError::Corrupt { .. } => true,
        ClusterStartError::Disk { source, .. }
        | ClusterStartError::MissingKey(DataKeyError::KeyFile { source, .. }) => is_corruption(source),
        _ => false,
    }
}

fn open_stores(context: &mut OpenContext<'_>, damage: &mut CorruptionMarker) -> Result<Stores, DataDirError> {
    let config = context.config;
    let dir = &config.data_dir;
    let expected = ExpectedIdentity {
        cluster_id: config.cluster_id.clone(),
        node_id: config.node_id,
        shards: config.shards,
        fresh_uuid: config.fresh_uuid.unwrap_or_else(|| context.rng.random()),
        now: context.clock.now(),
    };
    let (mut identity, IsFresh(fresh)) = DirIdentity::open_or_create(dir, &expected).map_err(identity_error)?;
    let data_keys =
        DataKeyStore::load(dir, config.policy.get().keys, identity.is_encrypted).map_err(ClusterStartError::from)?;
    identity.count_start(dir).map_err(identity_error)?;
    let ledger = open_ledger(dir)?;
    let ledger = Arc::new(ledger);
    let (alone, known_peers) = (config.members.len() == 1, ledger.clone());
    let damage_handler = damage_handler(context, move || !alone || !known_peers.is_empty());
    let cache = BlockCache::new(config.block_cache_bytes);
    let guard = Arc::new(DiskGuard::new(
        dir.clone(),
        context.machine.disk_space(),
        context.faults.clone(),
    ));
    let watched = guard.clone();
    let has_space: HasSpace = Arc::new(move || watched.can_write_log());
    let log = open_log(
        context,
        (&has_space, &damage_handler, &data_keys.cipher),
        &identity,
        fresh,
    )?;
    if config.edge.is_some() && !fresh {
        check_for_hidden_loss(context, &log, (&cache, &data_keys.cipher))?;
    }
    let state = open_state(
        context,
        (&cache, &has_space, &data_keys.cipher),
        fresh,
        damage,
        (damage_handler.has_peers)(),
    )?;
    data_keys
        .start(config.encryption, fresh, context.clock.now())
        .map_err(disk_error("failed to write the data keys"))?;
    identity.is_encrypted = data_keys.status().keys > 0;
    identity.mark_initialised(dir).map_err(identity_error)?;
    let level = Arc::new(CurrentLevel::default());
    level.raise(identity.level);
    Ok(Stores {
        node_uuid: identity.node_uuid,
        starts: identity.starts,
        level: level.clone(),
        fresh,
        guard,
        log: Arc::new(CorruptionDetectingLog {
            store: Arc::new(log),
            on_corruption: damage_handler.on_log_corruption(),
        }),
        state: Arc::new(CorruptionDetectingState {
            store: Arc::new(SharedPackState::new(state, level)),
            on_corruption: damage_handler.on_state_corruption(),
        }),
        data_keys: Arc::new(data_keys),
        ledger,
        damage_handler,
        repair_summary: damage.repair_summary(),
    })
}

/// A corrupt ledger is replaced by an empty one and refilled from the catalog. This is safe because it only serves to
/// reject peers.
fn open_ledger(dir: &Path) -> Result<FileLedger, DataDirError> {
    match FileLedger::open(dir) {
        Ok(ledger) => Ok(ledger),
        Err(StorageOpenError::Corrupt { reason, .. }) => {
            let aside = corruption::move_aside(dir, "peers")
                .map_err(disk_error("failed to move the corrupt peer ledger aside"))?;
            tracing::error!(%reason, ?aside, "the peer ledger is corrupt; starting a new one");
            metrics::counter!("holdfast_damage_found_total", "store" => "peers").increment(1);
            FileLedger::open(dir).map_err(|e| open_error(dir, e).into())
        }
        Err(error) => Err(open_error(dir, error).into()),
    }
}

/// A salt that is unknown to the clients whose data is stored in log entries.
pub fn log_salt(node_uuid: u128) -> u32 {
    xxhash_rust::xxh3::xxh3_64(&node_uuid.to_le_bytes()) as u32
}

fn open_log(
    context: &OpenContext<'_>,
    (has_space, damage_handler, cipher): (&HasSpace, &Arc<NodeCorruptionHandler>, &ValueCipher),
    identity: &DirIdentity,
    fresh: bool,
) -> Result<SegmentLog, DataDirError> {
    let config = context.config;
    let dir = config.data_dir.join("log");
    let options = LogOptions {
        disk_bytes: context
            .machine
            .disk_space()
            .size(&context.config.data_dir)
            .unwrap_or(u64::MAX),
        must_exist: !fresh,
        salt: log_salt(identity.node_uuid),
        cipher: cipher.clone(),
        skip_fsync: config.unsafe_skip_log_fsync,
        skip_vote_fsync: config.unsafe_skip_vote_fsync,
        has_space: has_space.clone(),
        faults: context.faults.clone(),
        probe_interval: Some(super::stall::PROBE_INTERVAL),
    };
    let damage_handler = damage_handler.clone();
    let failed = move |fatal: FatalError| match fatal.kind {
        // Detected while relocating old entries.
        FatalKind::Corruption => damage_handler.recheck_on_restart("log", fatal.reason),
        FatalKind::Disk | FatalKind::Transient => (damage_handler.fatal)(fatal),
    };
    let log = context.machine.open_log(&dir, options, Box::new(failed));
    let log = log.map_err(|e| log_open_error(&dir, e))?;
    match missing_log_data(&config.data_dir, config.shards, &log).map_err(|error| {
        if encryption::is_missing_key(&error) {
            outdated_key_file(&config.data_dir, error)
        } else {
            disk_error("failed to check the log against its watermarks")(error)
        }
    })? {
        Some(reason) => Err(DataDirError::DataLost(reason)),
        None => Ok(log),
    }
}

/// Describes log data that is known to have existed but is missing.
pub fn missing_log_data(data_dir: &Path, shards: u16, log: &dyn LogStore) -> std::io::Result<Option<String>> {
    if let Some(reason) = log_watermark::detect_loss(data_dir, log.durable_changes())? {
        return Ok(Some(reason));
    }
    if let Some(reason) = shard_watermarks::detect_loss(data_dir, |shard| raft::log::watermark(log, shard))? {
        return Ok(Some(reason));
    }
    for shard in ShardMap::new(shards).shards_and_catalog() {
        // The last entry has the newest data key, which an outdated key file lacks.
        let last = log
            .last_index(shard)?
            .and_then(|last| log.entries(shard, last..last + 1, usize::MAX).err());
        if let Some(error) = last.filter(encryption::is_missing_key) {
            return Err(error);
        }
        if let Some(reason) = raft::log::missing_prefix(log, shard)? {
            return Ok(Some(reason));
        }
    }
    Ok(None)
}

fn check_for_hidden_loss(
    context: &OpenContext<'_>,
    log: &dyn LogStore,
    (cache, cipher): (&BlockCache, &ValueCipher),
) -> Result<(), DataDirError> {
    let data_dir = &context.config.data_dir;
    let options = StateOptions {
        access: StateAccess::ReadOnly,
        must_exist: true,
        cipher: cipher.clone(),
        ..StateOptions::new(cache.clone())
    };
    let dir = data_dir.join("state");
    let state = context.machine.open_state(&dir, options);
    let state = state.map_err(|error| open_error(&dir, error))?;
    let loss = edge_repair::hidden_loss(data_dir, log, &*state).map_err(disk_error("failed to read the state"))?;
    loss.map_or(Ok(()), |reason| Err(DataDirError::DataLost(reason)))
}

fn open_state(
    context: &OpenContext<'_>,
    (cache, has_space, cipher): (&BlockCache, &HasSpace, &ValueCipher),
    fresh: bool,
    damage: &mut CorruptionMarker,
    has_peers: bool,
) -> Result<Arc<dyn StateStore>, DataDirError> {
    let data_dir = &context.config.data_dir;
    let dir = data_dir.join("state");
    let options = |must_exist| StateOptions {
        must_exist,
        has_space: has_space.clone(),
        faults: context.faults.clone(),
        cipher: cipher.clone(),
        disk_bytes: context.machine.disk_space().size(data_dir).unwrap_or(u64::MAX),
        compaction_threads: context.config.compaction_threads,
        open_files_max: Some(context.config.open_files_max),
        ..StateOptions::new(cache.clone())
    };
    let found = match damage.state.clone() {
        Some(found) => found,
        None => match context.machine.open_state(&dir, options(!fresh)) {
            Ok(state) => return Ok(state),
            Err(StorageOpenError::Corrupt { reason, .. }) if has_peers && !KnownPeers::is_sole(data_dir) => {
                CorruptionFinding::new(reason, context.clock.now())
            }
            Err(error) => return Err(open_error(&dir, error).into()),
        },
    };
    metrics::counter!("holdfast_damage_found_total", "store" => "state").increment(1);
    let aside = damage.set_state_aside(data_dir, &found, context.clock.now());
    let aside = aside.map_err(disk_error("failed to move the corrupt state aside"))?;
    if let Some(quarantine) = &damage.quarantined {
        return Err(DataDirError::DataLost(quarantine.reason.clone()));
    }
    tracing::error!(reason = %found.reason, ?aside, "state is corrupt and was moved aside; rebuilding it from other replicas");
    let state = context.machine.open_state(&dir, options(false));
    state.map_err(|e| open_error(&dir, e).into())
}

fn log_open_error(dir: &Path, error: StorageOpenError) -> DataDirError {
    match error {
        StorageOpenError::Corrupt { .. } => DataDirError::DataLost(error.to_string()),
        error => DataDirError::Fatal(open_error(dir, error)),
    }
}

fn has_peers(context: &OpenContext<'_>) -> bool {
    let ledger = FileLedger::open(&context.config.data_dir);
    context.config.members.len() != 1 || !matches!(ledger, Ok(ledger) if ledger.is_empty())
}

fn damage_handler(
    context: &OpenContext<'_>,
    has_peers: impl Fn() -> bool + Send + Sync + 'static,
) -> Arc<NodeCorruptionHandler> {
    Arc::new(NodeCorruptionHandler {
        dir: context.config.data_dir.clone(),
        clock: context.clock.clone(),
        has_peers: Box::new(has_peers),
        is_edge: context.config.edge.is_some(),
        restart_reason: tokio::sync::watch::channel(None).0,
        fatal: context.fatal.clone(),
    })
}

/// In-memory stores that let a quarantined node report its status.
fn quarantine_stores(context: &OpenContext<'_>) -> Stores {
    Stores {
        node_uuid: 0,
        starts: 0,
        level: Arc::default(),
        fresh: false,
        guard: Arc::new(DiskGuard::read_only(context.config.data_dir.clone())),
        log: Arc::new(MemoryLog::new()),
        state: Arc::new(MemoryState::new()),
        data_keys: Arc::default(),
        ledger: Arc::new(FileLedger::in_memory()),
        damage_handler: damage_handler(context, || true),
        repair_summary: None,
    }
}
