//! Escapes text for MQTT topics and properties.
//!
//! A receiver may treat a packet as malformed, and disconnect, if a string in it contains a control
//! character or a Unicode noncharacter (MQTT 5.0, section 1.5.4). Stored records can contain both.

use std::borrow::Cow;

/// Percent-encodes the UTF-8 bytes of the code points that MQTT disallows: a line feed becomes
/// `%0A`. All other text, including `%`, is unchanged. The result is up to three times as long.
#[must_use]
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.chars().any(is_disallowed) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        if is_disallowed(character) {
            let mut buffer = [0; 4];
            for byte in character.encode_utf8(&mut buffer).bytes() {
                escaped.push_str(&format!("%{byte:02X}"));
            }
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

fn is_disallowed(character: char) -> bool {
    let code = u32::from(character);
    character.is_control() || (0xFDD0..=0xFDEF).contains(&code) || (code & 0xFFFE) == 0xFFFE
}

#[cfg(test)]
mod tests {
    use super::escape;

    #[test]
    fn only_disallowed_code_points_are_escaped() {
        assert_eq!(escape("1.4.2\n"), "1.4.2%0A");
        assert_eq!(escape("\0\u{7f}\u{85}"), "%00%7F%C2%85");
        assert_eq!(escape("\u{fdd0}\u{1ffff}"), "%EF%B7%90%F0%9F%BF%BF");
        assert_eq!(escape("50% of 温度/+"), "50% of 温度/+");
    }
}
