//! The options for accessing a backup store.

use std::path::PathBuf;

use clap::Args;
use node_local::backup::store::BackupStoreOptions;

use crate::value_parsers;

/// Options for accessing the backup store. Credentials come from the environment: `HOLDFAST_BACKUP_ACCESS_KEY_ID` and
/// `HOLDFAST_BACKUP_SECRET_ACCESS_KEY`, or `AWS_…`.
#[derive(Args, Clone, Debug, Default)]
pub struct BackupStoreArgs {
    /// Node configuration whose [backup] section provides the location and credentials
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    pub config: Option<PathBuf>,
    /// Endpoint of the S3-compatible store, such as https://store.example:9000 [default: Amazon S3]
    #[arg(long, value_name = "URL", value_parser = value_parsers::trimmed)]
    pub endpoint: Option<String>,
    /// Region of the store [default: us-east-1]
    #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
    pub region: Option<String>,
    /// PEM file with the root certificates for the store [default: the system's]
    #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
    pub store_ca: Option<PathBuf>,
}

impl BackupStoreArgs {
    pub fn options(&self) -> BackupStoreOptions {
        BackupStoreOptions {
            config: self.config.clone(),
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            store_ca: self.store_ca.clone(),
        }
    }
}
