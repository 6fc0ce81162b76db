//! Conditional requests. Entity tags are quoted version numbers.

use actix_web::http::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};

use super::problem::{HttpProblem, ProblemKind};

/// A parsed `If-Match` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfMatchHeader {
    /// The header is absent.
    Absent,
    /// `*`
    Any,
    Version(u64),
}

/// Formats a version as an entity tag.
pub fn text(version: u64) -> String {
    format!("\"{version}\"")
}

/// # Errors
/// Returns 400 for a malformed entity tag, or 412 for one that this server never issues.
pub fn if_match(headers: &HeaderMap) -> Result<IfMatchHeader, HttpProblem> {
    match single(headers, &IF_MATCH)? {
        None => Ok(IfMatchHeader::Absent),
        Some("*") => Ok(IfMatchHeader::Any),
        Some(tag) => version(tag).map(IfMatchHeader::Version),
    }
}

/// Returns whether the request has `If-None-Match: *`.
///
/// # Errors
/// Returns 400 for any other value, because writes support no other condition.
pub fn must_be_absent(headers: &HeaderMap) -> Result<bool, HttpProblem> {
    match single(headers, &IF_NONE_MATCH)? {
        None => Ok(false),
        Some("*") => Ok(true),
        Some(other) => Err(HttpProblem::new(
            ProblemKind::BadHeader,
            format!("If-None-Match: {other} is not supported on a write; only * is, meaning \"must not exist\""),
        )),
    }
}

/// Returns whether `If-None-Match` contains `version`, so that the response can be 304.
pub fn is_not_modified(headers: &HeaderMap, version: u64) -> bool {
    let current = text(version);
    headers
        .get_all(IF_NONE_MATCH)
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|tag| tag.trim().trim_start_matches("W/") == current)
}

fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, HttpProblem> {
    let mut values = headers.get_all(name);
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(HttpProblem::new(
            ProblemKind::BadHeader,
            format!("{name} appears twice; send it once"),
        ));
    }
    let text = value
        .to_str()
        .map_err(|_| HttpProblem::new(ProblemKind::BadHeader, format!("{name} contains non-ASCII bytes")))?;
    Ok(Some(text.trim()))
}

fn version(tag: &str) -> Result<u64, HttpProblem> {
    let strong = tag.strip_prefix("W/").unwrap_or(tag);
    let opaque = strong
        .strip_prefix('"')
        .and_then(|t| t.strip_suffix('"'))
        .filter(|t| !t.contains('"'));
    let Some(opaque) = opaque else {
        return Err(HttpProblem::new(
            ProblemKind::BadHeader,
            format!("If-Match: {tag} is not one quoted entity tag; send the ETag of your last read unchanged"),
        ));
    };
    // If-Match uses strong comparison, so a weak tag never matches; neither does a tag from another server.
    match opaque.parse() {
        Ok(version) if strong == tag => Ok(version),
        _ => Err(HttpProblem::new(
            ProblemKind::PreconditionFailed,
            format!("If-Match: {tag} is not an entity tag of this resource; read the resource again"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::http::header::HeaderValue;

    fn check(value: &str, expected: Result<IfMatchHeader, u16>) {
        let mut headers = HeaderMap::new();
        headers.insert(IF_MATCH, HeaderValue::from_str(value).unwrap());
        assert_eq!(if_match(&headers).map_err(|p| p.kind.status()), expected, "{value}");
    }

    #[test]
    fn if_match_takes_one_tag_or_a_star() {
        assert_eq!(if_match(&HeaderMap::new()).unwrap(), IfMatchHeader::Absent);
        check("*", Ok(IfMatchHeader::Any));
        check("\"7\"", Ok(IfMatchHeader::Version(7)));
        check(" \"7\" ", Ok(IfMatchHeader::Version(7)));
        check("7", Err(400));
        check("\"7\", \"8\"", Err(400));
        check("W/\"7\"", Err(412));
        check("\"abc\"", Err(412));
        check("\"-1\"", Err(412));
        check("", Err(400));
    }
}
