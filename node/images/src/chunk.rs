//! A device's request for one chunk of an image over MQTT.

use serde::Deserialize;

/// Maximum chunk size. Many devices cannot receive larger packets.
pub const CHUNK_BYTES_MAX: u32 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImageChunkRequest {
    #[serde(default)]
    pub offset: u64,
    /// In bytes.
    #[serde(default = "longest")]
    pub length: u32,
}

fn longest() -> u32 {
    CHUNK_BYTES_MAX
}

impl ImageChunkRequest {
    /// Parses `{"offset":0,"length":65536}`. An empty payload requests the first chunk.
    pub fn parse(payload: &[u8]) -> Result<Self, String> {
        let payload: &[u8] = if payload.is_empty() { b"{}" } else { payload };
        let request: Self = serde_json::from_slice(payload)
            .map_err(|error| format!("{error}; expected {{\"offset\":0,\"length\":{CHUNK_BYTES_MAX}}}"))?;
        match request.length {
            1..=CHUNK_BYTES_MAX => Ok(request),
            length => Err(format!(
                "the length is {length}; it must be from 1 to {CHUNK_BYTES_MAX}"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunk_requests_are_parsed_and_validated() {
        let parse = |text: &str| ImageChunkRequest::parse(text.as_bytes());
        let piece = |offset, length| Ok(ImageChunkRequest { offset, length });
        assert_eq!(parse(""), piece(0, 65_536));
        assert_eq!(parse("{}"), piece(0, 65_536));
        assert_eq!(parse(r#"{"offset":131072,"length":1}"#), piece(131_072, 1));
        for bad in [
            r#"{"length":0}"#,
            r#"{"length":65537}"#,
            r#"{"offset":-1}"#,
            r#"{"offest":1}"#,
            "7",
            "\u{0}",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
