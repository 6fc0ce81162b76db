//! Erasure records for devices whose data was erased on request. A restore never recreates that data.

use std::collections::{BTreeMap, BTreeSet};

use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::wire::codec;
use cluster::api::ErasureSubject;
use node_objectstore::{BlobStore, BlobStoreError};
use serde::{Deserialize, Serialize};

use crate::inventory::histories;
use crate::layout::{parse_time, time_text, BackupHistory};
use crate::lineage::{are_related, last_write, unless_foreign, Lineage};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    pub device: DeviceKey,
    /// Time of the erasure. A device registered later under the same ID is not affected.
    pub at: Timestamp,
    /// Lineage of the erasing cluster, so that the erasure applies even if its manifest is lost.
    #[serde(default)]
    pub lineage: Lineage,
}

impl Erasure {
    /// The record's file name within the erasure folder.
    pub fn file(&self) -> String {
        file_name(&self.device, self.at)
    }
}

fn file_name(device: &DeviceKey, at: Timestamp) -> String {
    format!("{}-{:016x}.json", time_text(at), hash(device))
}

/// The name of an erasure record in the store.
pub(crate) fn object_name(history: &BackupHistory, device: &DeviceKey, at: Timestamp) -> String {
    format!("{}/{}", history.erasure_folder(), file_name(device, at))
}

/// The record of an erasure that selects only some messages. Earlier versions can parse neither its name nor its
/// content, so they do not mistake it for the erasure of a whole device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartialErasure {
    pub subject: ErasureSubject,
    pub lineage: Lineage,
}

const PARTIAL_SUFFIX: &str = ".partial.json";

pub(crate) fn partial_object_name(history: &BackupHistory, subject: &ErasureSubject) -> String {
    let (folder, time) = (history.erasure_folder(), time_text(subject.until));
    format!("{folder}/{time}-{:016x}{PARTIAL_SUFFIX}", subject_hash(subject))
}

fn subject_hash(subject: &ErasureSubject) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&codec::encode(subject))
}

/// The erasures that apply to one backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Erasures {
    /// The last erasure of each device.
    pub devices: Vec<(DeviceKey, Timestamp)>,
    /// Records that cannot be read. They still apply: the name of a record holds the time and a hash of the device.
    pub damaged: Vec<BlobStoreError>,
    /// The erasures that select only some messages.
    pub partial: BTreeSet<ErasureSubject>,
    /// Their records that cannot be read, by the hash in the name.
    pub(crate) damaged_partial: BTreeMap<u64, BlobStoreError>,
    /// The times of erasures that the backup's catalog lists and whose records are missing.
    unrecorded: Vec<Timestamp>,
    /// The error from reading that catalog, if any.
    pub(crate) catalog_error: Option<String>,
    by_hash: BTreeMap<u64, Timestamp>,
}

impl Erasures {
    /// When the device or module was last erased. A module is also erased with its device.
    pub fn erased_at(&self, device: &DeviceKey) -> Option<Timestamp> {
        let found = self.devices.binary_search_by(|(key, _)| key.cmp(device));
        let recorded = found.ok().map(|index| self.devices[index].1);
        let with_parent = device.parent().and_then(|parent| self.erased_at(&parent));
        recorded.max(self.by_hash.get(&hash(device)).copied()).max(with_parent)
    }

    /// Adds the erasures of the backup's catalog whose records are missing.
    pub(crate) fn add_unrecorded(&mut self, mut listed: Vec<(DeviceKey, Timestamp)>) {
        listed.retain(|(device, at)| self.erased_at(device) < Some(*at));
        self.unrecorded.extend(listed.iter().map(|(_, at)| *at));
        listed.append(&mut self.devices);
        // Keeps the last erasure of each device.
        listed.sort();
        self.devices = listed.into_iter().collect::<BTreeMap<_, _>>().into_iter().collect();
    }

    /// A corrupt record of a partial erasure that is not known from another source, and so cannot be applied.
    pub(crate) fn unknown_partial(&self) -> Option<&BlobStoreError> {
        let is_unknown = |hash| self.partial.iter().all(|subject| subject_hash(subject) != hash);
        self.damaged_partial
            .iter()
            .find_map(|(hash, error)| is_unknown(*hash).then_some(error))
    }

