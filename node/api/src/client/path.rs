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
