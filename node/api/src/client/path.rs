//! Builds request paths and query strings.

/// The path of a device, followed by `suffix`.
pub fn device_path(id: &str, suffix: &str) -> String {
    // URL normalization would remove these path segments.
    let mark = if matches!(id, "." | "..") { "~" } else { "" };
    format!("/api/v1/devices/{mark}{}{suffix}", escape(id))
}

/// A query string with its leading `?`, or an empty string if no parameter has a value.
pub fn query(pairs: &[(&str, Option<String>)]) -> String {
    let params = pairs
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", escape(value.as_ref()?))));
    let params: Vec<String> = params.collect();
    if params.is_empty() {
        String::new()
    } else {
        format!("?{}", params.join("&"))
    }
}

/// Percent-encodes everything but RFC 3986's unreserved characters.
pub fn escape(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_ids_are_escaped_in_paths() {
        assert_eq!(device_path("a-1", ""), "/api/v1/devices/a-1");
        assert_eq!(
            device_path("a:b@c,d;e!f(g)'h$i*j%k=l", "/twin"),
            "/api/v1/devices/a%3Ab%40c%2Cd%3Be%21f%28g%29%27h%24i%2Aj%25k%3Dl/twin"
        );
        assert_eq!(query(&[("a", None)]), "");
        assert_eq!(
            query(&[
                ("from", Some("2026-01-01T00:00:00+01:00".into())),
                ("b", None),
                ("limit", Some("1".into()))
            ]),
            "?from=2026-01-01T00%3A00%3A00%2B01%3A00&limit=1"
        );
    }
}
