//! The `[edge]` section, which makes a single node an edge of another cluster.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use actors::expr::{Expr, ExprDialect};
use actors::id::DeviceId;
use cluster::edge_admission::EdgeLimits;

use super::reader::ConfigReader;
use super::schema::{resolve, secs};
use super::NodeConfig;

const SECTION: &str = "edge";
const DAY_SECS: u64 = 86_400;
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
        buffer_bytes: reader.bytes(SECTION, "buffer_bytes", 8 << 30, 64 << 10..=1 << 44),
        rate_bytes: reader.bytes(SECTION, "rate_bytes", 0, 0..=1 << 40),
        offline_max: reader.duration(
            SECTION,
            "offline_max",
            secs(90 * DAY_SECS),
            secs(5)..=secs(3_650 * DAY_SECS),
        ),
        high: condition(reader, "high", "stream = 'alarm'"),
        low: condition(reader, "low", "stream = 'debug'"),
        local: condition(reader, "local", "false"),
    };
    if (1..1 << 10).contains(&limits.rate_bytes) {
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

/// Splits a list of URLs.
pub fn parse_upstream(text: &str) -> Result<Vec<String>, &'static str> {
    let checked = text.split(',').map(|url| {
        let url = url.trim().trim_end_matches('/').to_ascii_lowercase();
        let host =
            super::stamp::host_of(&url).ok_or("must be https://HOST[:PORT]; separate several URLs with commas")?;
        if url.starts_with("https://") || is_loopback(&host) {
            Ok(url)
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

/// `None` matches nothing.
fn condition(reader: &mut ConfigReader<'_>, key: &'static str, default: &str) -> Option<Expr> {
    let text = Some(reader.text_or(SECTION, key, default)).filter(|text| text != "false")?;
    let parsed = Expr::parse(&text, ExprDialect::Event)
        .map_err(|error| reader.reject(SECTION, key, error.to_string()))
        .ok()?;
    if let Some(name) = parsed.names().iter().find(|name| {
        name.steps
            .first()
            .is_none_or(|first| !MESSAGE_FIELDS.contains(&first.as_str()))
    }) {
        reader.reject(
            SECTION,
            key,
            format!("uses {name}, but can read only {}", MESSAGE_FIELDS.join(", ")),
        );
    }
    Some(parsed)
}
