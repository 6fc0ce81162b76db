//! The `[console]` section: the displayed name, and the optional tile server of maps.

use crate::reader::ConfigReader;

const SECTION: &str = "console";

#[derive(Clone, Debug)]
pub struct ConsoleSection {
    pub cluster_name: Option<String>,
    /// `None` selects the bundled outline.
    pub tile_url: Option<String>,
    pub tile_attribution: Option<String>,
}

impl ConsoleSection {
    /// The source that the page's content security policy must allow.
    pub fn tile_origin(&self) -> Option<&str> {
        origin(self.tile_url.as_deref()?)
    }
}

pub(crate) fn read(reader: &mut ConfigReader<'_>) -> ConsoleSection {
    let tile_url = reader.optional_text(SECTION, "tile_url");
    if tile_url.as_deref().is_some_and(|url| origin(url).is_none()) {
        reader.reject(
            SECTION,
            "tile_url",
            "must be an HTTP or HTTPS URL whose path has {z}, {x} and {y}, and no other placeholder",
        );
    }
    ConsoleSection {
        cluster_name: reader.optional_text(SECTION, "cluster_name"),
        tile_url,
        tile_attribution: reader.optional_text(SECTION, "tile_attribution"),
    }
}

fn origin(url: &str) -> Option<&str> {
    let (host, path) = url
        .strip_prefix("https://")
        .or(url.strip_prefix("http://"))?
        .split_once('/')?;
    let is_host = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-:".contains(c));
    let is_template = path.matches('{').count() == 3 && ["{z}", "{x}", "{y}"].iter().all(|part| path.contains(part));
    (is_host && is_template).then(|| &url[..url.len() - path.len() - 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_origin_reaches_the_policy() {
        assert_eq!(
            origin("https://tiles.example:8443/{z}/{x}/{y}.png"),
            Some("https://tiles.example:8443")
        );
        for url in [
            "https://a; script-src */{z}/{x}/{y}",
            "https://{s}.example/{z}/{x}/{y}",
            "https://a/{z}",
            "ftp://a/{z}/{x}/{y}",
        ] {
            assert_eq!(origin(url), None, "{url}");
        }
    }
}
