//! Makes visible what is wrong with a write that a model has accepted: in the response, the metrics and the audit log.

use node_analytics::models::validation::ModelFindings;
use node_base::observe::metrics::names;
use serde_json::{json, Value};

use super::listed;
use crate::context::HttpRequestContext;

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
    crate::warnings::set(context, reported);
}
