//! Request and response helpers shared by several handlers.

use actix_web::HttpResponseBuilder;
use actors::wire::receipt::Receipt;

use super::problem::{HttpProblem, ProblemKind};

pub const RECEIPT_HEADER: &str = "X-Holdfast-Receipt";
/// Maximum number of items per page.
pub const LIMIT_MAX: u32 = 1000;

/// Adds a write's receipt to the response. A write that changed nothing has none.
pub fn receipt(response: &mut HttpResponseBuilder, receipt: Option<Receipt>) {
    if let Some(receipt) = receipt {
        response.insert_header((RECEIPT_HEADER, receipt.to_string()));
    }
}

pub fn limit(text: Option<&str>, default: u32) -> Result<u32, HttpProblem> {
    match text {
        None => Ok(default),
        Some(text) => match text.parse() {
            Ok(limit) if (1..=LIMIT_MAX).contains(&limit) => Ok(limit),
            _ => Err(bad_param("limit", text, "a number from 1 to 1000")),
        },
    }
}

pub fn number(name: &str, text: Option<&str>) -> Result<Option<u64>, HttpProblem> {
    text.map(|text| text.parse().map_err(|_| bad_param(name, text, "a whole number")))
        .transpose()
}

pub fn bad_param(name: &str, given: &str, expected: &str) -> HttpProblem {
    HttpProblem::new(
        ProblemKind::BadParameter,
        format!("{name}={given} is not allowed: expected {expected}"),
    )
    .with("parameter", name)
}
