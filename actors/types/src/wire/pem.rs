//! A lenient PEM parser. It accepts blocks concatenated without a line break, indented in YAML, on one line with
//! literal `\n` as in secrets managers, and with text between them.
//!
//! It splits the blocks and does not validate their content. A malformed block is an error and is never skipped,
//! because a partial chain is worse than none.

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::Engine as _;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// Padding is optional, as in OpenSSL.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

#[derive(Clone, PartialEq, Eq)]
pub struct PemBlock {
    /// Such as `CERTIFICATE`.
    pub label: String,
    /// The line on which the block starts, from 1.
    pub line: usize,
    /// Whether the block is protected by a passphrase, which makes `der` unusable.
    pub is_encrypted: bool,
    pub der: Vec<u8>,
}

/// A PEM syntax error. It never includes the input, which may be a private key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct InvalidPem {
    pub line: usize,
    pub reason: String,
}

/// Returns all blocks of `text` in order; empty if there are none.
pub fn blocks(text: &str) -> Result<Vec<PemBlock>, InvalidPem> {
    let mut found = Vec::new();
    let mut rest = text;
    let mut line = 1;
    loop {
        let Some(at) = rest.find(BEGIN) else {
            check_outside_text(rest, line)?;
            return Ok(found);
        };
        check_outside_text(&rest[..at], line)?;
        line += lines(&rest[..at]);
        let (block, end) = block(&rest[at..], line)?;
        line += lines(&rest[at..at + end]);
        found.push(block);
        rest = &rest[at + end..];
    }
}

fn lines(text: &str) -> usize {
    text.bytes().filter(|byte| *byte == b'\n').count()
}

/// Checks text outside blocks: anything is allowed except a malformed BEGIN or END line.
fn check_outside_text(text: &str, line: usize) -> Result<(), InvalidPem> {
    let looks_like_delimiter = |text: &str| {
        let head = text.trim_start_matches(|c: char| c.is_whitespace() || "-–—_".contains(c));
        let names = ["CERTIFICATE", "PRIVATE KEY"];
        let marks = ["BEGIN ", "END "];
        marks.iter().any(|mark| head.starts_with(mark)) && names.iter().any(|name| head.contains(name))
    };
    match (line..)
        .zip(text.split('\n'))
        .find(|(_, text)| looks_like_delimiter(text))
    {
        None => Ok(()),
        Some((line, _)) => Err(InvalidPem {
            line,
            reason: "malformed BEGIN or END line; expected -----BEGIN …----- or -----END …-----, with five hyphens on \
                 each side"
                .to_owned(),
        }),
    }
}

/// Parses the block at the start of `text`, and returns its end offset.
fn block(text: &str, line: usize) -> Result<(PemBlock, usize), InvalidPem> {
    let bad = |reason: &str| InvalidPem {
        line,
        reason: reason.to_owned(),
    };
    let head = &text[BEGIN.len()..];
    let label_end = head
        .find(DASHES)
        .filter(|end| !head[..*end].contains('\n'))
        .ok_or_else(|| bad("the BEGIN line does not end in five hyphens"))?;
    let label = &head[..label_end];
    let body_at = BEGIN.len() + label_end + DASHES.len();
    let body = &text[body_at..];
    let no_end = || bad("the block that starts here has no END line; the file is truncated, or a line is missing");
    let body_end = body.find(END).ok_or_else(no_end)?;
    if body[..body_end].contains(BEGIN) {
        return Err(no_end());
    }
    let tail = &body[body_end + END.len()..];
    let closing = tail.strip_prefix(label).and_then(|tail| tail.strip_prefix(DASHES));
    if closing.is_none() {
        return Err(bad("the END line of the block that starts here has a different label"));
    }
    let end = body_at + body_end + END.len() + label.len() + DASHES.len();
    let (is_encrypted, text) = content(&body[..body_end]);
    let der = match BASE64.decode(text) {
        Ok(der) if !der.is_empty() => der,
        _ if is_encrypted => Vec::new(),
        Ok(_) => return Err(bad("the PEM block that starts here is empty")),
        Err(_) => return Err(bad("the block that starts here is corrupt: invalid base64")),
    };
    let block = PemBlock {
        label: label.to_owned(),
        line,
        is_encrypted: is_encrypted || label.starts_with("ENCRYPTED "),
        der,
    };
    Ok((block, end))
}

