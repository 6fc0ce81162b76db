//! A piece of an image, as a device asks for it over MQTT.

use serde::Deserialize;

/// Bytes of a piece: larger packets are more than many devices take.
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
    /// `{"offset":0,"length":65536}`; an empty payload asks for the first piece.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(payload: &[u8]) -> Result<Self, String> {
        let payload: &[u8] = if payload.is_empty() { b"{}" } else { payload };
        let request: Self = serde_json::from_slice(payload)
            .map_err(|error| format!("{error}; write {{\"offset\":0,\"length\":{CHUNK_BYTES_MAX}}}"))?;
        match request.length {
            1..=CHUNK_BYTES_MAX => Ok(request),
            length => Err(format!("the length is {length} and lies outside 1..={CHUNK_BYTES_MAX}")),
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
