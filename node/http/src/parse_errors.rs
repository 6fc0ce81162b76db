//! Error responses for requests that cannot be parsed. actix answers these itself with a status and an empty body; this
//! module replaces that response with a problem document.

use super::problem::{HttpProblem, ProblemKind, PROBLEM_JSON};

/// actix's limit on the size of a request line and headers.
const HEAD_BYTES_MAX: usize = 131_072;
/// actix's limit on the number of headers.
const HEADERS_MAX: usize = 96;

/// Returns a problem response to replace an empty 400 or 431, or `None` for any other response.
pub fn with_problem_body(response: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(response).ok()?;
    let head = text.strip_suffix("\r\n\r\n")?;
    let is_bare = |line: &str| line.eq_ignore_ascii_case("content-length: 0");
    if !head.split("\r\n").any(is_bare) {
        return None;
    }
    let problem = match head.strip_prefix("HTTP/1.1 ")?.get(..4)? {
        "431 " => HttpProblem::new(
            ProblemKind::HeadTooLarge,
            format!(
                "the request line and headers exceed {HEAD_BYTES_MAX} bytes, or there are more than {HEADERS_MAX} \
                 headers; the request was not processed"
            ),
        ),
        "400 " => HttpProblem::new(
            ProblemKind::BadRequest,
            "invalid HTTP/1.1 request: the request line or a header is malformed; the request was not processed (use \
             https:// for a TLS port)",
        ),
        _ => return None,
    };
    let body = problem.to_json().to_string();
    let (status, _) = head.split_once("\r\n")?;
    Some(
        format!(
            "{status}\r\ncontent-length: {}\r\ncontent-type: {PROBLEM_JSON}\r\nconnection: close\r\n\r\n{body}",
            body.len()
        )
        .into_bytes(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_empty_error_responses_are_replaced() {
        let bare = |status: &str| format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        let replaced =
            with_problem_body(bare("431 Request Header Fields Too Large").as_bytes()).expect("a replacement");
        let replaced = String::from_utf8(replaced).expect("text");
        assert!(
            replaced.starts_with("HTTP/1.1 431 Request Header Fields Too Large\r\n") && replaced.contains("131072")
        );
        let (head, body) = replaced.split_once("\r\n\r\n").expect("a body");
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())));
        assert!(with_problem_body(bare("400 Bad Request").as_bytes()).is_some());
        assert_eq!(with_problem_body(bare("204 No Content").as_bytes()), None);
        assert_eq!(
            with_problem_body(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 2\r\n\r\n{}"),
            None
        );
        assert_eq!(with_problem_body(b"{}"), None);
    }
}