/// Returns whether the headers mark the block as encrypted, and the base64 text.
fn content(body: &str) -> (bool, String) {
    let body = if body.contains('\\') {
        body.replace("\\r", "\n").replace("\\n", "\n")
    } else {
        body.to_owned()
    };
    let (headers, body) = if body.contains(':') {
        // The headers end with the last line that contains a colon.
        let last = body.rfind(':').unwrap_or_default();
        let end = body[last..].find('\n').map_or(body.len(), |end| last + end);
        body.split_at(end)
    } else {
        ("", &*body)
    };
    let encoded = body.chars().filter(|c| !c.is_whitespace()).collect();
    (headers.contains("ENCRYPTED"), encoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAAEC\nAwQF\n-----END CERTIFICATE-----";
    const TWO: &str = "-----BEGIN EC PRIVATE KEY-----\nBgcI\n-----END EC PRIVATE KEY-----";

    fn labels(text: &str) -> Result<Vec<(String, usize, usize)>, usize> {
        let found = blocks(text).map_err(|bad| bad.line)?;
        Ok(found
            .into_iter()
            .map(|one| (one.label, one.line, one.der.len()))
            .collect())
    }

    #[test]
    fn blocks_are_found_in_any_layout() {
        let both = |first, second| {
            Ok(vec![
                ("CERTIFICATE".into(), first, 6),
                ("EC PRIVATE KEY".into(), second, 3),
            ])
        };
        assert_eq!(labels(&format!("{ONE}\n{TWO}\n")), both(1, 5));
        assert_eq!(labels(&format!("{ONE}{TWO}")), both(1, 4), "pasted together");
        assert_eq!(
            labels(&format!("subject=/CN=x\n{ONE}\n\nBag Attributes\n{TWO}")),
            both(2, 8)
        );
        assert_eq!(labels(&format!("{ONE}\n{TWO}").replace('\n', "\r\n")), both(1, 5));
        assert_eq!(
            labels(&format!("{ONE}\n{TWO}").replace('\n', "\n    ")),
            both(1, 5),
            "indented"
        );
        assert_eq!(
            labels(&format!("{ONE}\n{TWO}").replace('\n', "\\n")),
            both(1, 1),
            "escaped"
        );
        assert_eq!(
            labels(&format!("{ONE} {TWO}").replace('\n', " ")),
            both(1, 1),
            "on one line"
        );
        assert_eq!(labels(""), Ok(vec![]));
        assert_eq!(labels("hello"), Ok(vec![]));
    }

    #[test]
    fn malformed_block_is_reported_with_its_line() {
        for (malformed, line) in [
            (format!("{ONE}\n{}", &ONE[..40]), 5),
            (format!("{ONE}\n{}", &ONE[1..]), 5),
            (format!("{ONE}\n{}", ONE.replace("-----BEGIN", "—BEGIN")), 5),
            (ONE.replace("-----END CERTIFICATE-----", ""), 1),
            (format!("{}\n{TWO}", ONE.replace("-----END CERTIFICATE-----", "")), 1),
            (ONE.replace("END CERTIFICATE", "END X"), 1),
            (ONE.replace("AAEC", "AA*C"), 1),
            (ONE.replace("AAEC\nAwQF", ""), 1),
        ] {
            assert_eq!(labels(&malformed), Err(line), "{malformed}");
        }
    }

    #[test]
    fn encrypted_keys_are_detected() {
        let old = TWO.replace("BgcI", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nBgcI");
        let new = TWO.replace("EC PRIVATE", "ENCRYPTED PRIVATE");
        for text in [old, new] {
            let found = blocks(&text).expect("PEM");
            assert!(found[0].is_encrypted && found[0].der.len() == 3, "{text}");
        }
        assert!(!blocks(TWO).expect("PEM")[0].is_encrypted);
    }
}
