//! Reads and writes API tokens and enrollment groups (`docs/internals/adr/0114`).
//!
//! From [`Level::CREDENTIAL_ROWS`] on, each has its own row. Below that level, they are part of the access row and the
//! catalog row.

use std::io;

use actors::level::Level;
use actors::wire::codec;

use super::{rows, AccessControl, Catalog, CatalogApply};
use crate::keys::KeySpace;
use crate::raft::machine::RowWriter;
use crate::state_kinds::RowKind;
use crate::storage::StateStore;

pub(super) fn read_access(store: &dyn StateStore, space: KeySpace) -> io::Result<AccessControl> {
    let mut access: AccessControl = rows::read_key(store, &space.key(RowKind::Access))?;
    rows::scan(store, space.range(RowKind::ApiToken), |id, token| {
        access.tokens.insert_written(id, token);
    })?;
    Ok(access)
}

pub(super) fn read_catalog(store: &dyn StateStore, space: KeySpace) -> io::Result<Catalog> {
    let mut catalog: Catalog = rows::read_key(store, &space.key(RowKind::Catalog))?;
    rows::scan(store, space.range(RowKind::EnrollmentGroup), |key, group| {
        catalog.enrollments.insert_written(key, group);
    })?;
    Ok(catalog)
}

impl CatalogApply {
    /// Activates a higher level, and converts the rows to its layout in the same log entry.
    pub(super) fn raise_level(&mut self, level: Level, rows: &mut RowWriter<'_>) {
        let previous = std::mem::replace(&mut self.level, level);
        rows.put(rows.space.key(RowKind::FeatureLevel), codec::encode(&level));
        if previous < Level::CREDENTIAL_ROWS && level >= Level::CREDENTIAL_ROWS {
            // Inserting an entry marks it as unwritten.
            for (id, token) in std::mem::take(&mut self.access.tokens).iter() {
                self.access.tokens.insert(id.clone(), token.clone());
            }
            for (key, group) in std::mem::take(&mut self.catalog.enrollments).iter() {
                self.catalog.enrollments.insert(key.clone(), group.clone());
            }
            self.write_access_rows(rows);
            self.write_catalog_rows(rows);
        }
    }

    pub(super) fn write_access_rows(&mut self, rows: &mut RowWriter<'_>) {
        let unwritten = self.access.tokens.take_unwritten();
        let mut head = self.access.clone();
        if self.level >= Level::CREDENTIAL_ROWS {
            let tokens = std::mem::take(&mut head.tokens);
            for id in unwritten {
                let token = tokens.get(&id).map(codec::encode);
                rows::put(RowKind::ApiToken, &codec::encode(&id), token, rows);
            }
        }
        rows.put(rows.space.key(RowKind::Access), codec::encode(&head));
    }

    pub(super) fn write_catalog_rows(&mut self, rows: &mut RowWriter<'_>) {
        let unwritten = self.catalog.enrollments.take_unwritten();
        let mut head = self.catalog.clone();
        if self.level >= Level::CREDENTIAL_ROWS {
            let groups = std::mem::take(&mut head.enrollments);
            for key in unwritten {
                let group = groups.get(&key).map(codec::encode);
                rows::put(RowKind::EnrollmentGroup, &codec::encode(&key), group, rows);
            }
        }
        rows.put(rows.space.key(RowKind::Catalog), codec::encode(&head));
    }
}

#[cfg(test)]
#[path = "credential_rows_tests.rs"]
mod tests;
