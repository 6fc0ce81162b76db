//! Where backups lie, as people write it: a directory, or a bucket of an S3-compatible store.
//!
//! Reads and checks the text. Opens neither directory nor connection.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use actors::wire::text::quoted;
use cluster::config::ClusterSecret;
use reqwest::Url;

/// Longest prefix within a bucket, in bytes.
const PREFIX_BYTES_MAX: usize = 256;

/// Where a depot is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupLocation {
    Directory(PathBuf),
    S3(BucketLocation),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketLocation {
    pub name: String,
    /// Before every key, without slashes at its ends; empty: the whole bucket.
    pub prefix: String,
}

/// How to reach a bucket. What is not here comes from `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` or a default.
#[derive(Clone, Debug, Default)]
pub struct ObjectStoreConfig {
    /// Of a store that is not Amazon's, which is then asked for `ENDPOINT/BUCKET/KEY`.
    pub endpoint: Option<Url>,
    pub region: Option<String>,
    pub access_key_id: Option<String>,
    pub secret_access_key: Option<ClusterSecret>,
    /// Who vouches for the store's certificate. `None`: those whom the machine believes.
    pub ca_file: Option<PathBuf>,
}

impl BackupLocation {
    /// `s3://BUCKET/PREFIX`, `file:///DIRECTORY` or a path, which begins at `base` if it is relative.
    ///
    /// # Errors
    /// Says what a depot looks like.
    pub fn parse(text: &str, base: &Path) -> Result<Self, String> {
        let text = text.trim();
        let Some((scheme, rest)) = text.split_once("://") else {
            return match text.is_empty() {
                true => Err("is empty; write a directory, or s3://BUCKET/PREFIX".to_owned()),
                false => Ok(Self::Directory(base.join(text))),
            };
        };
        match scheme.to_ascii_lowercase().as_str() {
            "s3" => BucketLocation::parse(rest).map(Self::S3),
            "file" => {
                let path = Url::parse(text).ok().and_then(|url| url.to_file_path().ok());
                path.map(Self::Directory)
                    .ok_or_else(|| format!("{} names no directory; write file:///DIRECTORY", quoted(text)))
            }
            "http" | "https" => Err(format!(
                "{} is the address of a store; write s3://BUCKET/PREFIX here, and the address as the endpoint",
                quoted(text)
            )),
            _ => Err(format!(
                "{} is no depot; write a directory, or s3://BUCKET/PREFIX",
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
                "{} is no bucket; its name has 3 to 63 lower-case letters, digits, - and .",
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
                "{} is no prefix; it has at most {PREFIX_BYTES_MAX} letters, digits and - _ . = + @, in parts separated \
                 by single slashes",
                quoted(prefix)
            ));
        }
        Ok(Self {
            name: name.to_owned(),
            prefix: prefix.to_owned(),
        })
    }
}

/// Reads the address of a store.
///
/// # Errors
/// Says what it looks like.
pub fn endpoint(text: &str) -> Result<Url, String> {
    let is_valid = |url: &Url| {
        let bare = url.username().is_empty() && url.password().is_none() && url.query().is_none();
        matches!(url.scheme(), "http" | "https") && url.host_str().is_some() && url.path() == "/" && bare
    };
    Url::parse(text.trim()).ok().filter(is_valid).ok_or_else(|| {
        // It may hold a password.
        "is no address of a store; write https://HOST:PORT, without a path, a user or a password".to_owned()
    })
}

/// Whether everybody on the way to a store can read along.
pub fn is_remote_plaintext(endpoint: &Url) -> bool {
    let host = endpoint.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    endpoint.scheme() == "http" && !is_loopback
}

impl fmt::Display for BackupLocation {
    /// As people write it.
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
            ("s3://", "is no bucket"),
            ("s3://Fleet/x", "is no bucket"),
            ("s3://fleet/a//b", "is no prefix"),
            ("s3://fleet/../other", "is no prefix"),
            ("s3://fleet/a?b", "is no prefix"),
            ("gs://fleet", "is no depot"),
            ("https://store.example/fleet", "as the endpoint"),
            ("file://host/share", "names no directory"),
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
