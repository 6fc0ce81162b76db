//! Archive manifests: for each tenant, named records that change by compare-and-swap on a revision
//! (`docs/internals/adr/0093`).
//!
//! Only the revisions are in memory. The names that recent commits changed are stored too, so that a reader can update
//! its copy without reading every record.

use std::collections::BTreeMap;
use std::io;

use actors::id::TenantId;
use actors::wire::codec;
use serde::de::DeserializeOwned;

use crate::api::{ManifestCommit, ManifestHead, ManifestPage, ManifestQuery, ManifestRecords};
use crate::keys::{KeyRange, KeySpace};
use crate::raft::machine::RowWriter;
use crate::state_kinds::RowKind;
use crate::storage::{StateStore, StateView};

/// The number of commits whose changed names are stored.
const CHANGES_RETAINED: u64 = 256;
const PAGE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub struct ManifestStore {
    /// Of the tenants that have committed since this was created. The store may not have those rows yet.
    revisions: BTreeMap<TenantId, u64>,
}

impl ManifestStore {
    /// Returns whether the commit took effect.
    pub fn commit(
        &mut self,
        commit: ManifestCommit,
        store: &dyn StateStore,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<bool> {
        let ManifestCommit { tenant, head, records } = commit;
        let keys = ManifestKeys(rows.space, tenant);
        let current = match self.revisions.get(&tenant) {
            Some(revision) => *revision,
            None => decode::<ManifestHead>(store.get(&keys.head())?)?.map_or(0, |head| head.revision),
        };
        if head.revision != current + 1 {
            return Ok(false);
        }
        self.revisions.insert(tenant, head.revision);
        rows.put(keys.head(), codec::encode(&head));
        rows.put(
            keys.change(head.revision),
            codec::encode(&records.keys().collect::<Vec<_>>()),
        );
        if let Some(expired) = head.revision.checked_sub(CHANGES_RETAINED) {
            rows.delete(keys.change(expired));
        }
        for (name, value) in records {
            match value {
                Some(value) => rows.put(keys.record(&name), value.into_bytes()),
                None => rows.delete(keys.record(&name)),
            }
        }
        Ok(true)
    }
}

pub fn read(
    view: &dyn StateView,
    space: KeySpace,
    tenant: TenantId,
    query: &ManifestQuery,
) -> io::Result<ManifestPage> {
    let keys = ManifestKeys(space, tenant);
    let mut page = ManifestPage {
        head: decode(view.get(&keys.head())?)?.unwrap_or_default(),
        records: ManifestRecords::new(),
        is_complete: true,
    };
    match query {
        ManifestQuery::Head => {}
        ManifestQuery::ChangedSince(since) => match changed(view, keys, *since, page.head.revision)? {
            Some(records) => page.records = records,
            None => page.is_complete = false,
        },
        ManifestQuery::After(name) => {
            let KeyRange { from, to } = space.range_with(RowKind::ManifestRecord, &[&tenant.0.to_be_bytes()]);
            let mut bytes = 0;
            view.scan(&keys.record(&format!("{name}\0")), &to, &mut |key, value| {
                page.records.insert(text(&key[from.len()..]), Some(text(value)));
                bytes += key.len() + value.len();
                bytes < PAGE_BYTES_MAX
            })?;
            page.is_complete = bytes < PAGE_BYTES_MAX;
        }
    }
    Ok(page)
}

/// `None` if the changes are no longer known or exceed a page.
fn changed(view: &dyn StateView, keys: ManifestKeys, since: u64, current: u64) -> io::Result<Option<ManifestRecords>> {
    let (mut records, mut bytes) = (ManifestRecords::new(), 0);
    for revision in since..current {
        let Some(names) = decode::<Vec<String>>(view.get(&keys.change(revision + 1))?)? else {
            return Ok(None);
        };
        records.extend(names.into_iter().map(|name| (name, None)));
    }
    for (name, value) in &mut records {
        *value = view.get(&keys.record(name))?.map(|bytes| text(&bytes));
        bytes += name.len() + value.as_ref().map_or(0, String::len);
        if bytes > PAGE_BYTES_MAX {
            return Ok(None);
        }
    }
    Ok((since <= current).then_some(records))
}

#[derive(Clone, Copy)]
struct ManifestKeys(KeySpace, TenantId);

impl ManifestKeys {
    fn key(self, kind: RowKind, rest: &[u8]) -> Vec<u8> {
        self.0.key_with(kind, &[&self.1 .0.to_be_bytes(), rest])
    }

    fn head(self) -> Vec<u8> {
        self.key(RowKind::ManifestHead, b"")
    }

    fn record(self, name: &str) -> Vec<u8> {
        self.key(RowKind::ManifestRecord, name.as_bytes())
    }

    fn change(self, revision: u64) -> Vec<u8> {
        self.key(RowKind::ManifestChange, &revision.to_be_bytes())
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn decode<T: DeserializeOwned>(row: Option<Vec<u8>>) -> io::Result<Option<T>> {
    let decoded = row.map(|bytes| codec::decode(&bytes)).transpose();
    decoded.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "failed to decode an archive manifest"))
}
