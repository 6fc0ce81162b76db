//! Builds the OpenAPI 3.1 document from the handlers' annotations.

use std::sync::OnceLock;

use node_api::problem::ProblemBody;
use node_api::TENANT_HEADER;
use node_auth::access::permission::Permission;
use utoipa::openapi::extensions::Extensions;
use utoipa::openapi::path::{Operation, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::security::{
    ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme,
};
use utoipa::openapi::{ContentBuilder, OpenApi as Document, Ref, RefOr, Required, ResponseBuilder};
use utoipa::{Modify, OpenApi};

use super::auth::AuthRequirement;
use super::context::TIMEOUT_HEADER;
use super::problem::PROBLEM_JSON;
use super::router::{ApiPaths, OpenPaths, API, OPEN};

/// Returns the JSON served at `/openapi.json`.
pub fn text() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    TEXT.get_or_init(|| document().to_json().expect("the OpenAPI document always serializes"))
}

pub fn document() -> Document {
    let mut document = OpenApiRoot::openapi();
    document.merge(ApiPaths::openapi());
    document.merge(OpenPaths::openapi());
    CommonOperationParts.modify(&mut document);
    document
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Holdfast",
        description = "Manage devices, twins, telemetry and the cluster that stores them"
    ),
    components(schemas(ProblemBody))
)]
struct OpenApiRoot;

const DEVICE_TOKEN_DESCRIPTION: &str = "A device's own token, valid only for its own telemetry: \
     `SharedAccessSignature sr=…&sig=…&se=…`, as over MQTT. Create one with `holdfast device token ID`";

/// Adds the authentication, headers and error responses that all operations share.
struct CommonOperationParts;

impl Modify for CommonOperationParts {
    fn modify(&self, document: &mut Document) {
        let scheme = SecurityScheme::Http(HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build());
        let components = document.components.get_or_insert_default();
        components.add_security_scheme("token", scheme);
        let own = ApiKeyValue::with_description("Authorization", DEVICE_TOKEN_DESCRIPTION);
        components.add_security_scheme("device", SecurityScheme::ApiKey(ApiKey::Header(own)));
        for (path, item) in &mut document.paths.paths {
            let api = path.starts_with("/api/");
            let device = path.contains("{id}") && path.starts_with("/api/v1/devices/");
            for (operation, method) in [
                (&mut item.get, "get"),
                (&mut item.head, "head"),
                (&mut item.put, "put"),
                (&mut item.post, "post"),
                (&mut item.patch, "patch"),
                (&mut item.delete, "delete"),
            ] {
                if let Some(operation) = operation {
                    add_common_parts(
                        operation,
                        OperationTraits {
                            needs: needs(path, method),
                            api,
                            device,
                            write: !matches!(method, "get" | "head"),
                            body: method != "delete",
                        },
                    );
                }
            }
        }
    }
}

#[derive(Clone, Copy)]
struct OperationTraits {
    needs: AuthRequirement,
    api: bool,
    device: bool,
    write: bool,
    /// For a write, whether it has a request body.
    body: bool,
}

/// Returns the route's authorization requirement. A test ensures that every documented operation is a route.
fn needs(path: &str, method: &str) -> AuthRequirement {
    let mut routes = API.iter().chain(OPEN);
    let route = routes.find(|(known, at, _)| known.as_str().eq_ignore_ascii_case(method) && template(at) == path);
    route.map_or(AuthRequirement::Nothing, |(_, _, needs)| *needs)
}

/// OpenAPI has no notation for a parameter that spans segments.
fn template(route: &str) -> String {
    route.replace(":.*}", "}")
}

fn add_common_parts(operation: &mut Operation, traits: OperationTraits) {
    let mut errors = vec![(503, "Nothing was committed; retry after Retry-After")];
    if traits.needs != AuthRequirement::Nothing {
        errors.push((401, "No valid token"));
    }
    if let AuthRequirement::Token(permission) | AuthRequirement::TokenIfRemote(permission) = traits.needs {
        errors.push((
            403,
            "The token lacks `permission`, belongs to another tenant, or is not allowed to perform this operation",
        ));
        let needed = Extensions::builder().add("x-holdfast-permission", permission.name());
        operation.extensions.get_or_insert_default().merge(needed.build());
    }
    if traits.api {
        let mut security = vec![SecurityRequirement::new("token", Vec::<String>::new())];
        if traits.needs == AuthRequirement::Token(Permission::TelemetryWrite) {
            security.push(SecurityRequirement::new("device", Vec::<String>::new()));
        }
        operation.security = Some(security);
        operation.parameters.get_or_insert_default().push(
            ParameterBuilder::new()
                .name(TIMEOUT_HEADER)
                .parameter_in(ParameterIn::Header)
                .required(Required::False)
                .description(Some("Deadline in milliseconds, 100 to 60000; default 10000"))
                .schema(Some(ObjectBuilder::new().schema_type(Type::Integer).build()))
                .build()
                .into(),
        );
        operation.parameters.get_or_insert_default().push(
            ParameterBuilder::new()
                .name(TENANT_HEADER)
                .parameter_in(ParameterIn::Header)
                .required(Required::False)
                .description(Some("The tenant to act on, for cluster tokens. Default: `default`"))
                .schema(Some(ObjectBuilder::new().schema_type(Type::String).build()))
                .build()
                .into(),
        );
        errors.extend([
            (400, "The request is invalid; see `detail`"),
            (404, "The resource does not exist"),
            (
                429,
                "Overloaded or rate-limited; nothing was committed, retry after Retry-After",
            ),
            (500, "Internal error, or the device is quarantined"),
        ]);
    }
    if traits.api && traits.write {
        errors.push((
            504,
            "The outcome is unknown: the write may have been committed; read back before retrying",
        ));
        if traits.body {
            errors.extend([
                (408, "Timed out reading the request body"),
                (413, "The request body is too large"),
                (415, "Unsupported content type"),
            ]);
        }
    }
    if traits.device && traits.write {
        errors.extend([
            (409, "The device is disabled, or its state does not allow this"),
            (412, "The precondition failed"),
        ]);
    }
    let mut parameters = operation.parameters.iter().flatten();
    if parameters.any(|it| matches!(it, RefOr::T(header) if header.name == "If-Match")) {
        errors.push((412, "The precondition failed"));
    }
    for (status, description) in errors {
        operation
            .responses
            .responses
            .entry(status.to_string())
            .or_insert_with(|| problem(description));
    }
    operation
        .responses
        .responses
        .insert("default".into(), problem("Any other error"));
}

