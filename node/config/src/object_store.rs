//! The keys that `[backup]`, `[archive]` and `[uploads]` share: a location, and the connection to its object store.

use std::path::Path;

use actors::wire::text::quoted;
use cluster::config::ClusterSecret;
use node_auth::store_access::{CredentialSource, StoreAccess};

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
        access: access(reader, section, directory, is_bucket),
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

fn access(reader: &mut ConfigReader<'_>, section: &'static str, directory: &Path, is_bucket: bool) -> StoreAccess {
    let source = match reader
        .text_or(section, "credentials", "static")
        .replace('-', "_")
        .as_str()
    {
        "static" => CredentialSource::Static,
        "web_identity" => CredentialSource::WebIdentity,
        "instance_role" => CredentialSource::InstanceRole,
        other => {
            let reason = format!(
                "{} is unknown; use \"static\", \"web_identity\" or \"instance_role\"",
                quoted(other)
            );
            reader.reject(section, "credentials", reason);
            CredentialSource::Static
        }
    };
    let mut text = |name| reader.optional_text(section, name);
    let access = StoreAccess {
        source,
        role_arn: text("role_arn"),
        token_file: text("web_identity_token_file").map(|file| resolve(directory, &file)),
        endpoint: text("credentials_endpoint"),
        server_side_encryption: text("server_side_encryption"),
        kms_key_id: text("kms_key_id"),
        ..StoreAccess::default()
    };
    let (encryption, is_static) = (
        access.server_side_encryption.as_deref(),
        source == CredentialSource::Static,
    );
    let web_identity = (
        source == CredentialSource::WebIdentity,
        "requires credentials = \"web_identity\"",
    );
    let is_url = |url: &str| match source {
        CredentialSource::WebIdentity => node_auth::https::service_url(url).is_ok(),
        _ => backup_location::endpoint(url).is_ok(),
    };
    for (name, (is_valid, reason)) in [
        ("access_key_id", (is_static, "requires credentials = \"static\"")),
        ("role_arn", web_identity),
        ("web_identity_token_file", web_identity),
        (
            "credentials_endpoint",
            (!is_static, "is not used with credentials = \"static\""),
        ),
        (
            "credentials_endpoint",
            (
                access.endpoint.as_deref().is_some_and(is_url),
                "is not a valid URL; STS requires https:// except on loopback",
            ),
        ),
        (
            "server_side_encryption",
            (
                matches!(encryption, Some("AES256" | "aws:kms")),
                "must be \"AES256\" or \"aws:kms\"",
            ),
        ),
        ("server_side_encryption", (is_bucket, "requires an s3:// URL")),
        (
            "kms_key_id",
            (
                encryption == Some("aws:kms"),
                "requires server_side_encryption = \"aws:kms\"",
            ),
        ),
    ] {
        if !is_valid && reader.source(section, name) != ValueSource::Unset {
            reader.reject(section, name, reason);
        }
    }
    access
}
