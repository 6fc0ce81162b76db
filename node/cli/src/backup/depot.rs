//! Which depot a command means: the one that is typed, or that of a node's configuration.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use node_backup::{configured, Depot, DepotError, DepotSettings, S3Settings, Secret};
use node_base::config;
use node_base::depot::{endpoint, Place};
use node_base::keys::Keyring;

use crate::check::bad_config;
use crate::cluster::Directory;
use crate::failure::{Exit, Failure};
use crate::{environment, systemd, typed};

/// How a depot is reached. Keys of a store are in the environment: `HOLDFAST_BACKUP_ACCESS_KEY_ID` and
/// `HOLDFAST_BACKUP_SECRET_ACCESS_KEY`, or `AWS_…`.
#[derive(Args, Clone, Debug, Default)]
pub struct Access {
    /// Node configuration whose [backup] section names depot and keys
    #[arg(long, value_name = "FILE", value_parser = typed::path())]
    pub config: Option<PathBuf>,
    /// Address of the S3-compatible store, such as https://store.example:9000 [default: Amazon's]
    #[arg(long, value_name = "URL", value_parser = typed::word)]
    pub endpoint: Option<String>,
    /// Region of the store [default: us-east-1]
    #[arg(long, value_name = "NAME", value_parser = typed::word)]
    pub region: Option<String>,
    /// PEM file with the root certificates for the store [default: this machine's]
    #[arg(long, value_name = "FILE", value_parser = typed::path())]
    pub store_ca: Option<PathBuf>,
}

/// An opened depot, and what a configuration says beside it.
pub struct Opened {
    pub depot: Depot,
    /// The root keys of the configuration, if there is one.
    pub keyring: Option<Arc<Keyring>>,
    /// The configuration, if there is one.
    pub node: Option<config::NodeConfig>,
}

impl Access {
    /// The depot `place`, or else that of `--config`, or of the local cluster in `dir`.
    ///
    /// # Errors
    /// None is named, or what is named cannot be one (64, 65).
    pub fn open(&self, place: Option<&str>, dir: Option<&Path>) -> Result<Opened, Failure> {
        let configured = self.configured(dir.filter(|_| place.is_none()))?;
        let of_config = configured.as_ref().and_then(configured::depot);
        let settings = match (place, of_config) {
            (Some(place), of_config) => self.typed(place, of_config)?,
            (None, Some(settings)) => self.overridden(settings)?,
            (None, None) => {
                let why = match &configured {
                    Some(config) => format!("{} has no backup.depot", config.file.display()),
                    None => "there is neither a depot nor a configuration that names one".to_owned(),
                };
                return Err(Failure::new(Exit::Usage, "no depot is named")
                    .because(why)
                    .advise("write --depot DIRECTORY or --depot s3://BUCKET/PREFIX, or --config FILE"));
            }
        };
        self.refuse_store_options(&settings)?;
        Ok(Opened {
            depot: Depot::open(&settings).map_err(failed)?,
            keyring: configured.as_ref().and_then(|config| config.security.keyring.clone()),
            node: configured,
        })
    }

    /// The node's configuration, if the command uses the backup location and the store that it names.
    pub fn unchanged_config(&self, place: Option<&str>, dir: &Path) -> Option<config::NodeConfig> {
        let config = self.configured(place.is_none().then_some(dir)).ok()??;
        let own = configured::depot(&config)?.place;
        let is_overridden = self.endpoint.is_some() || self.region.is_some() || self.store_ca.is_some();
        (!is_overridden && place.is_none_or(|place| place == own)).then_some(config)
    }

    fn configured(&self, dir: Option<&Path>) -> Result<Option<config::NodeConfig>, Failure> {
        let of_cluster = || {
            let directory = Directory::open(dir?).ok()?;
            directory.file.nodes.first().map(|node| node.config.clone())
        };
        let loaded = match &self.config {
            Some(file) => Some(systemd::load_config(file)),
            None => of_cluster().map(|file| environment::load_local(&file, &[])),
        };
        loaded.transpose().map_err(bad_config)
    }

