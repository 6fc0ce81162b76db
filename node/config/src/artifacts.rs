//! The `[artifacts]` section: storage and download limits for firmware images.

use actors::wire::text::quoted;

use super::reader::ConfigReader;
use crate::backup_location::endpoint;

const SECTION: &str = "artifacts";
const KIB: u64 = 1 << 10;
const GIB: u64 = 1 << 30;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Artifacts {
    /// Rate limit for all device downloads combined. Also applies to fetches from other nodes.
    pub bytes_per_sec: u64,
    /// Maximum total size of all images. Every node stores all images.
    pub bytes_max: u64,
    /// Maximum concurrent device downloads.
    pub downloads_max: usize,
    /// Base URL of download links. Defaults to the address used by the client that requested the link.
    pub url: Option<String>,
}

impl Default for Artifacts {
    fn default() -> Self {
        Self {
            bytes_per_sec: 20_000_000,
            bytes_max: 10 * GIB,
            downloads_max: 256,
            url: None,
        }
    }
}

pub(super) fn read(reader: &mut ConfigReader<'_>) -> Artifacts {
    let default = Artifacts::default();
    let mut number = |name, default: u64, low, high| reader.integer(SECTION, name, Some(default), low..=high);
    let bytes_per_sec = number("bytes_per_sec", default.bytes_per_sec, 64 * KIB, 1 << 40);
    let bytes_max = number("bytes_max", default.bytes_max, 0, 1 << 44);
    let downloads_max = number("downloads_max", default.downloads_max as u64, 1, 65_536);
    Artifacts {
        bytes_per_sec,
        bytes_max,
        downloads_max: usize::try_from(downloads_max).unwrap_or(usize::MAX),
        url: url(reader),
    }
}

fn url(reader: &mut ConfigReader<'_>) -> Option<String> {
    let text = reader.optional_text(SECTION, "url")?;
    match endpoint(&text) {
        Ok(url) => Some(url.as_str().trim_end_matches('/').to_owned()),
        Err(_) => {
            let reason = format!(
                "{} is not a valid URL for devices; use SCHEME://HOST:PORT, such as \"https://fleet.example.com\"",
                quoted(&text)
            );
            reader.reject(SECTION, "url", reason);
            None
        }
    }
}
