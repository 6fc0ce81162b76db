//! The section `backup`: where backups lie, how often what is new is written there, and how long it is kept.

use std::path::Path;
use std::time::Duration;

use actors::wire::text::quoted;
use cluster::config::Secret;

use super::reader::{Place as Given, Reader};
use super::schema::{resolve, secs};
use super::security::{self, SECRET_BYTES_MAX};
use super::tls;
use crate::depot::{self, Place, Store};

const SECTION: &str = "backup";
const MIB: u64 = 1 << 20;
const DAY: u64 = 24 * 3600;

/// Backups of this node's part of the cluster.
#[derive(Clone, Debug)]
pub struct Backup {
    /// `None`: none are made.
    pub depot: Option<Place>,
    pub store: Store,
    /// From one writing of what is new to the next.
    pub interval: Duration,
    /// Any moment of this time can be restored.
    pub keep: Duration,
    pub drill: Drill,
    /// Of bases, in bytes per second.
    pub rate_bytes: u64,
    /// What may wait on this node's disk while the depot takes nothing, in bytes.
    pub spool_bytes: u64,
    /// A new cluster does not report the backup of a stopped cluster in its backup location.
    pub ignore_other_clusters: bool,
}

/// How often a backup proves that it can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drill {
    Daily,
    Weekly,
    Monthly,
    Off,
}

impl Drill {
    /// `None`: never by itself.
    pub fn every(self) -> Option<Duration> {
        match self {
            Self::Daily => Some(secs(DAY)),
            Self::Weekly => Some(secs(7 * DAY)),
            Self::Monthly => Some(secs(30 * DAY)),
            Self::Off => None,
        }
    }
}

pub fn read(reader: &mut Reader<'_>, directory: &Path, data_dir: &Path) -> Backup {
    let place = reader.optional_text(SECTION, "url");
    let place = place.and_then(|text| match Place::parse(&text, directory) {
        Ok(place) => Some(place),
        Err(reason) => {
            reader.refuse(SECTION, "url", reason);
            None
        }
    });
    let depot = place.and_then(|place| outside(reader, place, data_dir));
    Backup {
        store: store(reader, directory, matches!(depot, Some(Place::Bucket(_)))),
        depot,
        interval: reader.duration(SECTION, "interval", secs(10), secs(1)..=secs(600)),
        keep: reader.duration(SECTION, "retention", secs(35 * DAY), secs(3600)..=secs(3650 * DAY)),
        drill: drill(reader),
        rate_bytes: reader.integer(SECTION, "rate_bytes", Some(32 * MIB), 64 << 10..=1 << 40),
        spool_bytes: reader.integer(SECTION, "spool_bytes", Some(1024 * MIB), 16 * MIB..=1 << 40),
        ignore_other_clusters: reader.boolean(SECTION, "ignore_other_clusters", false),
    }
}

/// A backup beside the data is lost with it, and one within it would be taken for data.
fn outside(reader: &mut Reader<'_>, place: Place, data_dir: &Path) -> Option<Place> {
    if !matches!(&place, Place::Directory(path) if path.starts_with(data_dir)) {
        return Some(place);
    }
    let reason = format!(
        "{place} lies within node.data_dir and would be lost with it; name another disk or another machine's directory"
    );
    reader.refuse(SECTION, "url", reason);
    None
}

fn drill(reader: &mut Reader<'_>) -> Drill {
    match reader.text_or(SECTION, "drill", "weekly").as_str() {
        "daily" => Drill::Daily,
        "weekly" => Drill::Weekly,
        "monthly" => Drill::Monthly,
        "off" => Drill::Off,
        other => {
            let reason = format!(
                "{} is unknown, \"daily\", \"weekly\", \"monthly\" or \"off\" is allowed",
                quoted(other)
            );
            reader.refuse(SECTION, "drill", reason);
            Drill::Weekly
        }
    }
}

fn store(reader: &mut Reader<'_>, directory: &Path, is_bucket: bool) -> Store {
    let endpoint = reader.optional_text(SECTION, "endpoint");
    let endpoint = endpoint.and_then(|text| match depot::endpoint(&text) {
        Ok(url) => Some(url),
        Err(reason) => {
            reader.refuse(SECTION, "endpoint", reason);
            None
        }
    });
    let region = reader.text_or(SECTION, "region", "us-east-1");
    let access_key_id = reader.optional_text(SECTION, "access_key_id");
    let secret_access_key = secret(reader, directory);
    let has = |reader: &Reader<'_>, name: &str| reader.place(SECTION, name) != Given::Nowhere;
    let has_secret = has(reader, "secret_access_key") || has(reader, "secret_access_key_file");
    match (is_bucket, &access_key_id) {
        (true, Some(_)) if !has_secret => {
            let reason = "needs its secret: name a file with secret_access_key_file";
            reader.refuse(SECTION, "access_key_id", reason);
        }
        (true, None) if has_secret && !has(reader, "access_key_id") => {
            reader.refuse(SECTION, "access_key_id", "is missing: whose secret is it?");
        }
        _ => {}
    }
    let ca_file = reader
        .optional_text(SECTION, "ca_file")
        .map(|file| resolve(directory, &file));
    if let Some(file) = &ca_file {
        // The store is asked with the file; one that cannot be used is told of here.
        tls::trusted(reader, (SECTION, "ca_file"), file);
    }
    Store {
        endpoint,
        region: Some(region),
        access_key_id: access_key_id.map(|id| id.trim().to_owned()),
        secret_access_key,
        ca_file,
    }
}

/// Whoever runs the store chose it, so it may be shorter than the secrets of a cluster.
fn secret(reader: &mut Reader<'_>, directory: &Path) -> Option<Secret> {
    let names = ("secret_access_key", "secret_access_key_file");
    let (key, secret) = security::token_of(reader, SECTION, names, directory)?;
    let is_text = std::str::from_utf8(&secret.0).is_ok_and(|text| !text.is_empty() && text.len() <= SECRET_BYTES_MAX);
    if !is_text {
        let reason = format!("is no secret of a store; it has 1 to {SECRET_BYTES_MAX} printable characters");
        reader.refuse(SECTION, key, reason);
        return None;
    }
    Some(secret)
}
