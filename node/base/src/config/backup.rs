//! The section `backup`: where backups lie, how often what is new is written there, and how long it is kept.

use std::path::Path;
use std::time::Duration;

use actors::wire::text::quoted;
use cluster::config::ClusterSecret;

use super::reader::{ConfigReader, ValueSource as Given};
use super::schema::{resolve, secs};
use super::security::{self, SECRET_BYTES_MAX};
use super::tls;
use crate::backup_location::{self, BackupLocation, ObjectStoreConfig};

const SECTION: &str = "backup";
const MIB: u64 = 1 << 20;
const DAY: u64 = 24 * 3600;

/// Backups of this node's part of the cluster.
#[derive(Clone, Debug)]
pub struct Backup {
    /// `None`: none are made.
    pub url: Option<BackupLocation>,
    pub store: ObjectStoreConfig,
    /// From one writing of what is new to the next.
    pub interval: Duration,
    /// Any moment of this time can be restored.
    pub retention: Duration,
    pub drill: DrillSchedule,
    /// Of bases, in bytes per second.
    pub rate_bytes: u64,
    /// What may wait on this node's disk while the depot takes nothing, in bytes.
    pub spool_bytes: u64,
    /// A new cluster does not report the backup of a stopped cluster in its backup location.
    pub ignore_other_clusters: bool,
}

/// How often a backup proves that it can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrillSchedule {
    Daily,
    Weekly,
    Monthly,
    Off,
}

impl DrillSchedule {
    /// `None`: never by itself.
    pub fn interval(self) -> Option<Duration> {
        match self {
            Self::Daily => Some(secs(DAY)),
            Self::Weekly => Some(secs(7 * DAY)),
            Self::Monthly => Some(secs(30 * DAY)),
            Self::Off => None,
        }
    }
}

pub fn read(reader: &mut ConfigReader<'_>, directory: &Path, data_dir: &Path) -> Backup {
    let location = reader.optional_text(SECTION, "url");
    let location = location.and_then(|text| match BackupLocation::parse(&text, directory) {
        Ok(location) => Some(location),
        Err(reason) => {
            reader.reject(SECTION, "url", reason);
            None
        }
    });
    let url = location.and_then(|location| check_outside_data_dir(reader, location, data_dir));
    Backup {
        store: store(reader, directory, matches!(url, Some(BackupLocation::S3(_)))),
        url,
        interval: reader.duration(SECTION, "interval", secs(10), secs(1)..=secs(600)),
        retention: reader.duration(SECTION, "retention", secs(35 * DAY), secs(3600)..=secs(3650 * DAY)),
        drill: drill(reader),
        rate_bytes: reader.integer(SECTION, "rate_bytes", Some(32 * MIB), 64 << 10..=1 << 40),
        spool_bytes: reader.integer(SECTION, "spool_bytes", Some(1024 * MIB), 16 * MIB..=1 << 40),
        ignore_other_clusters: reader.boolean(SECTION, "ignore_other_clusters", false),
    }
}

/// A backup beside the data is lost with it, and one within it would be taken for data.
fn check_outside_data_dir(
    reader: &mut ConfigReader<'_>,
    location: BackupLocation,
    data_dir: &Path,
) -> Option<BackupLocation> {
    if !matches!(&location, BackupLocation::Directory(path) if path.starts_with(data_dir)) {
        return Some(location);
    }
    let reason = format!(
        "{location} lies within node.data_dir and would be lost with it; name another disk or another machine's directory"
    );
    reader.reject(SECTION, "url", reason);
    None
}

fn drill(reader: &mut ConfigReader<'_>) -> DrillSchedule {
    match reader.text_or(SECTION, "drill", "weekly").as_str() {
        "daily" => DrillSchedule::Daily,
        "weekly" => DrillSchedule::Weekly,
        "monthly" => DrillSchedule::Monthly,
        "off" => DrillSchedule::Off,
        other => {
            let reason = format!(
                "{} is unknown, \"daily\", \"weekly\", \"monthly\" or \"off\" is allowed",
                quoted(other)
            );
            reader.reject(SECTION, "drill", reason);
            DrillSchedule::Weekly
        }
    }
}

fn store(reader: &mut ConfigReader<'_>, directory: &Path, is_bucket: bool) -> ObjectStoreConfig {
    let endpoint = reader.optional_text(SECTION, "endpoint");
    let endpoint = endpoint.and_then(|text| match backup_location::endpoint(&text) {
        Ok(url) => Some(url),
        Err(reason) => {
            reader.reject(SECTION, "endpoint", reason);
            None
        }
    });
    let region = reader.text_or(SECTION, "region", "us-east-1");
    let access_key_id = reader.optional_text(SECTION, "access_key_id");
    let secret_access_key = secret(reader, directory);
    let has = |reader: &ConfigReader<'_>, name: &str| reader.source(SECTION, name) != Given::Unset;
    let has_secret = has(reader, "secret_access_key") || has(reader, "secret_access_key_file");
    match (is_bucket, &access_key_id) {
        (true, Some(_)) if !has_secret => {
            let reason = "needs its secret: name a file with secret_access_key_file";
            reader.reject(SECTION, "access_key_id", reason);
        }
        (true, None) if has_secret && !has(reader, "access_key_id") => {
            reader.reject(SECTION, "access_key_id", "is missing: whose secret is it?");
        }
        _ => {}
    }
    let ca_file = reader
        .optional_text(SECTION, "ca_file")
        .map(|file| resolve(directory, &file));
    if let Some(file) = &ca_file {
        // The store is asked with the file; one that cannot be used is told of here.
        tls::load_ca_certificates(reader, (SECTION, "ca_file"), file);
    }
    ObjectStoreConfig {
        endpoint,
        region: Some(region),
        access_key_id: access_key_id.map(|id| id.trim().to_owned()),
        secret_access_key,
        ca_file,
    }
}

/// Whoever runs the store chose it, so it may be shorter than the secrets of a cluster.
fn secret(reader: &mut ConfigReader<'_>, directory: &Path) -> Option<ClusterSecret> {
    let names = ("secret_access_key", "secret_access_key_file");
    let (key, secret) = security::optional_token(reader, SECTION, names, directory)?;
    let is_text = std::str::from_utf8(&secret.0).is_ok_and(|text| !text.is_empty() && text.len() <= SECRET_BYTES_MAX);
    if !is_text {
        let reason = format!("is no secret of a store; it has 1 to {SECRET_BYTES_MAX} printable characters");
        reader.reject(SECTION, key, reason);
        return None;
    }
    Some(secret)
}
