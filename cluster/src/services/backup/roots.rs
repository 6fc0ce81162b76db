//! Determines which root keys are required to use the rows of a backup.

use std::collections::BTreeSet;
use std::io;

use actors::device::{DeviceCredentials, RootId, SecretKey};
use actors::wire::codec;
use serde::de::DeserializeOwned;

use super::{BackupRow, PlainLogEntry};
use crate::catalog::{AccessControl, Catalog, CatalogCommand, EnrollmentGroup};
use crate::payload::PAYLOAD_APP;
use crate::state_kinds::{InRewrap, RowKind};

/// Adds the root keys that wrap the keys in this row to `roots`.
pub fn roots_of((key, value): &BackupRow, roots: &mut BTreeSet<RootId>) -> io::Result<()> {
    let Some(kind) = RowKind::of_name(key) else {
        return Ok(());
    };
    let mut add_root = |key: &SecretKey| roots.extend(key.wrapped().map(|wrapped| wrapped.root));
    match kind.lifecycle().rewrap {
        InRewrap::DeviceKeys => {
            let (state, _) = crate::shard::rows::decode_core(value)?;
            let credentials = state
                .registration
                .as_ref()
                .and_then(|registration| registration.credentials.as_deref());
            credentials
                .and_then(DeviceCredentials::keys)
                .into_iter()
                .flatten()
                .for_each(add_root);
        }
        InRewrap::PolicyKeys => {
            let access: AccessControl = decode(value)?;
            let policies = access.policies.values();
            policies
                .flat_map(|policy| [&policy.primary, &policy.secondary])
                .for_each(add_root);
        }
        InRewrap::EnrollmentKeys => {
            let group: EnrollmentGroup = decode(value)?;
            add_root(&group.primary);
            add_root(&group.secondary);
        }
        InRewrap::InlineEnrollmentKeys => {
            let catalog: Catalog = decode(value)?;
            let groups = catalog.enrollments.values();
            groups
                .flat_map(|group| [&group.primary, &group.secondary])
                .for_each(&mut add_root);
        }
        InRewrap::ActiveRoot => roots.extend(decode::<Option<RootId>>(value)?),
        // The declaration of definitions lists the device CA as a gap.
        InRewrap::DeviceCaKeys | InRewrap::NoKeys => {}
    }
    Ok(())
}

/// The root key that wraps new keys, if this catalog row names it.
pub fn active_root_in_row((key, value): &BackupRow) -> Option<RootId> {
    RowKind::RootKey.strip_prefix(key)?;
    decode(value).ok()?
}

/// The root key that wraps new keys from this catalog log entry on, if the entry changes it.
pub fn active_root_in_entry(entry: &PlainLogEntry) -> Option<RootId> {
    let command = entry.payload.as_ref()?.strip_prefix(&[PAYLOAD_APP])?;
    match decode::<CatalogCommand>(command).ok()? {
        CatalogCommand::UseRoot(root) => Some(root),
        _ => None,
    }
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> io::Result<T> {
    codec::decode(value).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}
