//! PEM as people have it: pasted together without a line break, indented in YAML, on one line with
//! `\n` in it as secrets managers keep it, with text between the blocks.
//!
//! Takes blocks apart and judges nothing that is in them. A block that is damaged is an error and
//! never left out: half a chain is worse than none.

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::Engine as _;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// As OpenSSL reads it: padding may be missing.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

#[derive(Clone, PartialEq, Eq)]
pub struct PemBlock {
    /// Such as `CERTIFICATE`.
    pub label: String,
    /// Where it begins, from 1.
    pub line: usize,
    /// Protected by a passphrase; `der` is of no use then.
    pub is_encrypted: bool,
    pub der: Vec<u8>,
}

/// Why a text is no PEM. Without the text: it may be a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct InvalidPem {
    pub line: usize,
    pub reason: String,
}

/// Every block of a text, in its order; none when there is none.
///
/// # Errors
/// One of them is damaged.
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

/// Between blocks may be anything but what was meant to be one.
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
            reason:
                "the line that begins or ends a block is damaged; it is -----BEGIN …----- or -----END …-----, with \
                     five hyphens on each side"
                    .to_owned(),
        }),
    }
}

/// The block at the start of `text`, and where it ends.
fn block(text: &str, line: usize) -> Result<(PemBlock, usize), InvalidPem> {
    let bad = |reason: &str| InvalidPem {
        line,
        reason: reason.to_owned(),
    };
    let head = &text[BEGIN.len()..];
    let label_end = head
        .find(DASHES)
        .filter(|end| !head[..*end].contains('\n'))
        .ok_or_else(|| bad("the line that begins a block does not end in five hyphens"))?;
    let label = &head[..label_end];
    let body_at = BEGIN.len() + label_end + DASHES.len();
    let body = &text[body_at..];
    let no_end = || bad("the block that begins here has no end; the file was cut off, or a line is missing");
    let body_end = body.find(END).ok_or_else(no_end)?;
    if body[..body_end].contains(BEGIN) {
        return Err(no_end());
    }
    let tail = &body[body_end + END.len()..];
    let closing = tail.strip_prefix(label).and_then(|tail| tail.strip_prefix(DASHES));
    if closing.is_none() {
        return Err(bad("the block that begins here ends as another one"));
    }
    let end = body_at + body_end + END.len() + label.len() + DASHES.len();
    let (is_encrypted, text) = content(&body[..body_end]);
    let der = match BASE64.decode(text) {
        Ok(der) if !der.is_empty() => der,
        _ if is_encrypted => Vec::new(),
        Ok(_) => return Err(bad("the block that begins here is empty")),
        Err(_) => return Err(bad("the block that begins here is damaged: it is no base64")),
    };
    let block = PemBlock {
        label: label.to_owned(),
        line,
        is_encrypted: is_encrypted || label.starts_with("ENCRYPTED "),
        der,
    };
    Ok((block, end))
}

/// Whether headers say that it is encrypted, and the letters of base64.
fn content(body: &str) -> (bool, String) {
    let body = match body.contains('\\') {
        true => body.replace("\\r", "\n").replace("\\n", "\n"),
        false => body.to_owned(),
    };
    let (headers, body) = match body.contains(':') {
        // Headers end at the last line that has a colon.
        true => {
            let last = body.rfind(':').unwrap_or_default();
            let end = body[last..].find('\n').map_or(body.len(), |end| last + end);
            body.split_at(end)
        }
        false => ("", &*body),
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
