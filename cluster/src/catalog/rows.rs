//! Helpers for catalog entries that are stored one per row, so that a change writes only the affected rows.

use std::io;

use actors::wire::codec;
use serde::de::DeserializeOwned;

use crate::keys::KeyRange;
use crate::raft::machine::{GroupShared, RowWriter};
use crate::state_kinds::RowKind;
use crate::storage::StateStore;

pub(super) fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

/// Reads one row, or the default value if it is missing.
pub(super) fn read<T: DeserializeOwned + Default>(shared: &GroupShared, kind: RowKind) -> io::Result<T> {
    read_named(shared, kind, &[])
}

/// Like [`read`], for one of several rows of a kind.
pub(super) fn read_named<T: DeserializeOwned + Default>(
    shared: &GroupShared,
    kind: RowKind,
    name: &[u8],
) -> io::Result<T> {
    read_key(&*shared.store, &shared.space().key_with(kind, &[name]))
}

/// Like [`read`], for a group that may not be open.
pub(super) fn read_key<T: DeserializeOwned + Default>(store: &dyn StateStore, key: &[u8]) -> io::Result<T> {
    match store.get(key)? {
        Some(bytes) => codec::decode(&bytes).map_err(invalid),
        None => Ok(T::default()),
    }
}

/// Calls `visit` with the decoded key suffix and value of every row of a kind whose name starts with `prefix`.
pub(super) fn for_each<K: DeserializeOwned, V: DeserializeOwned>(
    shared: &GroupShared,
    kind: RowKind,
    prefix: &[u8],
    visit: impl FnMut(K, V),
) -> io::Result<()> {
    scan(&*shared.store, shared.space().range_with(kind, &[prefix]), visit)
}

/// Like [`for_each`], for a group that may not be open. The range must cover one key prefix.
pub(super) fn scan<K: DeserializeOwned, V: DeserializeOwned>(
    store: &dyn StateStore,
    KeyRange { from, to }: KeyRange,
    mut visit: impl FnMut(K, V),
) -> io::Result<()> {
    let mut failed = None;
    store.view().scan(&from, &to, &mut |key, value| {
        let name = &key[from.len()..];
        match (codec::decode(name), codec::decode(value)) {
            (Ok(name), Ok(value)) => {
                visit(name, value);
                true
            }
            (Err(error), _) | (_, Err(error)) => {
                failed = Some(invalid(error));
                false
            }
        }
    })?;
    failed.map_or(Ok(()), Err)
}

/// Writes a row, or deletes it if `value` is `None`.
pub(super) fn put(kind: RowKind, name: &[u8], value: Option<Vec<u8>>, rows: &mut RowWriter<'_>) {
    let key = rows.space.key_with(kind, &[name]);
    match value {
        Some(value) => rows.put(key, value),
        None => rows.delete(key),
    }
}
