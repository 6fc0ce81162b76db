//! Resolves the backup store of a command from the command line or from a node's configuration.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use node_auth::keys::Keyring;
use node_backup::configured;
use node_command::failure::{CliError, Exit};
use node_config::backup_location::{endpoint, BackupLocation};
use node_objectstore::{BlobStore, BlobStoreError, BlobStoreSettings, RedactedString, S3Settings};

use crate::directory::ClusterDirectory;
use crate::environment::{self, bad_config};
use crate::systemd;

/// An opened backup store and the related node configuration.
pub struct OpenedBackupStore {
    pub store: BlobStore,
    /// The root keys of the configuration, if there is one.
    pub keyring: Option<Arc<Keyring>>,
    /// The configuration, if there is one.
    pub node: Option<node_config::NodeConfig>,
}

/// A node's configuration file, and the settings that override its `[backup]` section.
pub struct BackupStoreOptions {
    pub config: Option<PathBuf>,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub store_ca: Option<PathBuf>,
}

impl BackupStoreOptions {
    /// Opens the store at `location`, falling back to that of `--config` and then that of the local cluster in `dir`.
    pub fn open(&self, location: Option<&str>, dir: Option<&Path>) -> Result<OpenedBackupStore, CliError> {
        let configured = self.configured(dir.filter(|_| location.is_none()))?;
        let from_config = configured.as_ref().and_then(configured::store_settings);
        let settings = match (location, from_config) {
            (Some(location), from_config) => self.explicit_settings(location, from_config)?,
            (None, Some(settings)) => self.with_overrides(settings)?,
            (None, None) => {
                let reason = match &configured {
                    Some(config) => format!("{} has no backup.url", config.file.display()),
                    None => "neither the command line nor a configuration specifies one".to_owned(),
                };
                return Err(CliError::new(Exit::Usage, "no backup location was given")
                    .because(reason)
                    .advise("pass --from DIRECTORY, --from s3://BUCKET/PREFIX, or --config FILE"));
            }
        };
        self.reject_s3_options(&settings)?;
        Ok(OpenedBackupStore {
            store: BlobStore::open(&settings).map_err(store_failure)?,
            keyring: configured.as_ref().and_then(|config| config.security.keyring.clone()),
            node: configured,
        })
    }

    /// The node's configuration, if the command uses the backup location and the store that it names.
    pub fn unchanged_config(&self, location: Option<&str>, dir: &Path) -> Option<node_config::NodeConfig> {
        let config = self.configured(location.is_none().then_some(dir)).ok()??;
        let own = configured::store_settings(&config)?.location;
        let is_overridden = self.endpoint.is_some() || self.region.is_some() || self.store_ca.is_some();
        (!is_overridden && location.is_none_or(|location| location == own)).then_some(config)
    }

    pub fn configured(&self, dir: Option<&Path>) -> Result<Option<node_config::NodeConfig>, CliError> {
        let cluster_config = || {
            let directory = ClusterDirectory::open(dir?).ok()?;
            directory.file.nodes.first().map(|node| node.config.clone())
        };
        let loaded = match &self.config {
            Some(file) => Some(systemd::load_config(file)),
            None => cluster_config().map(|file| environment::load_local(&file, &[])),
        };
        loaded.transpose().map_err(bad_config)
    }

    /// Options on the command line take precedence over the configuration.
    fn with_overrides(&self, mut settings: BlobStoreSettings) -> Result<BlobStoreSettings, CliError> {
        let s3 = &mut settings.s3;
        if let Some(address) = &self.endpoint {
            let url = endpoint(address)
                .map_err(|reason| CliError::new(Exit::Usage, "--endpoint is invalid").because(reason))?;
            s3.endpoint = Some(url.to_string());
        }
        s3.region = self.region.clone().or(s3.region.take());
        s3.ca_file = self.store_ca.clone().or(s3.ca_file.take());
        Ok(settings)
    }

