//! Lookups are confined to their tenant, follow every change, and use bounded memory.

use cluster::catalog::{DefinitionChange, DefinitionKind, DefinitionType as _};
use futures::FutureExt as _;

use super::*;
use crate::cache::{ProfileCache, ENTRIES_MAX};

fn source(description: &str) -> String {
    format!("description = \"{description}\"\n[[publish]]\ntopic = \"a/#\"\nto = \"ignore\"\n")
}

fn put(all: &mut Definitions, tenant: u32, name: &str, description: &str) {
    let draft = ProfileSource::draft(name, &source(description)).unwrap();
    all.apply(draft.into_change(TenantId(tenant), None)).unwrap();
}

#[test]
fn a_tenant_finds_only_its_own_and_the_built_in_profiles() {
    let mut all = Definitions::default();
    put(&mut all, 1, "plug", "first");
    put(&mut all, 2, "plug", "second");
    let found = |tenant, name| find(&all, TenantId(tenant), name);
    assert_eq!(found(1, "plug").unwrap().description(), "first");
    assert_eq!(found(2, "plug").unwrap().description(), "second");
    assert_eq!(
        found(3, "plug").unwrap_err(),
        ProfileLookupError::Unknown("plug".into())
    );
    assert!(found(3, "generic").is_ok());
    assert!(ProfileSource::draft("generic", &source("mine")).is_err());
}

#[test]
fn a_reused_revision_does_not_return_the_earlier_profile() {
    for description in ["before the restore", "after the restore"] {
        let mut all = Definitions::default();
        put(&mut all, 4, "plug", description);
        assert_eq!(find(&all, TenantId(4), "plug").unwrap().description(), description);
    }
}

#[test]
fn the_catalog_holds_the_largest_source_even_if_json_escapes_all_of_it() {
    let mut text = source("large");
    text.push_str(&"\n".repeat(node_profiles::SOURCE_BYTES_MAX - text.len()));
    let change = ProfileSource::draft("large", &text).unwrap();
    assert_eq!(
        Definitions::default().validate(&change.into_change(TenantId(1), None)),
        Ok(())
    );
}

#[test]
fn the_cache_keeps_the_recently_used_profiles() {
    let (cache, mut all) = (ProfileCache::new(), Definitions::default());
    let tenants = 1..=ENTRIES_MAX as u32 + 1;
    tenants.clone().for_each(|tenant| put(&mut all, tenant, "plug", "any"));
    let compiled = |tenant| cache.compiled(&all.find(TenantId(tenant), "plug").unwrap()).unwrap();
    let (busy, idle) = (compiled(1), compiled(2));
    for tenant in tenants.skip(2) {
        compiled(tenant);
        assert!(Arc::ptr_eq(&busy, &compiled(1)));
    }
    assert!(!Arc::ptr_eq(&idle, &compiled(2)));
}

#[test]
fn a_watch_reports_only_the_changes_of_its_profile() {
    let (sender, receiver) = tokio::sync::watch::channel(Arc::<Definitions>::default());
    let change = |edit: &dyn Fn(&mut Definitions)| sender.send_modify(|all| edit(Arc::make_mut(all)));
    let has_changed = |watch: &mut ProfileWatch| watch.changed().now_or_never().is_some();
    let mut built_in = ProfileWatch::new(receiver.clone(), TenantId(5), "generic");
    let mut watch = ProfileWatch::new(receiver, TenantId(5), "plug");
    assert!(watch.get().is_err());

    change(&|all| put(all, 5, "plug", "first"));
    assert!(has_changed(&mut watch) && !has_changed(&mut watch));
    assert_eq!(watch.get().unwrap().description(), "first");

    change(&|all| put(all, 5, "other", "first"));
    change(&|all| put(all, 6, "plug", "second"));
    assert!(!has_changed(&mut watch));

    let at = ProfileSource::key(TenantId(5), "plug");
    assert_eq!(at.1, DefinitionKind::Profile);
    change(&|all| drop(all.apply(DefinitionChange::put(at.clone(), "{}".into(), None))));
    assert!(has_changed(&mut watch));
    assert!(matches!(watch.get(), Err(ProfileLookupError::Unreadable { .. })));

    change(&|all| drop(all.apply(DefinitionChange::Remove { at: at.clone() })));
    assert!(has_changed(&mut watch));
    assert!(matches!(watch.get(), Err(ProfileLookupError::Unknown(_))));
    assert!(!has_changed(&mut built_in) && built_in.get().is_ok());
}
