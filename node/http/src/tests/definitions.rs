//! Stored definitions that this version cannot parse are reported, and can be replaced and deleted. A node with a
//! stale catalog does not report a definition as missing.

use std::sync::atomic::Ordering;

use actors::id::TenantId;
use cluster::catalog::{DefinitionChange, DefinitionKind, DefinitionType, Definitions};

use super::test_server;

const NAME: &str = node_est::ca::DeviceCa::NAME;

fn unreadable(kind: DefinitionKind) -> Definitions {
    let mut all = Definitions::default();
    let at = (TenantId::DEFAULT, kind, NAME.to_owned());
    all.apply(DefinitionChange::put(at, r#""s3cret""#.to_owned(), None))
        .unwrap();
    all
}

#[test]
fn unreadable_text_is_an_error_instead_of_a_default() {
    fn check<T: DefinitionType>() {
        let stored = unreadable(T::KIND).find::<T>(TenantId::DEFAULT, NAME).unwrap();
        let error = stored.read().map(drop).unwrap_err().to_string();
        let start = format!("failed to read {} {NAME}: ", T::KIND.name());
        assert!(error.starts_with(&start), "{error}");
        assert!(!(T::KIND.has_secret() && error.contains("s3cret")), "{error}");
    }
    check::<node_routes::definition::ParsedRoute>();
    check::<Option<actors::rules::Rule>>();
    check::<actors::rules::LookupTable>();
    check::<actors::restore::RestoreState>();
    check::<node_archive::RetentionPolicy>();
    check::<node_regions::Conflict>();
    check::<node_auth::provisioning::allocation::Allocation>();
    check::<actors::edge::EdgeOptions>();
    check::<node_est::ca::DeviceCa>();
    check::<actors::payload::PayloadDecoder>();
    check::<node_profile_catalog::ProfileSource>();
    check::<cluster::slo::Objective>();
}

#[actix_web::test]
async fn unreadable_definitions_are_reported_and_can_be_replaced_or_deleted() {
    use DefinitionKind::*;
    let server = test_server();
    // The status of a read and a replacement, where the fake cluster supports them.
    for (kind, collection, status, replacement) in [
        (Rule, "/rules", Some(200), Some(r#"{"raise":"body.t > 1"}"#)),
        (Decoder, "/decoders", Some(500), Some(r#"{"format":"cbor"}"#)),
        (
            Dashboard,
            "/dashboards",
            Some(500),
            Some(r#"{"title":"a","panels":[]}"#),
        ),
        (Profile, "/profiles", None, Some(r#"{"source":"unmatched = 'store'"}"#)),
        (RetentionPolicy, "/retention-policies", Some(500), None),
        (DeviceCa, "", Some(500), None),
        (Table, "/tables", None, Some(r#"[{"limit":1}]"#)),
        (Route, "/routes", None, None),
        (Model, "/models", None, None),
        (Slo, "/slos", None, None),
    ] {
        let path = format!("{collection}/{NAME}");
        let store = || *server.fake.definitions.lock().unwrap() = unreadable(kind);
        store();
        if let Some(status) = status {
            let text = server.get(&path).await.expect(status).text;
            assert!(text.contains("replace or delete it"), "{path}: {text}");
        }
        if matches!(kind, Rule | Decoder | Dashboard | Table | Model | Profile) {
            server.get(collection).await.expect(200);
        }
        if let Some(body) = replacement {
            server.send_json("PUT", &path, body).await.expect(200);
            server.get(&path).await.expect(200);
            store();
        }
        server.send_json("DELETE", &path, "").await.expect(204);
        assert_eq!(server.get(&path).await.status, 404, "{path}");
    }
}

#[actix_web::test]
async fn stale_catalog_does_not_report_a_definition_as_missing() {
    let server = test_server();
    server.fake.behind.store(true, Ordering::Relaxed);
    for collection in [
        "dashboards",
        "decoders",
        "models",
        "profiles",
        "routes",
        "rules",
        "slos",
        "tables",
    ] {
        let path = format!("/{collection}/{NAME}");
        assert_eq!(server.get(&path).await.status, 503, "{path}");
    }
}
