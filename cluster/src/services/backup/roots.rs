//! Determines which root keys are required to use the rows of a backup.

use std::collections::BTreeSet;
use std::io;

use actors::device::{DeviceCredentials, RootId, SecretKey};
use actors::wire::codec;
use serde::de::DeserializeOwned;

use super::{BackupRow, PlainLogEntry};
use crate::catalog::{
    AccessControl, Catalog, CatalogCommand, Definition, DefinitionKey, DefinitionKind, EnrollmentGroup,
};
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
        InRewrap::DeviceCaKeys => {
            // Only a kind that this version does not know fails to decode.
            let at = kind.strip_prefix(key).and_then(|at| decode::<DefinitionKey>(at).ok());
            if matches!(at, Some((_, DefinitionKind::DeviceCa, _))) {
                let ca: DeviceCaKeys = serde_json::from_str(&decode::<Definition>(value)?.text)?;
                [ca.data_key, ca.serial_key].iter().flatten().for_each(add_root);
            }
        }
        InRewrap::NoKeys => {}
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

/// The wrapped members of a device CA's definition.
#[derive(serde::Deserialize)]
struct DeviceCaKeys {
    data_key: Option<SecretKey>,
    serial_key: Option<SecretKey>,
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> io::Result<T> {
    codec::decode(value).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}

#[cfg(test)]
mod tests {
    use actors::id::TenantId;
    use actors::time::Timestamp;

    use super::*;
    use crate::keys::{KeySpace, GENERATION_PREFIX_LEN};

    #[test]
    fn the_keys_of_a_device_ca_require_their_root_keys() {
        let wrapped = |root| SecretKey([&b"hfk1"[..], &[root; 8], &[0; 32 + 12 + 32 + 16]].concat());
        let definition = Definition {
            revision: 1,
            text: serde_json::json!({ "data_key": wrapped(1), "serial_key": wrapped(2) }).to_string(),
            changed: Timestamp(0),
            changed_by: String::new(),
        };
        let space = KeySpace {
            shard: actors::id::ShardId::CATALOG,
            generation: 1,
        };
        for (kind, expected) in [(DefinitionKind::DeviceCa, &[1, 2][..]), (DefinitionKind::Table, &[])] {
            let key = space.key_with(RowKind::Definition, &[&codec::encode(&(TenantId(1), kind, "ca"))]);
            let mut roots = BTreeSet::new();
            let row = (key[GENERATION_PREFIX_LEN..].to_vec(), codec::encode(&definition));
            roots_of(&row, &mut roots).unwrap();
            assert_eq!(roots, expected.iter().map(|root| RootId([*root; 8])).collect());
        }
    }
}
