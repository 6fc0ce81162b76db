//! Makes visible what is wrong with a write that a model has accepted: in the response, the metrics and the audit log.

use actix_web::dev::ServiceResponse;
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::HttpMessage as _;
use node_analytics::models::validation::ModelFindings;
use node_base::observe::metrics::names;
use serde_json::{json, Value};

use super::listed;
use crate::context::HttpRequestContext;

const WARNING: HeaderName = HeaderName::from_static("holdfast-warning");
/// Together, they stay below the 4 KiB that proxies allow for the headers of a response.
const WARNINGS_MAX: usize = 3;
const WARNING_BYTES_MAX: usize = 768;

struct ResponseWarnings(Vec<String>);

pub fn report(context: &HttpRequestContext, findings: &ModelFindings) {
    for (model, mismatches) in &findings.reported {
        metrics::counter!(names::MODEL_REPORTED_WRITES, "tenant" => context.tenant_name(), "model" => model.clone())
            .increment(1);
        let paths = mismatches.iter().take(super::LISTED_MAX);
        let paths = paths.map(|it| (it.path.clone(), json!(it.kind.name())));
        context.audit_request(&format!("mismatch {model}"), &Value::Object(paths.collect()));
    }
    warn(context, findings);
}

/// Only adds the warnings to the response.
pub fn warn(context: &HttpRequestContext, findings: &ModelFindings) {
    let reported = findings.reported.iter().map(|(model, mismatches)| {
        let lines = listed(mismatches.iter().map(|it| format!("{}: {}", it.path, it.detail))).join("; ");
        format!("model {model} would reject this if it were enforced: {lines}")
    });
    let warnings: Vec<_> = reported.take(WARNINGS_MAX).collect();
    if !warnings.is_empty() {
        context.request.extensions_mut().insert(ResponseWarnings(warnings));
    }
}

/// Also for a failed request, such as a method call that the device did not answer.
pub fn add_warning_headers(response: &mut ServiceResponse) {
    let warnings = response.request().extensions_mut().remove::<ResponseWarnings>();
    for warning in warnings.into_iter().flat_map(|it| it.0) {
        let escape = |c: char| match c {
            ' '..='~' => c.to_string(),
            _ => c.escape_unicode().to_string(),
        };
        let mut text: String = warning.chars().map(escape).collect();
        text.truncate(WARNING_BYTES_MAX);
        let value = HeaderValue::from_str(&text).expect("the text is printable ASCII");
        response.headers_mut().append(WARNING, value);
    }
}