fn problem(description: &str) -> RefOr<utoipa::openapi::Response> {
    let content = ContentBuilder::new()
        .schema(Some(Ref::from_schema_name("Problem")))
        .build();
    RefOr::T(
        ResponseBuilder::new()
            .description(description)
            .content(PROBLEM_JSON, content)
            .build(),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    fn json() -> Value {
        serde_json::from_str(text()).unwrap()
    }

    /// The console's types are generated from the committed document. `HOLDFAST_BLESS=1` (`make docs`) rewrites it.
    #[test]
    fn committed_document_matches_the_code() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/openapi.json");
        let generated = json();
        if std::env::var_os("HOLDFAST_BLESS").is_some() {
            std::fs::write(path, format!("{generated:#}\n")).unwrap();
        }
        let committed: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        // `assert_eq!` would print both documents.
        let is_current = committed == generated;
        assert!(
            is_current,
            "docs/reference/openapi.json is out of date; run `make docs`"
        );
    }

    #[test]
    fn documented_operations_match_routes() {
        let registered: BTreeSet<_> = API
            .iter()
            .chain(OPEN)
            .map(|(method, path, _)| format!("{} {}", method.as_str().to_lowercase(), template(path)))
            .collect();
        let document = json();
        let paths = document["paths"].as_object().unwrap();
        let described: BTreeSet<_> = paths
            .iter()
            .flat_map(|(path, item)| {
                item.as_object()
                    .unwrap()
                    .keys()
                    .map(move |method| format!("{method} {path}"))
            })
            .collect();
        assert_eq!(registered, described);
    }

    #[test]
    fn document_is_openapi_3_1_and_references_resolve() {
        let document = json();
        assert!(document["openapi"].as_str().unwrap().starts_with("3.1"));
        let mut references = Vec::new();
        collect_references(&document, &mut references);
        assert!(!references.is_empty());
        for reference in references {
            let pointer = reference.strip_prefix('#').expect("only local references");
            assert!(document.pointer(pointer).is_some(), "{reference} does not resolve");
        }
    }

    #[test]
    fn every_operation_has_an_id_a_success_and_its_errors() {
        let document = json();
        let mut ids = BTreeSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            for (method, operation) in item.as_object().unwrap() {
                let responses = operation["responses"].as_object().unwrap();
                let has = |status: &str| responses.contains_key(status);
                assert!(
                    ids.insert(operation["operationId"].as_str().unwrap().to_owned()),
                    "{method} {path}"
                );
                assert!(
                    responses.keys().any(|status| status.starts_with(['2', '3'])),
                    "{method} {path}"
                );
                assert!(has("default"), "{method} {path}");
                let (needs, named) = (needs(path, method), &operation["x-holdfast-permission"]);
                assert_eq!(has("401"), needs != AuthRequirement::Nothing, "{method} {path}");
                if let AuthRequirement::Token(permission) | AuthRequirement::TokenIfRemote(permission) = needs {
                    assert!(has("403") && named == permission.name(), "{method} {path}");
                }
                let needed = path.matches('{').count();
                let parameters = operation["parameters"].as_array().cloned().unwrap_or_default();
                let given = parameters.iter().filter(|p| p["in"] == "path").count();
                assert_eq!(needed, given, "path parameters of {method} {path}");
                if path.starts_with("/api/") {
                    assert!(has("400") && has("404") && has("429") && has("503"), "{method} {path}");
                    assert_eq!(has("504"), method != "get", "{method} {path}");
                    assert!(operation["security"].is_array(), "{method} {path}");
                }
            }
        }
    }

    fn collect_references(value: &Value, into: &mut Vec<String>) {
        match value {
            Value::Object(members) => {
                for (name, member) in members {
                    match member.as_str() {
                        Some(text) if name == "$ref" => into.push(text.to_owned()),
                        _ => collect_references(member, into),
                    }
                }
            }
            Value::Array(items) => items.iter().for_each(|item| collect_references(item, into)),
            _ => {}
        }
    }
}
