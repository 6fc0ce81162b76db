//! Helpers for catalog entries that are stored one per row, so that a change writes only the affected rows.

use std::io;

use actors::wire::codec;
use serde::de::DeserializeOwned;

use crate::keys::{self, KeyRange};
use crate::raft::machine::{GroupShared, RowWriter};

pub(super) fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

/// Reads one row, or the default value if it is missing.
pub(super) fn read<T: DeserializeOwned + Default>(shared: &GroupShared, row: &[u8]) -> io::Result<T> {
    match shared.store.get(&shared.space().extra(row))? {
        Some(bytes) => codec::decode(&bytes).map_err(invalid),
        None => Ok(T::default()),
    }
}

/// Calls `visit` with the decoded key suffix and value of every row whose name starts with `prefix`.
pub(super) fn for_each<K: DeserializeOwned, V: DeserializeOwned>(
    shared: &GroupShared,
    prefix: &[u8],
    mut visit: impl FnMut(K, V),
) -> io::Result<()> {
    let KeyRange { from, to } = shared.space().extras(prefix);
    let mut failed = None;
    shared.store.view().scan(&from, &to, &mut |key, value| {
        let name = keys::after_extra(key, prefix).unwrap_or_default();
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
pub(super) fn put(name: &[u8], value: Option<Vec<u8>>, rows: &mut RowWriter<'_>) {
    let key = rows.space.extra(name);
    match value {
        Some(value) => rows.put(key, value),
        None => rows.delete(key),
    }
}
