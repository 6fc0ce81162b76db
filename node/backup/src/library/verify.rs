//! Reads everything that a history consists of, and names what is damaged, missing, or useless without a key.

use std::collections::BTreeSet;

use actors::device::RootId;
use actors::time::Timestamp;
use cluster::backup::roots_of;
use futures::{stream, StreamExt as _};

use super::{survey, Hole, Scope, Survey, Window};
use crate::depot::{Depot, DepotError};
use crate::erasure::erasures;
use crate::format::base::BaseReader;
use crate::format::log::LogReader;
use crate::layout::{BaseName, History};
use crate::manifest::Manifest;
use crate::reached;

/// Objects that are read at the same time; each takes some 20 MiB of memory.
const READS_MAX: usize = 4;
/// Attempts at a log object that is written anew while it is read.
const READINGS_MAX: usize = 5;
/// Damaged objects that are named; there is no use in more.
const DAMAGE_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub objects: u64,
    pub bytes: u64,
    pub bytes_total: u64,
}

/// What was found.
#[derive(Debug, Default)]
pub struct Checked {
    pub read: Progress,
    pub rows: u64,
    pub entries: u64,
    /// At most 1,000.
    pub damaged: Vec<DepotError>,
    /// Entries that are in no object.
    pub holes: Vec<Hole>,
    /// Groups without a base, by name.
    pub without_base: Vec<String>,
    /// What can be restored from the intact objects.
    pub windows: Vec<Window>,
    /// The newest moment that the progress files report as backed up.
    pub reported: Option<Timestamp>,
    /// The root keys without which devices and back ends cannot prove who they are.
    pub roots: BTreeSet<RootId>,
}

#[derive(Default)]
struct Object {
    rows: u64,
    entries: u64,
    roots: BTreeSet<RootId>,
}

/// Reads everything; `told` hears how far that is.
///
/// # Errors
/// The depot stopped answering. Damage is none.
pub async fn verify(depot: &Depot, history: &History, told: &mut dyn FnMut(Progress)) -> Result<Checked, DepotError> {
    let mut survey: Survey = survey(depot, history, Scope::All).await?;
    let mut checked = Checked::default();
    let bases = survey
        .bases
        .values()
        .flatten()
        .map(|base| (base.object.clone(), base.bytes));
    let logs = survey.logs.iter().map(|log| (log.object.clone(), log.bytes));
    let objects: Vec<(String, u64)> = bases.chain(logs).collect();
    checked.read.bytes_total = objects.iter().map(|(_, bytes)| bytes).sum();
    let reads = stream::iter(objects).map(|(object, bytes)| async move { (bytes, read_object(depot, &object).await) });
    let mut reads = reads.buffer_unordered(READS_MAX);
    while let Some((bytes, read)) = reads.next().await {
        match read {
            Ok(object) => {
                checked.rows += object.rows;
                checked.entries += object.entries;
                checked.roots.extend(object.roots);
            }
            Err(error @ DepotError::Damaged { .. }) => survey.exclude_damage(depot, error).await?,
            // It has expired since it was listed.
            Err(DepotError::Missing(_)) => {}
            Err(error) => return Err(error),
        }
        checked.read.objects += 1;
        checked.read.bytes += bytes;
        told(checked.read);
    }
    let missing = reached::groups(survey.shard_count).filter(|shard| !survey.bases.contains_key(shard));
    checked.without_base = missing.map(|shard| shard.to_string()).collect();
    checked.holes = survey.holes();
    checked.windows = survey.windows();
    checked.reported = reached::restorable(&survey.reached);
    checked.damaged = survey.damaged;
    checked.damaged.extend(erasures(depot, history).await?.damaged);
    match depot.get_json::<Manifest>(&history.manifest()).await {
        Ok(_) => {}
        Err(error @ DepotError::Damaged { .. }) => checked.damaged.push(error),
        Err(error) => return Err(error),
    }
    checked.damaged.truncate(DAMAGE_MAX);
    Ok(checked)
}

/// Reads a full backup or a log object, and verifies its checksums.
pub(crate) async fn check_object(depot: &Depot, name: &str) -> Result<(), DepotError> {
    read_object(depot, name).await.map(|_| ())
}

async fn read_object(depot: &Depot, name: &str) -> Result<Object, DepotError> {
    match BaseName::parse(name) {
        Some(_) => check_base(depot, name).await,
        None => check_log(depot, name).await,
    }
}

async fn check_base(depot: &Depot, name: &str) -> Result<Object, DepotError> {
    let mut reader = BaseReader::open(depot, name).await?;
    let mut object = Object::default();
    loop {
        let rows = reader.rows().await?;
        if rows.is_empty() {
            return Ok(object);
        }
        object.rows += rows.len() as u64;
        for row in &rows {
            let read = roots_of(row, &mut object.roots);
            read.map_err(|error| DepotError::damaged(name, reader.offset(), error))?;
        }
    }
}

async fn check_log(depot: &Depot, name: &str) -> Result<Object, DepotError> {
    for _ in 1..READINGS_MAX {
        match check_log_once(depot, name).await {
            Err(DepotError::Changed(_)) => {}
            outcome => return outcome,
        }
    }
    check_log_once(depot, name).await
}

async fn check_log_once(depot: &Depot, name: &str) -> Result<Object, DepotError> {
    let mut reader = LogReader::open(depot, name).await?;
    let mut object = Object::default();
    while let Some((_, entries)) = reader.next().await? {
        object.entries += entries.len() as u64;
    }
    Ok(object)
}
