//! The `[uploads]` section: the object store for files that devices upload.

use std::path::Path;
use std::time::Duration;

use crate::backup_location::{BackupLocation, ObjectStoreConfig};
use crate::reader::ConfigReader;
use crate::schema::secs;
use crate::NodeConfig;

const SECTION: &str = "uploads";

#[derive(Clone, Debug)]
pub struct UploadSection {
    /// `None` disables file upload.
    pub url: Option<BackupLocation>,
    pub store: ObjectStoreConfig,
    pub file_bytes_max: u64,
    /// How long an upload URL is valid.
    pub ttl: Duration,
    pub notifications: bool,
}

pub(crate) fn read(reader: &mut ConfigReader<'_>, directory: &Path, data_dir: &Path) -> UploadSection {
    let absolute = |path: &Path| std::path::absolute(path.join(".")).unwrap_or_else(|_| path.to_owned());
    let (url, store) = crate::object_store::read(reader, SECTION, &absolute(directory), &absolute(data_dir));
    UploadSection {
        url,
        store,
        file_bytes_max: reader.bytes(SECTION, "file_bytes_max", 256 << 20, 1 << 10..=64 << 30),
        ttl: reader.duration(SECTION, "ttl", secs(3600), secs(60)..=secs(48 * 3600)),
        notifications: reader.boolean(SECTION, "notifications", false),
    }
}

/// Devices choose the names of their files, so the location must contain nothing else.
pub(crate) fn check(reader: &mut ConfigReader<'_>, config: &NodeConfig) {
    for (name, other) in [("backup", &config.backup.url), ("archive", &config.archive.url)] {
        if config
            .uploads
            .url
            .as_ref()
            .zip(other.as_ref())
            .is_some_and(|(own, other)| own.overlaps(other))
        {
            reader.reject(
                SECTION,
                "url",
                format!("overlaps {name}.url; use another prefix or directory"),
            );
        }
    }
}