    /// The erasures whose records can be read.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = ErasureSubject> + '_ {
        let whole = self.devices.iter().cloned().map(|(device, until)| ErasureSubject {
            device,
            until,
            messages: None,
        });
        whole.chain(self.partial.iter().cloned())
    }

    /// The time of the last erasure, whole or partial.
    pub(crate) fn last_at(&self) -> Option<Timestamp> {
        let whole = self.devices.iter().map(|(_, at)| at).chain(self.by_hash.values());
        whole
            .chain(self.partial.iter().map(|subject| &subject.until))
            .max()
            .copied()
    }

    /// Warnings about corrupt or missing erasure records for a restore to `point`.
    pub(crate) fn warnings(&self, point: Timestamp) -> Vec<String> {
        let damaged = self.damaged.iter();
        let mut warnings: Vec<String> = damaged
            .map(|error| format!("{error}; the erasure was applied by the name of the record"))
            .collect();
        // Records of earlier erasures may have expired, and their devices are deleted at this point anyway.
        let missing = self.unrecorded.iter().filter(|at| **at > point).count();
        if missing > 0 {
            warnings.push(format!(
                "erasure records are missing in the store ({missing}); the erasures were applied from the backup's \
                 catalog"
            ));
        }
        if let Some(error) = &self.catalog_error {
            warnings.push(format!(
                "failed to read the backup's newest catalog, so deleted erasure records are not detected: {error}"
            ));
        }
        warnings
    }
}

/// The erasures that a restore of `history` applies: its own, those of its ancestors, and those of related clusters
/// that have replaced it.
///
/// # Errors
/// See [`BlobStoreError`]. A restore must not proceed without this list.
pub async fn erasures(store: &BlobStore, history: &BackupHistory) -> Result<Erasures, BlobStoreError> {
    let lineage = Lineage::read(store, history).await?;
    let last_write = last_write(store, history).await?;
    let mut found = Erasures::default();
    let mut devices: BTreeMap<DeviceKey, Timestamp> = BTreeMap::new();
    for source in histories(store, None).await? {
        let records = unless_foreign(store.list(&source.erasure_folder()).await, (history, &source))?;
        let Some(records) = records.filter(|records| !records.is_empty()) else {
            continue;
        };
        let source_lineage = Lineage::read(store, &source).await?;
        let applies = |source_lineage: &Lineage, at: Timestamp| {
            source == *history
                || lineage.descends_from(&source)
                || are_related((history, &lineage), (&source, source_lineage))
                    && source_lineage.has_replaced(last_write, at)
        };
        let (partial, records): (Vec<_>, Vec<_>) = records
            .into_iter()
            .partition(|record| record.name.ends_with(PARTIAL_SUFFIX));
        let record_applies = |recorded: &Lineage, at| {
            if source_lineage.ancestors.is_empty() {
                applies(recorded, at)
            } else {
                applies(&source_lineage, at)
            }
        };
        for record in partial {
            match store.get_json::<PartialErasure>(&record.name).await {
                Ok(erasure) => {
                    let erasure = erasure.filter(|erasure| record_applies(&erasure.lineage, erasure.subject.until));
                    found.partial.extend(erasure.map(|erasure| erasure.subject));
                }
                Err(error @ BlobStoreError::Damaged { .. }) => {
                    let name = parse_name(&record.name).filter(|(at, _)| applies(&source_lineage, *at));
                    found.damaged_partial.extend(name.map(|(_, hash)| (hash, error)));
                }
                Err(error) => return Err(error),
            }
        }
        for record in records {
            match store.get_json::<Erasure>(&record.name).await {
                Ok(Some(erasure)) => {
                    if record_applies(&erasure.lineage, erasure.at) {
                        let at = devices.entry(erasure.device).or_default();
                        *at = erasure.at.max(*at);
                    }
                }
                Ok(None) => {}
                Err(error @ BlobStoreError::Damaged { .. }) => {
                    if let Some((at, hash)) = parse_name(&record.name).filter(|(at, _)| applies(&source_lineage, *at)) {
                        let last = found.by_hash.entry(hash).or_default();
                        *last = at.max(*last);
                        found.damaged.push(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }
    found.devices = devices.into_iter().collect();
    Ok(found)
}

fn hash(device: &DeviceKey) -> u64 {
    xxhash_rust::xxh3::xxh3_64(device.to_string().as_bytes())
}

/// The time and the hash in the name of a record.
pub(crate) fn parse_name(object: &str) -> Option<(Timestamp, u64)> {
    let stem = object.strip_suffix(PARTIAL_SUFFIX).or(object.strip_suffix(".json"))?;
    let (time, hash) = stem.rsplit('/').next()?.split_once('-')?;
    Some((parse_time(time)?, u64::from_str_radix(hash, 16).ok()?))
}

/// Writes an erasure record to the store immediately. A running node uses [`crate::writer::BackupWriter::erase`]
/// instead.
pub async fn erase(store: &BlobStore, history: &BackupHistory, erasure: &Erasure) -> Result<(), BlobStoreError> {
    let object = object_name(history, &erasure.device, erasure.at);
    store.put_json(&object, erasure).await
}
