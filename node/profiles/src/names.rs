//! Converts the names that devices use into device IDs and stream names.

use std::borrow::Cow;

use actors::id::{DeviceId, DEVICE_ID_LEN_MAX};
use actors::wire::text::quoted;
use actors::wire::topic::{is_stream_name, STREAM_LEN_MAX};
use percent_encoding::{percent_decode_str, percent_encode_byte};

/// The ID of the child with this name. `%` and the characters outside the ID alphabet are percent-encoded, so different
/// names have different IDs.
pub fn child_id(name: &str) -> Result<DeviceId, String> {
    if let Some(id) = DeviceId::parse(name).ok().filter(|_| !name.contains('%')) {
        return Ok(id);
    }
    let is_kept = |c: char| c != '%' && c.is_ascii() && DeviceId::parse(c.encode_utf8(&mut [0; 4])).is_ok();
    let encoded = percent_encoded(name, is_kept, usize::MAX);
    DeviceId::parse(&encoded).map_err(|_| {
        format!(
            "the name {} has {} bytes as a device id, but must have 1 to {DEVICE_ID_LEN_MAX}",
            quoted(name),
            encoded.len()
        )
    })
}

/// The inverse of [`child_id`].
pub fn child_name(id: &DeviceId) -> Cow<'_, str> {
    let decoded = percent_decode_str(id.as_str()).decode_utf8();
    decoded.unwrap_or(Cow::Borrowed(id.as_str()))
}

/// A valid stream name for any text: other characters are percent-encoded, and a long name is truncated.
pub fn stream_name(text: &str) -> String {
    if text.is_empty() || is_stream_name(text) {
        return text.to_owned();
    }
    let name = percent_encoded(text, |c| is_stream_name(&format!("a{c}a")), STREAM_LEN_MAX);
    if is_stream_name(&name) {
        name
    } else {
        percent_encoded(text, |c| c.is_ascii_alphanumeric(), STREAM_LEN_MAX)
    }
}

/// Stops before the first character that does not fit into `bytes_max`.
fn percent_encoded(text: &str, is_kept: impl Fn(char) -> bool, bytes_max: usize) -> String {
    let mut encoded = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        let before = encoded.len();
        if is_kept(c) {
            encoded.push(c);
        } else {
            encoded.extend(c.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
        }
        if encoded.len() > bytes_max {
            encoded.truncate(before);
            break;
        }
    }
    encoded
}
