//! Tests the stored layout of tokens and enrollment groups, its migration, and the limits of each level.

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::device::SecretKey;
use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;

use super::*;
use crate::background::BackgroundWorker;
use crate::catalog::{
    AccessChange, ApiToken, CatalogCommand, DefinitionChange, DefinitionKind, EnrollmentGroup, Reprovision,
};
use crate::raft::machine::GroupShared;
use crate::storage::memory::MemoryState;
use crate::storage::StateOp;

fn open(level: Level) -> CatalogApply {
    let worker = Arc::new(BackgroundWorker::without_thread().0);
    let store = Arc::new(MemoryState::new());
    let shared = GroupShared::open(ShardId::CATALOG, store, worker.clone(), worker).unwrap();
    let mut state = CatalogApply::open(Arc::new(shared)).unwrap().0;
    apply(&mut state, CatalogCommand::RaiseLevel(level)).unwrap();
    state
}

/// Returns the number of bytes written, or `None` if the command was rejected.
fn apply(state: &mut CatalogApply, command: CatalogCommand) -> Option<usize> {
    let mut is_accepted = false;
    let batch = RowWriter::collect(state.shared.space(), |rows| {
        is_accepted = state.change(command, rows)?;
        Ok(())
    })
    .unwrap();
    let sizes = batch.ops.iter().map(|op| match op {
        StateOp::Put { value, .. } => value.len(),
        _ => 0,
    });
    let bytes: usize = sizes.sum();
    state.shared.write(batch).unwrap();
    is_accepted.then_some(bytes)
}

fn assert_survives_restart(state: &CatalogApply) {
    let reopened = CatalogApply::open(state.shared()).unwrap().0;
    assert!(reopened.access == state.access && reopened.catalog == state.catalog);
}

fn token_id(tenant: u32, number: u32) -> String {
    format!("{number:06x}{tenant:06x}")
}

fn add_token(tenant: u32, number: u32, created: u64) -> CatalogCommand {
    CatalogCommand::Access(AccessChange::AddToken {
        id: token_id(tenant, number),
        token: ApiToken {
            hash: [7; 32],
            name: "ci".into(),
            tenant: Some(TenantId(tenant)),
            role: "developer".into(),
            scopes: Vec::new(),
            created: Timestamp(created),
            created_by: "config".into(),
            expires: Timestamp(created + 10),
        },
    })
}

fn add_group(tenant: u32) -> CatalogCommand {
    CatalogCommand::PutEnrollment {
        tenant: TenantId(tenant),
        id: "meters".into(),
        group: Box::new(EnrollmentGroup {
            primary: SecretKey(vec![1; 16]),
            secondary: SecretKey(vec![2; 16]),
            enabled: true,
            quarantine: false,
            reprovision: Reprovision::Keep,
            desired: "{}".into(),
            tags: "{}".into(),
            version: 0,
            created: Timestamp(0),
            updated: Timestamp(0),
            authorities: Vec::new(),
        }),
        if_version: None,
    }
}

#[test]
fn a_thousand_tenants_fit_and_no_change_writes_more_than_its_entry() {
    let mut state = open(Level::CREDENTIAL_ROWS);
    for tenant in 1..=1_000 {
        let tokens = (0..11).map(|number| add_token(tenant, number, 0));
        let routes = ["a", "b", "c"].map(|name| {
            let key = (TenantId(tenant), DefinitionKind::Route, name.to_owned());
            CatalogCommand::Definitions(Box::new(DefinitionChange::put(key, "{}".into(), None)))
        });
        let id = token_id(tenant, 0);
        let revoke = CatalogCommand::Access(AccessChange::RevokeToken { id });
        for command in tokens.chain(routes).chain([add_group(tenant), revoke]) {
            assert!(apply(&mut state, command).unwrap() < 512);
        }
    }
    assert_survives_restart(&state);
    let snapshot = state.snapshot();
    // Tenant 1 may also have the record of the default tenant.
    for tenant in 2..=1_000 {
        assert_eq!(snapshot.documents(TenantId(tenant), 0).len(), 10 + 3 + 1);
    }
}

#[test]
fn level_2_keeps_its_limits_and_layout_until_the_level_is_raised() {
    let mut state = open(Level(2));
    for tenant in 1..=901 {
        assert_eq!(apply(&mut state, add_token(tenant, 0, 0)).is_some(), tenant <= 900);
        assert_eq!(apply(&mut state, add_group(tenant)).is_some(), tenant <= 500);
    }
    let inline = |state: &CatalogApply| {
        let access: (u64, BTreeMap<String, ApiToken>, Vec<u8>) = rows::read(&state.shared, RowKind::Access).unwrap();
        let catalog: Catalog = rows::read(&state.shared, RowKind::Catalog).unwrap();
        (access.1.len(), catalog.enrollments.len())
    };
    assert_eq!(inline(&state), (900, 500));
    assert_survives_restart(&state);

    let before = state.snapshot();
    apply(&mut state, CatalogCommand::RaiseLevel(Level::CREDENTIAL_ROWS)).unwrap();
    assert_eq!(inline(&state), (0, 0));
    assert!(*before.access == state.access && *before.catalog == state.catalog);
    assert_survives_restart(&state);
    apply(&mut state, add_token(901, 0, 0)).unwrap();
    apply(&mut state, add_group(901)).unwrap();
}

#[test]
fn evicted_tokens_and_deleted_groups_do_not_return() {
    let mut state = open(Level::CREDENTIAL_ROWS);
    for number in 0..=100 {
        assert_eq!(apply(&mut state, add_token(7, number, 0)).is_some(), number < 100);
    }
    apply(&mut state, add_token(7, 100, 10)).unwrap();
    apply(&mut state, add_group(7)).unwrap();
    let delete = CatalogCommand::DropEnrollment {
        tenant: TenantId(7),
        id: "meters".into(),
    };
    apply(&mut state, delete).unwrap();
    assert_eq!((state.access.tokens.len(), state.catalog.enrollments.len()), (1, 0));
    assert_survives_restart(&state);
}
