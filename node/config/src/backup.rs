//! The `[backup]` section: backup location, upload interval and retention.

use std::path::Path;
use std::time::Duration;

use actors::wire::text::quoted;
use cluster::config::ClusterSecret;

use super::reader::{ConfigReader, ValueSource};
use super::schema::{resolve, secs};
use super::security::{self, SECRET_BYTES_MAX};
use super::tls;
use crate::backup_location::{self, BackupLocation, ObjectStoreConfig};

const SECTION: &str = "backup";
const MIB: u64 = 1 << 20;
const DAY: u64 = 24 * 3600;

/// Backup settings for this node.
#[derive(Clone, Debug)]
pub struct Backup {
    /// Backup location. `None` disables backups.
    pub url: Option<BackupLocation>,
    pub store: ObjectStoreConfig,
    /// Interval between incremental uploads.
    pub interval: Duration,
    /// Any point in time within this period can be restored.
    pub retention: Duration,
    pub drill: DrillSchedule,
    /// Rate limit for full backups, in bytes per second.
    pub rate_bytes: u64,
    /// Maximum bytes spooled on local disk while the backup store is unavailable.
    pub spool_bytes: u64,
    /// A new cluster does not report the backup of a stopped cluster in its backup location.
    pub ignore_other_clusters: bool,
}

/// How often a restore drill verifies the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrillSchedule {
    Daily,
    Weekly,
    Monthly,
    Off,
}

impl DrillSchedule {
    /// `None` if scheduled drills are disabled.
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

/// Rejects a location inside the data directory, where the backup would be lost with the data or mistaken for it.
fn check_outside_data_dir(
    reader: &mut ConfigReader<'_>,
    location: BackupLocation,
    data_dir: &Path,
) -> Option<BackupLocation> {
    if !matches!(&location, BackupLocation::Directory(path) if path.starts_with(data_dir)) {
        return Some(location);
    }
    let reason =
        format!("{location} is inside node.data_dir and would be lost with it; use another disk or a remote directory");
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
                "{} is unknown; use \"daily\", \"weekly\", \"monthly\" or \"off\"",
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
    let has = |reader: &ConfigReader<'_>, name: &str| reader.source(SECTION, name) != ValueSource::Unset;
    let has_secret = has(reader, "secret_access_key") || has(reader, "secret_access_key_file");
    match (is_bucket, &access_key_id) {
        (true, Some(_)) if !has_secret => {
            let reason = "requires a secret key; set secret_access_key_file";
            reader.reject(SECTION, "access_key_id", reason);
        }
        (true, None) if has_secret && !has(reader, "access_key_id") => {
            reader.reject(
                SECTION,
                "access_key_id",
                "is missing; it is required when a secret access key is set",
            );
        }
        _ => {}
    }
    let ca_file = reader
        .optional_text(SECTION, "ca_file")
        .map(|file| resolve(directory, &file));
    if let Some(file) = &ca_file {
        // Validate the CA file now, so that an unusable one is reported as a configuration error.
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

/// Reads the object store's secret key. It is issued externally, so the minimum length of cluster secrets does not
/// apply.
fn secret(reader: &mut ConfigReader<'_>, directory: &Path) -> Option<ClusterSecret> {
    let names = ("secret_access_key", "secret_access_key_file");
    let (key, secret) = security::optional_token(reader, SECTION, names, directory)?;
    let is_text = std::str::from_utf8(&secret.0).is_ok_and(|text| !text.is_empty() && text.len() <= SECRET_BYTES_MAX);
    if !is_text {
        let reason =
            format!("is not a valid secret access key; it must be 1 to {SECRET_BYTES_MAX} printable characters");
        reader.reject(SECTION, key, reason);
        return None;
    }
    Some(secret)
}
