//! The response header `Holdfast-Warning`, for what the body of a successful response has no place for.

use actix_web::dev::ServiceResponse;
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::HttpMessage as _;

use crate::context::HttpRequestContext;

const WARNING: HeaderName = HeaderName::from_static("holdfast-warning");
/// Together, they stay below the 4 KiB that proxies allow for the headers of a response.
const WARNINGS_MAX: usize = 3;
const WARNING_BYTES_MAX: usize = 768;

struct ResponseWarnings(Vec<String>);

/// The last header takes all further warnings, as far as they fit.
pub fn set(context: &HttpRequestContext, warnings: impl Iterator<Item = String>) {
    let mut warnings = Vec::from_iter(warnings);
    if warnings.len() > WARNINGS_MAX {
        let rest = warnings.split_off(WARNINGS_MAX - 1);
        warnings.push(rest.join("; "));
    }
    if !warnings.is_empty() {
        context.request.extensions_mut().insert(ResponseWarnings(warnings));
    }
}

/// Adds a warning to those of the handler, after it has run.
pub fn add(request: &actix_web::HttpRequest, warning: String) {
    let mut extensions = request.extensions_mut();
    let mut warnings = extensions.remove::<ResponseWarnings>().map_or_else(Vec::new, |it| it.0);
    warnings.push(warning);
    extensions.insert(ResponseWarnings(warnings));
}

/// Also for a failed request, such as a method call that the device did not answer.
pub fn add_headers(response: &mut ServiceResponse) {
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
