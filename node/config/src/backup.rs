//! The `[backup]` section: backup location, upload interval and retention.

use std::path::Path;
use std::time::Duration;

use actors::wire::text::quoted;

use super::object_store;
use super::reader::ConfigReader;
use super::schema::secs;
use crate::backup_location::{BackupLocation, ObjectStoreConfig};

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
    /// If `None`, backups are encrypted if the storage is.
    pub encryption: Option<bool>,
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
    let (url, store) = object_store::read(reader, SECTION, directory, data_dir);
    Backup {
        store,
        url,
        interval: reader.duration(SECTION, "interval", secs(10), secs(1)..=secs(600)),
        retention: reader.duration(SECTION, "retention", secs(35 * DAY), secs(3600)..=secs(3650 * DAY)),
        drill: drill(reader),
        encryption: reader.optional_boolean(SECTION, "encryption"),
        rate_bytes: reader.integer(SECTION, "rate_bytes", Some(32 * MIB), 64 << 10..=1 << 40),
        spool_bytes: reader.integer(SECTION, "spool_bytes", Some(1024 * MIB), 16 * MIB..=1 << 40),
        ignore_other_clusters: reader.boolean(SECTION, "ignore_other_clusters", false),
    }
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
