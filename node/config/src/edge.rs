//! The `[edge]` section, which makes a single node an edge of another cluster.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use actors::expr::{Expr, ExprDialect};
use actors::id::DeviceId;
use cluster::edge_admission::EdgeLimits;

use super::reader::ConfigReader;
use super::schema::{resolve, secs};
use super::NodeConfig;

const SECTION: &str = "edge";
const DAY_SECS: u64 = 86_400;
pub(crate) const BUFFER_BYTES: RangeInclusive<u64> = 64 << 10..=1 << 44;
/// Besides 0.
pub(crate) const RATE_BYTES: RangeInclusive<u64> = 1 << 10..=1 << 40;
pub(crate) const OFFLINE_MAX: Duration = Duration::from_secs(3_650 * DAY_SECS);
/// What a priority expression can read.
const MESSAGE_FIELDS: [&str; 6] = ["device", "stream", "content_type", "message_id", "properties", "body"];

#[derive(Clone, Debug)]
pub struct EdgeSection {
    pub name: DeviceId,
    pub tenant: String,
    pub upstream: Vec<String>,
    pub key_file: PathBuf,
    pub ca_file: Option<PathBuf>,
    /// May contain a password.
    pub proxy: Option<cluster::config::ClusterSecret>,
    pub limits: EdgeLimits,
    pub module_keys_file: PathBuf,
}

/// `None` unless `edge.upstream` is set.
pub(super) fn read(reader: &mut ConfigReader<'_>, directory: &Path) -> Option<EdgeSection> {
    let (upstream, name) = (
        reader.optional_text(SECTION, "upstream"),
        reader.optional_text(SECTION, "name"),
    );
    let tenant = reader.text_or(SECTION, "tenant", cluster::catalog::tenants::DEFAULT);
    let key_file = resolve(directory, &reader.text_or(SECTION, "key_file", "edge.key"));
    let ca_file = reader
        .optional_text(SECTION, "ca_file")
        .map(|file| resolve(directory, &file));
    let proxy = reader.optional_text(SECTION, "proxy").filter(|text| !text.is_empty());
    let limits = EdgeLimits {
        buffer_bytes: reader.bytes(SECTION, "buffer_bytes", 8 << 30, BUFFER_BYTES),
        rate_bytes: reader.bytes(SECTION, "rate_bytes", 0, 0..=*RATE_BYTES.end()),
        offline_max: reader.duration(SECTION, "offline_max", secs(90 * DAY_SECS), secs(5)..=OFFLINE_MAX),
        high: condition(reader, "high", "stream = 'alarm'"),
        low: condition(reader, "low", "stream = 'debug'"),
        local: condition(reader, "local", "false"),
    };
    if (1..*RATE_BYTES.start()).contains(&limits.rate_bytes) {
        reader.reject(SECTION, "rate_bytes", "must be at least 1KiB, or 0 for no limit");
    }
    let module_keys_file = resolve(directory, &reader.text_or(SECTION, "module_keys_file", "modules.pem"));
    if upstream.is_none() && name.is_some() {
        // The node would acknowledge messages without buffering them.
        reader.missing(SECTION, "upstream");
    }
    let upstream = parse_upstream(&upstream?)
        .map_err(|reason| reader.reject(SECTION, "upstream", reason))
        .ok()?;
    let name = DeviceId::parse(&name.unwrap_or_default());
    let name = name
        .map_err(|_| {
            reader.reject(
                SECTION,
                "name",
                "must be the name that `holdfast edge create` was given",
            )
        })
        .ok()?;
    Some(EdgeSection {
        name,
        tenant,
        upstream,
        key_file,
        ca_file,
        proxy: proxy.map(|url| cluster::config::ClusterSecret(url.into_bytes())),
        limits,
        module_keys_file,
    })
}

pub(super) fn check(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    if config.edge.is_some() && (config.cluster.shards != 1 || config.cluster.members.len() != 1) {
        reader.reject(
            SECTION,
            "upstream",
            "an edge is one node with one shard; create it with `holdfast edge init --upstream URL --token-file FILE`",
        );
    }
}

/// Splits a list of URLs. Each may have the path prefix under which a reverse proxy serves upstream.
pub fn parse_upstream(text: &str) -> Result<Vec<String>, &'static str> {
    let checked = text.split(',').map(|url| {
        let url = url.trim().trim_end_matches('/');
        let (origin, prefix) = url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(at, _)| at));
        let origin = origin.to_ascii_lowercase();
        let host = super::stamp::host_of(&origin)
            .ok_or("must be https://HOST[:PORT][/PREFIX]; separate several URLs with commas")?;
        let is_segment = |it: &str| {
            !["", ".", ".."].contains(&it) && it.chars().all(|c| c.is_ascii_alphanumeric() || "-._~%".contains(c))
        };
        if !prefix.split('/').skip(1).all(is_segment) {
            Err("has an invalid path prefix; use letters, digits and -._~% between single slashes, and no query")
        } else if origin.starts_with("https://") || is_loopback(&host) {
            Ok(origin + prefix)
        } else {
            Err("must use https://; plain HTTP is allowed only on loopback")
        }
    });
    checked.collect()
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .trim_matches(['[', ']'])
            .parse::<IpAddr>()
            .is_ok_and(|ip| ip.is_loopback())
}

fn condition(reader: &mut ConfigReader<'_>, key: &'static str, default: &str) -> Option<Expr> {
    parse_condition(&reader.text_or(SECTION, key, default))
        .map_err(|reason| reader.reject(SECTION, key, reason))
        .ok()?
}

/// `None` matches nothing.
pub(crate) fn parse_condition(text: &str) -> Result<Option<Expr>, String> {
    if text == "false" {
        return Ok(None);
    }
    let parsed = Expr::parse(text, ExprDialect::Event).map_err(|error| error.to_string())?;
    if let Some(name) = parsed.names().iter().find(|name| {
        name.steps
            .first()
            .is_none_or(|first| !MESSAGE_FIELDS.contains(&first.as_str()))
    }) {
        return Err(format!("uses {name}, but can read only {}", MESSAGE_FIELDS.join(", ")));
    }
    Ok(Some(parsed))
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_upstream_url_may_have_a_path_prefix() {
        for (url, expected) in [
            ("HTTPS://EU.example.com/", Some("https://eu.example.com")),
            (
                "https://EU.example.com:8443/IoT/v2/",
                Some("https://eu.example.com:8443/IoT/v2"),
            ),
            ("http://[::1]:80/iot", Some("http://[::1]:80/iot")),
            ("http://example.com/localhost", None),
            ("https://example.com/iot?a=b", None),
            ("https://example.com/a/../b", None),
            ("https://example.com//iot", None),
            ("example.com/a/b/c", None),
        ] {
            let parsed = super::parse_upstream(url).ok();
            assert_eq!(parsed.as_ref().map(|urls| urls[0].as_str()), expected, "{url}");
        }
    }
}
