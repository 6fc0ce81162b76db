//! Decodes text files in the encodings that editors, shells and Windows produce, and cleans up pasted tokens.

use std::fmt;

/// Maximum number of input characters quoted in a message.
const QUOTED_CHARS_MAX: usize = 80;

/// A text file has an invalid encoding.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextDecodeError {
    #[error(
        "contains the byte 0x{byte:02X}, which is not valid UTF-8 (the file may be Windows-1252); save the file as \
         UTF-8"
    )]
    Byte { line: usize, byte: u8 },
    #[error("starts as UTF-16 but is truncated or changes encoding; save the file as UTF-8")]
    Utf16 { line: usize },
}

impl TextDecodeError {
    /// The line of the error, from 1.
    pub fn line(&self) -> usize {
        match self {
            Self::Byte { line, .. } | Self::Utf16 { line } => *line,
        }
    }
}

/// Decodes UTF-8, or UTF-16 as written by PowerShell, and strips the byte order mark.
pub fn decode(bytes: &[u8]) -> Result<String, TextDecodeError> {
    let text = match utf16(bytes) {
        Some(units) => String::from_utf16(&units).map_err(|_| TextDecodeError::Utf16 {
            line: 1 + String::from_utf16_lossy(&units)
                .split(char::REPLACEMENT_CHARACTER)
                .next()
                .map_or(0, |before| before.matches('\n').count()),
        })?,
        None => std::str::from_utf8(bytes)
            .map_err(|error| TextDecodeError::Byte {
                line: 1 + bytes[..error.valid_up_to()]
                    .iter()
                    .filter(|byte| **byte == b'\n')
                    .count(),
                byte: bytes[error.valid_up_to()],
            })?
            .to_owned(),
    };
    let text = match text.strip_prefix('\u{feff}') {
        Some(rest) => rest.to_owned(),
        None => text,
    };
    // Classic Mac OS line endings.
    Ok(if text.contains('\r') && !text.contains('\n') {
        text.replace('\r', "\n")
    } else {
        text
    })
}

/// Returns the code units if the input is UTF-16, detected by its byte order mark or by a zero byte in the first
/// character.
fn utf16(bytes: &[u8]) -> Option<Vec<u16>> {
    let little = match bytes {
        [0xff, 0xfe, ..] => true,
        [0xfe, 0xff, ..] => false,
        [first, 0, ..] if *first != 0 => true,
        [0, second, ..] if *second != 0 => false,
        _ => return None,
    };
    let unit = |pair: &[u8]| match (pair, little) {
        ([low, high], true) | ([high, low], false) => u16::from_le_bytes([*low, *high]),
        // An odd trailing byte becomes an unpaired surrogate, which fails to decode.
        _ => 0xd800,
    };
    Some(bytes.chunks(2).map(unit).collect())
}

/// Quotes user input for a message, truncated so that the rest of the message stays visible.
pub fn quoted(text: &str) -> impl fmt::Display + '_ {
    struct Quoted<'a>(&'a str);
    impl fmt::Display for Quoted<'_> {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            match self.0.char_indices().nth(QUOTED_CHARS_MAX) {
                None => write!(f, "{:?}", self.0),
                Some((end, _)) => write!(f, "{:?}… ({} bytes)", &self.0[..end], self.0.len()),
            }
        }
    }
    Quoted(text)
}

/// Strips the white space, byte order mark and `Bearer` prefix that shells, editors and secrets managers leave around a
/// token.
pub fn trim_token(text: &str) -> &str {
    let is_padding = |c: char| c.is_whitespace() || c == '\u{feff}' || c == '\0';
    let text = text.trim_matches(is_padding);
    let scheme = text
        .get(..7)
        .filter(|scheme| scheme.eq_ignore_ascii_case("bearer ") && text.len() > 7);
    scheme.map_or(text, |scheme| text[scheme.len()..].trim_start())
}

/// Explains why a token is not valid in an HTTP header, which allows only printable ASCII. The text does not include
/// the token.
pub fn token_syntax_error(token: &str) -> Option<String> {
    let (at, invalid) = (1..).zip(token.chars()).find(|(_, c)| !c.is_ascii_graphic())?;
    let description = match invalid {
        '\n' | '\r' => "a line break".to_owned(),
        ' ' => "a space".to_owned(),
        '\t' => "a tab".to_owned(),
        invalid if invalid.is_control() => format!("the control character {:#04x}", u32::from(invalid)),
        invalid => format!("{invalid:?}"),
    };
    Some(format!(
        "contains {description} at character {at}; a token may contain only printable ASCII characters without spaces"
    ))
}

/// Whether the text was pasted together with its surrounding quotes.
pub fn is_in_quotes(text: &str) -> bool {
    let mut ends = text.chars();
    matches!(
        (ends.next(), ends.next_back()),
        (Some('"'), Some('"')) | (Some('\''), Some('\''))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16_of(text: &str, little: bool) -> Vec<u8> {
        let bytes = |unit: u16| if little { unit.to_le_bytes() } else { unit.to_be_bytes() };
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn all_supported_encodings_decode_alike() {
        let text = "a = \"é\"\r\nb = 1\r\n";
        let marked = format!("\u{feff}{text}");
        let all = [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16_of(&marked, true),
            utf16_of(&marked, false),
            utf16_of(text, true),
            utf16_of(text, false),
        ];
        for bytes in all {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(decode(b"a\rb\r").as_deref(), Ok("a\nb\n"));
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(
            decode(b"a\nb\xe9\n"),
            Err(TextDecodeError::Byte { line: 2, byte: 0xe9 })
        );
        let mut half = utf16_of("a\nb\n", true);
        half.pop();
        assert_eq!(decode(&half).map_err(|error| error.line()), Err(2));
    }

    #[test]
    fn token_is_trimmed_and_validated() {
        for input in [
            "abc",
            "abc\n",
            "abc\r\n",
            " abc\t",
            "\u{feff}abc",
            "Bearer abc",
            "bearer  abc\n",
        ] {
            assert_eq!(trim_token(input), "abc", "{input:?}");
        }
        assert_eq!(trim_token("\"abc\""), "\"abc\"", "quotes may be part of the token");
        assert!(is_in_quotes("\"abc\"") && is_in_quotes("'a'") && !is_in_quotes("\"") && !is_in_quotes("abc"));
        assert_eq!(token_syntax_error("abc"), None);
        for (bad, expected) in [
            ("a\nb", "line break at character 2"),
            ("a b", "space"),
            ("“a”", "'“'"),
            ("a\u{1}", "0x01"),
        ] {
            let message = token_syntax_error(bad).expect(bad);
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn long_input_does_not_hide_the_reason() {
        assert_eq!(quoted("a\"b").to_string(), r#""a\"b""#);
        let shown = quoted(&"é".repeat(1000)).to_string();
        assert!(
            shown.chars().count() < 100 && shown.ends_with("(2000 bytes)"),
            "{shown}"
        );
    }
}
