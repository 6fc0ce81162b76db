//! Removes a secret from a response that quotes it, verbatim or escaped for JSON, HTML or a URL.

/// Replaces each occurrence of `secret` by `[redacted]`.
pub fn redact(text: &str, secret: &str) -> String {
    let text = text.replace(secret, "[redacted]");
    let (mut result, mut rest) = (String::with_capacity(text.len()), text.as_str());
    while let Some(first) = rest.chars().next() {
        match secret.chars().try_fold(rest, strip_char) {
            Some(after) if after.len() < rest.len() => {
                result.push_str("[redacted]");
                rest = after;
            }
            _ => {
                result.push(first);
                rest = &rest[first.len_utf8()..];
            }
        }
    }
    result
}

/// The text after its first character, if that is `wanted` in any encoding.
fn strip_char(text: &str, wanted: char) -> Option<&str> {
    if wanted.is_ascii_alphanumeric() || !text.starts_with(['\\', '%', '&']) {
        return text.strip_prefix(wanted);
    }
    let code = u32::from(wanted);
    let entity = match wanted {
        '&' => "amp",
        '"' => "quot",
        '<' => "lt",
        '>' => "gt",
        _ => "apos",
    };
    let escapes = [
        format!("\\{wanted}"),
        format!("\\u{code:04x}"),
        format!("%{code:02x}"),
        format!("&#x{code:x};"),
        format!("&#{code};"),
        format!("&{entity};"),
    ];
    let after_escape = escapes.iter().find_map(|escape| {
        let (start, rest) = text.split_at_checked(escape.len())?;
        start.eq_ignore_ascii_case(escape).then_some(rest)
    });
    after_escape.or_else(|| text.strip_prefix(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escaped_secret_is_redacted() {
        for quoted in [
            "ab/C+d&=",
            r"ab\/C+d&=",
            r"ab/C\u002Bd\u0026\u003d",
            "ab%2FC%2bd%26%3D",
            "ab&#x2F;C&#43;d&amp;=",
        ] {
            let text = format!("é {quoted}, {quoted} ab/C 100%");
            assert_eq!(redact(&text, "ab/C+d&="), "é [redacted], [redacted] ab/C 100%");
        }
    }
}
