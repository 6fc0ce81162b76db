//! Which depot a command means: the one that is typed, or that of a node's configuration.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use node_backup::{configured, BlobStore, BlobStoreError, BlobStoreSettings, RedactedString, S3Settings};
use node_base::backup_location::{endpoint, BackupLocation};
use node_base::config;
use node_base::keys::Keyring;

use crate::check::bad_config;
use crate::cluster::ClusterDirectory;
use crate::failure::{CliError, Exit};
use crate::{environment, systemd, value_parsers};

/// How a depot is reached. Keys of a store are in the environment: `HOLDFAST_BACKUP_ACCESS_KEY_ID` and
/// `HOLDFAST_BACKUP_SECRET_ACCESS_KEY`, or `AWS_…`.
#[derive(Args, Clone, Debug, Default)]
pub struct BackupStoreArgs {
    /// Node configuration whose [backup] section names depot and keys
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    pub config: Option<PathBuf>,
    /// Address of the S3-compatible store, such as https://store.example:9000 [default: Amazon's]
    #[arg(long, value_name = "URL", value_parser = value_parsers::trimmed)]
    pub endpoint: Option<String>,
    /// Region of the store [default: us-east-1]
    #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
    pub region: Option<String>,
    /// PEM file with the root certificates for the store [default: this machine's]
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    pub store_ca: Option<PathBuf>,
}

/// An opened depot, and what a configuration says beside it.
pub struct OpenedBackupStore {
    pub store: BlobStore,
    /// The root keys of the configuration, if there is one.
    pub keyring: Option<Arc<Keyring>>,
    /// The configuration, if there is one.
    pub node: Option<config::NodeConfig>,
}

impl BackupStoreArgs {
    /// The depot `place`, or else that of `--config`, or of the local cluster in `dir`.
    ///
    /// # Errors
    /// None is named, or what is named cannot be one (64, 65).
    pub fn open(&self, location: Option<&str>, dir: Option<&Path>) -> Result<OpenedBackupStore, CliError> {
        let configured = self.configured(dir.filter(|_| location.is_none()))?;
        let from_config = configured.as_ref().and_then(configured::store_settings);
        let settings = match (location, from_config) {
            (Some(location), from_config) => self.explicit_settings(location, from_config)?,
            (None, Some(settings)) => self.with_overrides(settings)?,
            (None, None) => {
                let reason = match &configured {
                    Some(config) => format!("{} has no backup.depot", config.file.display()),
                    None => "there is neither a depot nor a configuration that names one".to_owned(),
                };
                return Err(CliError::new(Exit::Usage, "no depot is named")
                    .because(reason)
                    .advise("write --depot DIRECTORY or --depot s3://BUCKET/PREFIX, or --config FILE"));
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
    pub fn unchanged_config(&self, location: Option<&str>, dir: &Path) -> Option<config::NodeConfig> {
        let config = self.configured(location.is_none().then_some(dir)).ok()??;
        let own = configured::store_settings(&config)?.location;
        let is_overridden = self.endpoint.is_some() || self.region.is_some() || self.store_ca.is_some();
        (!is_overridden && location.is_none_or(|location| location == own)).then_some(config)
    }

    fn configured(&self, dir: Option<&Path>) -> Result<Option<config::NodeConfig>, CliError> {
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

    /// They would have no effect on a directory.
    fn reject_s3_options(&self, settings: &BlobStoreSettings) -> Result<(), CliError> {
        let is_given = self.endpoint.is_some() || self.region.is_some() || self.store_ca.is_some();
        if !is_given || settings.location.starts_with("s3://") {
            return Ok(());
        }
        Err(
            CliError::new(Exit::Usage, "--endpoint, --region and --store-ca apply to a bucket")
                .because(format!("{} is a directory", settings.location))
                .advise("leave them out, or write --from s3://BUCKET/PREFIX"),
        )
    }

    /// The keys are those of the configuration, if there is one, or else the environment's.
    fn explicit_settings(
        &self,
        location: &str,
        from_config: Option<BlobStoreSettings>,
    ) -> Result<BlobStoreSettings, CliError> {
        let invalid = |reason| CliError::new(Exit::Usage, "the depot cannot be used").because(reason);
        let current_dir =
            std::env::current_dir().map_err(|error| CliError::disk("this directory cannot be read", &error))?;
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
            },
        })
    }
}

/// What a depot said, as a command ends with it.
pub fn store_failure(error: BlobStoreError) -> CliError {
    let (exit, advice) = match &error {
        BlobStoreError::Settings(_) => (
            Exit::BadInput,
            "see `holdfast backup verify --help` for how depots are named",
        ),
        BlobStoreError::NoBucket => (Exit::BadInput, "make the bucket, or name another"),
        BlobStoreError::Credentials(_) => (
            Exit::BadInput,
            "give the store's own keys in HOLDFAST_BACKUP_ACCESS_KEY_ID and HOLDFAST_BACKUP_SECRET_ACCESS_KEY",
        ),
        BlobStoreError::Permission(_) => (Exit::BadInput, "let this key read, list, write and delete there"),
        BlobStoreError::Unreachable(_) => (Exit::Unavailable, "check the address and whether the store runs"),
        BlobStoreError::Full(_) => (Exit::Unavailable, "give it more room"),
        BlobStoreError::Missing(_) | BlobStoreError::Damaged { .. } => (
            Exit::Violation,
            "see `holdfast backup verify`, which names everything that is wrong",
        ),
        BlobStoreError::Changed(_) | BlobStoreError::Failed(_) => (Exit::Unavailable, "try again"),
    };
    CliError::new(exit, "the depot cannot be used")
        .because(error)
        .advise(advice)
}
