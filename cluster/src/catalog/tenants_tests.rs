//! Tests for tenant validation and lookup.

use super::*;

fn settings(hosts: &[&str], id_scope: Option<&str>) -> TenantSettings {
    TenantSettings {
        hosts: Some(hosts.iter().map(ToString::to_string).collect()),
        id_scope: Some(id_scope.map(str::to_owned)),
        ..TenantSettings::default()
    }
}

fn create(name: &str, settings: TenantSettings) -> TenantChange {
    TenantChange::Create {
        name: name.to_owned(),
        settings,
        at: Timestamp(7),
    }
}

fn set(name: &str, settings: TenantSettings, if_version: Option<u64>) -> TenantChange {
    TenantChange::Set {
        name: name.to_owned(),
        settings,
        if_version,
        at: Timestamp(9),
    }
}

#[test]
fn default_tenant_exists_and_ids_are_unique() {
    let mut tenants = Tenants::default();
    assert_eq!(
        tenants.by_name(DEFAULT).map(|tenant| tenant.id),
        Some(TenantId::DEFAULT)
    );
    assert!(tenants.is_enabled(TenantId::DEFAULT) && !tenants.is_enabled(TenantId(2)));
    assert!(tenants.apply(&create("acme", TenantSettings::default())));
    assert!(tenants.apply(&create("zeta", TenantSettings::default())));
    let numbers: Vec<u32> = tenants.all().map(|tenant| tenant.id.0).collect();
    assert_eq!(numbers, [2, 1, 3], "sorted by name");
    assert!(!tenants.apply(&create("acme", TenantSettings::default())));
    assert!(!tenants.apply(&create(DEFAULT, TenantSettings::default())));
    assert_eq!(tenants.version, 2);
}

#[test]
fn host_and_scope_map_to_one_tenant() {
    let mut tenants = Tenants::default();
    assert!(tenants.apply(&create(
        "acme",
        settings(&["acme.test", "www.acme.test"], Some("0neACME"))
    )));
    let name = |tenant: Option<&TenantRecord>| tenant.map(|tenant| tenant.name.clone());
    assert_eq!(name(tenants.by_host("ACME.test")).as_deref(), Some("acme"));
    assert_eq!(name(tenants.by_id_scope("0neACME")).as_deref(), Some("acme"));
    assert_eq!(
        name(tenants.by_id_scope("0neacme")),
        None,
        "id scopes are case-sensitive"
    );
    assert_eq!(name(tenants.by_host("test")), None);
    // Host names and id scopes are unique, and a rejected change has no effect.
    let before = tenants.clone();
    for taken in [settings(&["acme.test"], None), settings(&["z.test"], Some("0neACME"))] {
        assert!(matches!(
            tenants.with_change(&create("zeta", taken.clone())),
            Err(TenantRefusal::Taken(_))
        ));
        assert!(!tenants.apply(&create("zeta", taken)));
    }
    assert_eq!(tenants, before);
    // Released host names and id scopes can be reused.
    assert!(tenants.apply(&set("acme", settings(&["www.acme.test"], None), None)));
    assert!(tenants.apply(&create("zeta", settings(&["acme.test"], Some("0neACME")))));
    assert_eq!(name(tenants.by_host("acme.test")).as_deref(), Some("zeta"));
}

#[test]
fn update_is_partial_and_conditional() {
    let mut tenants = Tenants::default();
    assert!(tenants.apply(&create("acme", settings(&["acme.test"], None))));
    let version = tenants.by_name("acme").map(|tenant| tenant.version);
    let off = TenantSettings {
        enabled: Some(false),
        ..TenantSettings::default()
    };
    assert_eq!(
        tenants.with_change(&set("acme", off.clone(), Some(99))),
        Err(TenantRefusal::Stale("acme".into()))
    );
    assert!(tenants.apply(&set("acme", off.clone(), version)));
    let acme = tenants.by_name("acme").cloned().expect("tenant exists");
    assert_eq!(
        (acme.enabled, acme.hosts.as_slice()),
        (false, &["acme.test".to_owned()][..])
    );
    assert_eq!((acme.created, acme.updated), (Timestamp(7), Timestamp(9)));
    assert!(!tenants.is_enabled(acme.id));
    let missing = tenants.with_change(&set("nobody", off, None));
    assert_eq!(missing, Err(TenantRefusal::Missing("nobody".into())));
}

/// A peer must not be able to store oversized or invalid names.
#[test]
fn invalid_names_are_rejected() {
    let long = "x".repeat(NAME_BYTES_MAX + 1);
    for name in ["", "Acme", "2acme", "a/b", "a.b", "a b", "-a", "a-", &long, "ä"] {
        let refused = Tenants::default().with_change(&create(name, TenantSettings::default()));
        assert!(matches!(refused, Err(TenantRefusal::Invalid(_))), "{name}");
    }
    let long = format!("{}.test", "x".repeat(64));
    for host in [
        "",
        ".",
        "a..b",
        "A.test",
        "a.test:8883",
        "a/b",
        "-a.test",
        "*.test",
        &long,
    ] {
        let refused = Tenants::default().with_change(&create("acme", settings(&[host], None)));
        assert!(matches!(refused, Err(TenantRefusal::Invalid(_))), "{host}");
    }
    for (hosts, scope) in [(&["a.test"][..], "a/b"), (&["a.test"], ""), (&[], "0neACME")] {
        let refused = Tenants::default().with_change(&create("acme", settings(hosts, Some(scope))));
        assert!(matches!(refused, Err(TenantRefusal::Invalid(_))), "{scope}");
    }
    let many: Vec<String> = (0..=HOSTS_MAX).map(|n| format!("h{n}.test")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    let refused = Tenants::default().with_change(&create("acme", settings(&many, None)));
    assert!(matches!(refused, Err(TenantRefusal::Invalid(_))));
    let twice = Tenants::default().with_change(&create("acme", settings(&["a.test", "a.test"], None)));
    assert!(matches!(twice, Err(TenantRefusal::Taken(_))));
}

#[test]
fn tenant_limit_is_enforced() {
    let mut tenants = Tenants::default();
    for number in 1..TENANTS_MAX {
        assert!(tenants.apply(&create(&format!("t{number}"), TenantSettings::default())));
    }
    let refused = tenants.with_change(&create("one-more", TenantSettings::default()));
    assert!(matches!(refused, Err(TenantRefusal::Taken(_))));
}

#[test]
fn temporary_tenants_use_neither_the_ids_nor_the_limit_of_real_ones() {
    let mut tenants = Tenants::default();
    tenants.number_from(10_000);
    for number in 0..TENANTS_MAX {
        tenants = tenants.with_temporary(&format!("test-{number}"), Timestamp(7)).unwrap();
    }
    assert!(tenants.with_temporary("test-more", Timestamp(7)).is_err());
    assert!(tenants.apply(&create("acme", TenantSettings::default())));
    let real: Vec<u32> = tenants
        .all()
        .filter(|it| !it.id.is_temporary())
        .map(|it| it.id.0)
        .collect();
    assert_eq!(real, [10_000, TenantId::DEFAULT.0]);

    let first = tenants.by_name("test-0").unwrap().id;
    tenants.remove(first);
    let tenants = tenants.with_temporary("test-0", Timestamp(8)).unwrap();
    assert_ne!(tenants.by_name("test-0").unwrap().id, first);
}
