//! What a client is told whose request could not even be read: the library answers such by itself, with a status and
//! not a word. Its answer is exchanged on its way out.

use super::problem::{HttpProblem, ProblemKind, PROBLEM_JSON};

/// Bytes of a request's head that the library takes.
const HEAD_BYTES_MAX: usize = 131_072;
/// Header fields of a request that it takes.
const HEADERS_MAX: usize = 96;

/// The answer in words, in the place of one without any; `None`: it is another one.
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
                "the request's line and headers have more than {HEAD_BYTES_MAX} bytes, or there are more than \
                 {HEADERS_MAX} headers; nothing was done"
            ),
        ),
        "400 " => HttpProblem::new(
            ProblemKind::BadRequest,
            "this is no request of HTTP/1.1: its first line or a header cannot be read; nothing was done (where TLS is \
             spoken, write https://)",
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
        let replaced = with_problem_body(bare("431 Request Header Fields Too Large").as_bytes()).expect("told");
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
