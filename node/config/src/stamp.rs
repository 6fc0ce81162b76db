//! The `[stamp]` and `[replication]` sections: this cluster's name and address for other clusters, and the limits of
//! the replication between them.

use std::time::Duration;

use cluster::NodeAddress;

use super::reader::ConfigReader;
use super::schema::secs;

#[derive(Clone, Debug)]
pub struct StampSection {
    pub name: Option<String>,
    /// Empty means the addresses of all nodes.
    pub urls: Vec<String>,
    pub mqtt: Option<NodeAddress>,
    pub backlog_bytes: u64,
    /// 0 means unlimited.
    pub rate_bytes: u64,
    pub digest_interval: Duration,
    pub failover_after: Duration,
}

pub(super) fn read(reader: &mut ConfigReader<'_>) -> StampSection {
    let name = reader.optional_text("stamp", "name");
    if name
        .as_deref()
        .is_some_and(|name| !cluster::catalog::tenants::is_valid_name(name))
    {
        let rule = "must have 1 to 32 characters from a-z, 0-9 and '-', start with a letter and not end with '-'";
        reader.reject("stamp", "name", rule);
    }
    let urls = reader.optional_text("stamp", "url").unwrap_or_default();
    let urls: Vec<String> = urls
        .split([',', ' '])
        .filter(|url| !url.is_empty())
        .map(|url| url.trim_end_matches('/').to_owned())
        .collect();
    if !urls.iter().all(|url| host_of(url).is_some()) {
        reader.reject(
            "stamp",
            "url",
            "must be https://HOST[:PORT] or http://HOST[:PORT]; separate several URLs with commas",
        );
    }
    let mqtt = reader
        .optional_text("stamp", "mqtt")
        .map(|text| text.parse::<NodeAddress>());
    if matches!(mqtt, Some(Err(_))) {
        reader.reject("stamp", "mqtt", "must be HOST:PORT");
    }
    let rate_bytes = reader.bytes("replication", "rate_bytes", 0, 0..=1 << 40);
    if (1..1 << 14).contains(&rate_bytes) {
        reader.reject("replication", "rate_bytes", "must be at least 16KiB, or 0 for no limit");
    }
    StampSection {
        name,
        urls,
        mqtt: mqtt.and_then(Result::ok),
        backlog_bytes: reader.bytes("replication", "backlog_bytes", 4 << 30, 64 << 10..=1 << 44),
        rate_bytes,
        digest_interval: reader.duration(
            "replication",
            "digest_interval",
            secs(3600),
            secs(1)..=secs(30 * 86_400),
        ),
        failover_after: reader.duration("replication", "failover_after", secs(30), secs(8)..=secs(86_400)),
    }
}

/// `None` unless `url` is an HTTP or HTTPS URL without credentials, path or query.
pub fn host_of(url: &str) -> Option<String> {
    let authority = url.strip_prefix("https://").or(url.strip_prefix("http://"))?;
    let address = authority
        .parse::<NodeAddress>()
        .or_else(|_| format!("{authority}:1").parse());
    Some(
        address
            .ok()
            .filter(|_| !authority.contains(['/', '@', '?']))?
            .host()
            .to_string(),
    )
}
