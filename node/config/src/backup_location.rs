//! Parses backup and archive locations: a directory, or a bucket in an S3-compatible object store.
//!
//! Only validates syntax; performs no I/O.

use std::fmt;
use std::path::{Path, PathBuf};

use actors::wire::text::quoted;
use cluster::config::ClusterSecret;
use reqwest::Url;

/// Maximum length of a key prefix, in bytes.
const PREFIX_BYTES_MAX: usize = 256;

/// The location of a backup store or an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupLocation {
    Directory(PathBuf),
    S3(BucketLocation),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketLocation {
    pub name: String,
    /// Key prefix without leading or trailing slashes. Empty for the whole bucket.
    pub prefix: String,
}

/// Connection settings for an object store. Unset values come from `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` or
/// defaults.
#[derive(Clone, Debug, Default)]
pub struct ObjectStoreConfig {
    /// Endpoint of a non-AWS store, which is addressed path-style as `ENDPOINT/BUCKET/KEY`.
    pub endpoint: Option<Url>,
    pub region: Option<String>,
    pub access_key_id: Option<String>,
    pub secret_access_key: Option<ClusterSecret>,
    /// CA certificates for the endpoint. Defaults to the system trust store.
    pub ca_file: Option<PathBuf>,
    pub access: node_auth::store_access::StoreAccess,
}

impl BackupLocation {
    /// Whether one location contains the other. Symbolic links are not resolved.
    pub fn overlaps(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|location| PathBuf::from(location.to_string()));
        own.starts_with(&other) || other.starts_with(&own)
    }

    /// Parses `s3://BUCKET/PREFIX`, `file:///DIRECTORY` or a path. Relative paths are resolved against `base`.
    pub fn parse(text: &str, base: &Path) -> Result<Self, String> {
        let text = text.trim();
        let Some((scheme, rest)) = text.split_once("://") else {
            return if text.is_empty() {
                Err("is empty; use a directory or s3://BUCKET/PREFIX".to_owned())
            } else {
                Ok(Self::Directory(base.join(text)))
            };
        };
        match scheme.to_ascii_lowercase().as_str() {
            "s3" => BucketLocation::parse(rest).map(Self::S3),
            "file" => {
                let path = Url::parse(text).ok().and_then(|url| url.to_file_path().ok());
                path.map(Self::Directory)
                    .ok_or_else(|| format!("{} is not a valid directory URL; use file:///DIRECTORY", quoted(text)))
            }
            "http" | "https" => Err(format!(
                "{} is an object store URL; use s3://BUCKET/PREFIX here and set this URL as the endpoint",
                quoted(text)
            )),
            _ => Err(format!(
                "{} is not a valid location; use a directory or s3://BUCKET/PREFIX",
                quoted(text)
            )),
        }
    }
}

impl BucketLocation {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, prefix) = text.split_once('/').unwrap_or((text, ""));
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.');
        if !(3..=63).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(format!(
                "{} is not a valid bucket name; use 3 to 63 lowercase letters, digits, - and .",
                quoted(name)
            ));
        }
        let prefix = prefix.trim_matches('/');
        let is_invalid = |part: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.=+@".contains(&byte);
            part.is_empty() || part == "." || part == ".." || !part.bytes().all(is_allowed)
        };
        if prefix.len() > PREFIX_BYTES_MAX || (!prefix.is_empty() && prefix.split('/').any(is_invalid)) {
            return Err(format!(
                "{} is not a valid prefix; use at most {PREFIX_BYTES_MAX} letters, digits and - _ . = + @, in \
                 segments separated by single slashes",
                quoted(prefix)
            ));
        }
        Ok(Self {
            name: name.to_owned(),
            prefix: prefix.to_owned(),
        })
    }
}

/// Parses an object store endpoint URL.
pub fn endpoint(text: &str) -> Result<Url, String> {
    let is_valid = |url: &Url| {
        let bare = url.username().is_empty() && url.password().is_none() && url.query().is_none();
        matches!(url.scheme(), "http" | "https") && url.host_str().is_some() && url.path() == "/" && bare
    };
    Url::parse(text.trim()).ok().filter(is_valid).ok_or_else(|| {
        // Do not quote the input: it may contain a password.
        "is not a valid object store endpoint; use https://HOST:PORT without a path, user or password".to_owned()
    })
}

/// Whether traffic to the endpoint leaves this host unencrypted.
pub fn is_remote_plaintext(endpoint: &Url) -> bool {
    endpoint.scheme() == "http" && !node_auth::https::is_loopback(endpoint)
}

impl fmt::Display for BackupLocation {
    /// Uses the configuration file's syntax.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3(BucketLocation { name, prefix }) if prefix.is_empty() => write!(f, "s3://{name}"),
            Self::S3(BucketLocation { name, prefix }) => write!(f, "s3://{name}/{prefix}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_backup_locations() {
        let shown =
            |text: &str| BackupLocation::parse(text, Path::new("/etc/holdfast")).map(|location| location.to_string());
        for (text, expected) in [
            ("/srv/backup", "/srv/backup"),
            ("backup", "/etc/holdfast/backup"),
            ("file:///srv/my%20backup", "/srv/my backup"),
            ("FILE:///srv/b", "/srv/b"),
            ("s3://fleet-backup", "s3://fleet-backup"),
            (" s3://fleet-backup/ ", "s3://fleet-backup"),
            ("s3://fleet/site-1/prod/", "s3://fleet/site-1/prod"),
        ] {
            assert_eq!(shown(text).as_deref(), Ok(expected), "{text}");
        }
        for (text, expected) in [
            ("", "is empty"),
            ("s3://", "is not a valid bucket name"),
            ("s3://Fleet/x", "is not a valid bucket name"),
            ("s3://fleet/a//b", "is not a valid prefix"),
            ("s3://fleet/../other", "is not a valid prefix"),
            ("s3://fleet/a?b", "is not a valid prefix"),
            ("gs://fleet", "is not a valid location"),
            ("https://store.example/fleet", "as the endpoint"),
            ("file://host/share", "is not a valid directory URL"),
        ] {
            let reason = shown(text).expect_err(text);
            assert!(reason.contains(expected), "{text}: {reason}");
        }
    }

    #[test]
    fn detects_remote_plaintext_endpoints() {
        for (text, expected) in [
            ("http://127.0.0.1:9000", false),
            ("http://localhost:9000", false),
            ("http://[::1]:9000", false),
            ("https://store.example", false),
            ("http://store.example", true),
            ("http://10.0.0.1:9000", true),
        ] {
            assert_eq!(
                endpoint(text).map(|url| is_remote_plaintext(&url)),
                Ok(expected),
                "{text}"
            );
        }
        for text in [
            "store:9000",
            "https://user:secret@store.example",
            "https://store.example/bucket",
            "ftp://a",
        ] {
            let reason = endpoint(text).expect_err(text);
            assert!(!reason.contains("secret"), "{reason}");
        }
    }
}
