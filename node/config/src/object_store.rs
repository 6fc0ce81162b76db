//! The keys that `[backup]` and `[archive]` share: a location, and the connection to its object store.

use std::path::Path;

use cluster::config::ClusterSecret;

use super::reader::{ConfigReader, ValueSource};
use super::schema::resolve;
use super::security::{self, SECRET_BYTES_MAX};
use super::tls;
use crate::backup_location::{self, BackupLocation, ObjectStoreConfig};

/// The location is `None` if `url` is unset or invalid.
pub fn read(
    reader: &mut ConfigReader<'_>,
    section: &'static str,
    directory: &Path,
    data_dir: &Path,
) -> (Option<BackupLocation>, ObjectStoreConfig) {
    let location = reader.optional_text(section, "url");
    let location = location.and_then(|text| match BackupLocation::parse(&text, directory) {
        Ok(location) => Some(location),
        Err(reason) => {
            reader.reject(section, "url", reason);
            None
        }
    });
    let url = location.and_then(|location| check_outside_data_dir(reader, section, location, data_dir));
    let store = store(reader, section, directory, matches!(url, Some(BackupLocation::S3(_))));
    (url, store)
}

/// Rejects a location inside the data directory, where its files would be lost with the data or mistaken for it.
pub fn check_outside_data_dir(
    reader: &mut ConfigReader<'_>,
    section: &'static str,
    location: BackupLocation,
    data_dir: &Path,
) -> Option<BackupLocation> {
    if !matches!(&location, BackupLocation::Directory(path) if path.starts_with(data_dir)) {
        return Some(location);
    }
    let reason =
        format!("{location} is inside node.data_dir and would be lost with it; use another disk or a remote directory");
    reader.reject(section, "url", reason);
    None
}

fn store(reader: &mut ConfigReader<'_>, section: &'static str, directory: &Path, is_bucket: bool) -> ObjectStoreConfig {
    let endpoint = reader.optional_text(section, "endpoint");
    let endpoint = endpoint.and_then(|text| match backup_location::endpoint(&text) {
        Ok(url) => Some(url),
        Err(reason) => {
            reader.reject(section, "endpoint", reason);
            None
        }
    });
    let region = reader.text_or(section, "region", "us-east-1");
    let access_key_id = reader.optional_text(section, "access_key_id");
    let secret_access_key = secret(reader, section, directory);
    let has = |reader: &ConfigReader<'_>, name: &str| reader.source(section, name) != ValueSource::Unset;
    let has_secret = has(reader, "secret_access_key") || has(reader, "secret_access_key_file");
    match (is_bucket, &access_key_id) {
        (true, Some(_)) if !has_secret => {
            let reason = "requires a secret key; set secret_access_key_file";
            reader.reject(section, "access_key_id", reason);
        }
        (true, None) if has_secret && !has(reader, "access_key_id") => {
            reader.reject(
                section,
                "access_key_id",
                "is missing; it is required when a secret access key is set",
            );
        }
        _ => {}
    }
    let ca_file = reader
        .optional_text(section, "ca_file")
        .map(|file| resolve(directory, &file));
    if let Some(file) = &ca_file {
        // Validate the CA file now, so that an unusable one is reported as a configuration error.
        tls::load_ca_certificates(reader, (section, "ca_file"), file);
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
fn secret(reader: &mut ConfigReader<'_>, section: &'static str, directory: &Path) -> Option<ClusterSecret> {
    let names = ("secret_access_key", "secret_access_key_file");
    let (key, secret) = security::optional_token(reader, section, names, directory)?;
    let is_text = std::str::from_utf8(&secret.0).is_ok_and(|text| !text.is_empty() && text.len() <= SECRET_BYTES_MAX);
    if !is_text {
        let reason =
            format!("is not a valid secret access key; it must be 1 to {SECRET_BYTES_MAX} printable characters");
        reader.reject(section, key, reason);
        return None;
    }
    Some(secret)
}