    /// Options on the command line take precedence over the configuration.
    fn overridden(&self, mut settings: DepotSettings) -> Result<DepotSettings, Failure> {
        let s3 = &mut settings.s3;
        if let Some(address) = &self.endpoint {
            let url =
                endpoint(address).map_err(|why| Failure::new(Exit::Usage, "--endpoint is invalid").because(why))?;
            s3.endpoint = Some(url.to_string());
        }
        s3.region = self.region.clone().or(s3.region.take());
        s3.ca_file = self.store_ca.clone().or(s3.ca_file.take());
        Ok(settings)
    }

    /// They would have no effect on a directory.
    fn refuse_store_options(&self, settings: &DepotSettings) -> Result<(), Failure> {
        let is_given = self.endpoint.is_some() || self.region.is_some() || self.store_ca.is_some();
        if !is_given || settings.place.starts_with("s3://") {
            return Ok(());
        }
        Err(
            Failure::new(Exit::Usage, "--endpoint, --region and --store-ca apply to a bucket")
                .because(format!("{} is a directory", settings.place))
                .advise("leave them out, or write --from s3://BUCKET/PREFIX"),
        )
    }

    /// The keys are those of the configuration, if there is one, or else the environment's.
    fn typed(&self, place: &str, of_config: Option<DepotSettings>) -> Result<DepotSettings, Failure> {
        let refuse = |why| Failure::new(Exit::Usage, "the depot cannot be used").because(why);
        let here = std::env::current_dir().map_err(|error| Failure::disk("this directory cannot be read", &error))?;
        let place = Place::parse(place, &here).map_err(refuse)?.to_string();
        let set = |name: &str| std::env::var(name).ok().filter(|value| !value.trim().is_empty());
        let either = |one: &str, other: &str| set(one).or_else(|| set(other));
        let known = of_config.map(|settings| settings.s3).unwrap_or_default();
        let address = self.endpoint.clone().or(known.endpoint);
        let address = address.or_else(|| either("HOLDFAST_BACKUP_ENDPOINT", "AWS_ENDPOINT_URL"));
        let address = address.map(|text| endpoint(&text)).transpose().map_err(refuse)?;
        let region = self.region.clone().or(known.region);
        Ok(DepotSettings {
            place,
            s3: S3Settings {
                endpoint: address.map(|url| url.to_string()),
                region: region.or_else(|| either("HOLDFAST_BACKUP_REGION", "AWS_REGION")),
                access_key_id: known.access_key_id.or_else(|| set("HOLDFAST_BACKUP_ACCESS_KEY_ID")),
                secret_access_key: known
                    .secret_access_key
                    .or_else(|| set("HOLDFAST_BACKUP_SECRET_ACCESS_KEY").map(Secret)),
                session_token: None,
                ca_file: self.store_ca.clone().or(known.ca_file),
                allow_http: known.allow_http,
                virtual_hosted: false,
            },
        })
    }
}

/// What a depot said, as a command ends with it.
pub fn failed(error: DepotError) -> Failure {
    let (exit, advice) = match &error {
        DepotError::Settings(_) => (
            Exit::BadInput,
            "see `holdfast backup verify --help` for how depots are named",
        ),
        DepotError::NoBucket => (Exit::BadInput, "make the bucket, or name another"),
        DepotError::Credentials(_) => (
            Exit::BadInput,
            "give the store's own keys in HOLDFAST_BACKUP_ACCESS_KEY_ID and HOLDFAST_BACKUP_SECRET_ACCESS_KEY",
        ),
        DepotError::Permission(_) => (Exit::BadInput, "let this key read, list, write and delete there"),
        DepotError::Unreachable(_) => (Exit::Unavailable, "check the address and whether the store runs"),
        DepotError::Full(_) => (Exit::Unavailable, "give it more room"),
        DepotError::Missing(_) | DepotError::Damaged { .. } => (
            Exit::Violation,
            "see `holdfast backup verify`, which names everything that is wrong",
        ),
        DepotError::Changed(_) | DepotError::Failed(_) => (Exit::Unavailable, "try again"),
    };
    Failure::new(exit, "the depot cannot be used")
        .because(error)
        .advise(advice)
}