    /// Rejects S3 options for a directory, where they would have no effect.
    fn reject_s3_options(&self, settings: &BlobStoreSettings) -> Result<(), CliError> {
        let is_given = self.endpoint.is_some() || self.region.is_some() || self.store_ca.is_some();
        if !is_given || settings.location.starts_with("s3://") {
            return Ok(());
        }
        Err(
            CliError::new(Exit::Usage, "--endpoint, --region and --store-ca apply to a bucket")
                .because(format!("{} is a directory", settings.location))
                .advise("omit them, or pass --from s3://BUCKET/PREFIX"),
        )
    }

    /// Settings for a location given on the command line. Credentials come from the configuration, if any, and
    /// otherwise from the environment.
    fn explicit_settings(
        &self,
        location: &str,
        from_config: Option<BlobStoreSettings>,
    ) -> Result<BlobStoreSettings, CliError> {
        let invalid = |reason| CliError::new(Exit::Usage, "the backup location is invalid").because(reason);
        let current_dir = std::env::current_dir()
            .map_err(|error| CliError::disk("failed to determine the current directory", &error))?;
        let location = BackupLocation::parse(location, &current_dir)
            .map_err(invalid)?
            .to_string();
        let set = |name: &str| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
        let either = |one: &str, other: &str| set(one).or_else(|| set(other));
        let known = from_config.map(|settings| settings.s3).unwrap_or_default();
        let address = self.endpoint.clone().or(known.endpoint);
        let address = address.or_else(|| either("HOLDFAST_BACKUP_ENDPOINT", "AWS_ENDPOINT_URL"));
        let address = address.map(|text| endpoint(&text)).transpose().map_err(invalid)?;
        let region = self.region.clone().or(known.region);
        Ok(BlobStoreSettings {
            location,
            s3: S3Settings {
                endpoint: address.map(|url| url.to_string()),
                region: region.or_else(|| either("HOLDFAST_BACKUP_REGION", "AWS_REGION")),
                access_key_id: known.access_key_id.or_else(|| set("HOLDFAST_BACKUP_ACCESS_KEY_ID")),
                secret_access_key: known
                    .secret_access_key
                    .or_else(|| set("HOLDFAST_BACKUP_SECRET_ACCESS_KEY").map(RedactedString)),
                session_token: None,
                ca_file: self.store_ca.clone().or(known.ca_file),
                allow_http: known.allow_http,
                virtual_hosted: false,
                access: known.access,
            },
        })
    }
}

/// Converts a store error into a command failure with advice.
pub fn store_failure(error: BlobStoreError) -> CliError {
    let (exit, advice) = match &error {
        BlobStoreError::Settings(_) => (
            Exit::BadInput,
            "see `holdfast backup verify --help` for the format of backup locations",
        ),
        BlobStoreError::KeyMissing { .. } => (Exit::BadInput, super::keys::ADVICE),
        BlobStoreError::NoBucket => (Exit::BadInput, "create the bucket, or use another one"),
        BlobStoreError::Credentials(_) => (
            Exit::BadInput,
            "set the store's credentials in HOLDFAST_BACKUP_ACCESS_KEY_ID and HOLDFAST_BACKUP_SECRET_ACCESS_KEY",
        ),
        BlobStoreError::Permission(_) => (
            Exit::BadInput,
            "grant these credentials read, list, write and delete permissions",
        ),
        BlobStoreError::Unreachable(_) => (Exit::Unavailable, "check the endpoint and that the store is running"),
        BlobStoreError::Full(_) => (
            Exit::Unavailable,
            "free up space in the store, or increase its capacity",
        ),
        BlobStoreError::Missing(_) | BlobStoreError::Damaged { .. } => {
            (Exit::Violation, "run `holdfast backup verify` to list all problems")
        }
        BlobStoreError::Changed(_) | BlobStoreError::Failed(_) => (Exit::Unavailable, "try again"),
    };
    CliError::new(exit, "failed to access the backup store")
        .because(error)
        .advise(advice)
}
