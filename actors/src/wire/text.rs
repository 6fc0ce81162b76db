//! Text files as editors, shells and Windows write them, and tokens as they are pasted.

use std::fmt;

/// Longest piece of somebody's input that a message repeats, in characters.
const QUOTED_CHARS_MAX: usize = 80;

/// Why bytes are no text that a person wrote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextDecodeError {
    #[error(
        "holds the byte 0x{byte:02X}, which is no UTF-8 (an é of Windows-1252 looks like that); save the file as UTF-8"
    )]
    Byte { line: usize, byte: u8 },
    #[error("begins as UTF-16 and breaks off or changes in the middle; save the file as UTF-8")]
    Utf16 { line: usize },
}

impl TextDecodeError {
    /// From 1.
    pub fn line(&self) -> usize {
        match self {
            Self::Byte { line, .. } | Self::Utf16 { line } => *line,
        }
    }
}

/// The text in `bytes`: UTF-8, or UTF-16 as PowerShell writes it, without the mark at its beginning.
///
/// # Errors
/// It is neither; says where.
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
    // Lines of old Macs.
    Ok(match text.contains('\r') && !text.contains('\n') {
        true => text.replace('\r', "\n"),
        false => text,
    })
}

/// The units of UTF-16, by its mark or by the zeros beside the first letter.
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
        // Half a unit: no text holds this one.
        _ => 0xd800,
    };
    Some(bytes.chunks(2).map(unit).collect())
}

/// Somebody's input in quotes, for a message: the reason has to be seen behind it.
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

/// A token without what shells, editors and secrets managers leave around it.
pub fn trim_token(text: &str) -> &str {
    let is_padding = |c: char| c.is_whitespace() || c == '\u{feff}' || c == '\0';
    let text = text.trim_matches(is_padding);
    let scheme = text
        .get(..7)
        .filter(|scheme| scheme.eq_ignore_ascii_case("bearer ") && text.len() > 7);
    scheme.map_or(text, |scheme| text[scheme.len()..].trim_start())
}

/// Why a token cannot be sent, without the token: HTTP headers hold printable ASCII characters.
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
        "holds {description} at character {at}; a token has printable ASCII characters without spaces only"
    ))
}

/// Whether quotation marks were taken over with what stood in them.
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
        assert_eq!(trim_token("\"abc\""), "\"abc\"", "quotation marks may belong to it");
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
