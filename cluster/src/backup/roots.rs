//! Which root keys the rows of a backup are useless without.

use std::collections::BTreeSet;
use std::io;

use actors::device::{Credentials, DeviceState, Key, RootId};
use actors::wire::codec;
use serde::de::DeserializeOwned;

use super::{Logged, Row};
use crate::catalog::{Access, Catalog, CatalogCommand, ACCESS_ROW, ROOT_ROW, ROW};
use crate::raft::machine::PAYLOAD_APP;
use crate::storage::keys::{DEVICE, EXTRA};

/// Adds the root keys by which keys in this row are wrapped.
///
/// # Errors
/// The row holds damaged bytes.
pub fn roots_of((key, value): &Row, found: &mut BTreeSet<RootId>) -> io::Result<()> {
    let Some((kind, name)) = key.split_first() else {
        return Ok(());
    };
    let mut keep = |key: &Key| found.extend(key.wrapped().map(|wrapped| wrapped.root));
    match (*kind, name) {
        (DEVICE, _) => {
            let state: DeviceState = read(value)?;
            let credentials = state
                .registration
                .as_ref()
                .and_then(|registration| registration.credentials.as_deref());
            if let Some(Credentials::Keys { primary, secondary }) = credentials {
                [primary, secondary].into_iter().for_each(keep);
            }
        }
        (EXTRA, ACCESS_ROW) => {
            let access: Access = read(value)?;
            let policies = access.policies.values();
            policies
                .flat_map(|policy| [&policy.primary, &policy.secondary])
                .for_each(keep);
        }
        (EXTRA, ROW) => {
            let catalog: Catalog = read(value)?;
            let groups = catalog.enrollments.values();
            groups
                .flat_map(|group| [&group.primary, &group.secondary])
                .for_each(&mut keep);
        }
        (EXTRA, ROOT_ROW) => found.extend(read::<Option<RootId>>(value)?),
        _ => {}
    }
    Ok(())
}

/// The root key that wraps new keys, if this row of the catalog names it.
pub fn active_root_in_row((key, value): &Row) -> Option<RootId> {
    match key.split_first()? {
        (&EXTRA, ROOT_ROW) => read(value).ok()?,
        _ => None,
    }
}

/// The root key that wraps new keys from this entry of the catalog's log on, if the entry changes it.
pub fn active_root_in_entry(entry: &Logged) -> Option<RootId> {
    let command = entry.payload.as_ref()?.strip_prefix(&[PAYLOAD_APP])?;
    match read::<CatalogCommand>(command).ok()? {
        CatalogCommand::UseRoot(root) => Some(root),
        _ => None,
    }
}

fn read<T: DeserializeOwned>(value: &[u8]) -> io::Result<T> {
    codec::decode(value).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}
