//! Reads root key files, and decrypts the keys that a KMS has wrapped.

use std::fs;
use std::path::Path;

use node_auth::keys::{Keyring, KmsError};
use node_command::failure::{CliError, Exit};
use node_config::NodeConfig;

/// Decrypts the keys that a KMS has wrapped.
pub async fn unlock(keyring: &Keyring, node: Option<&NodeConfig>) -> Result<(), CliError> {
    match node.and_then(|config| config.security.kms.as_ref()) {
        Some(kms) => keyring.unlock(kms).await.map_err(kms_failure),
        None if keyring.kms_wrapped_count() == 0 => Ok(()),
        None => Err(CliError::new(Exit::BadInput, "the root key is wrapped by a KMS")
            .advise("pass --config FILE with a node configuration that has [security.kms]")),
    }
}

pub fn read_keyring(file: &Path) -> Result<Keyring, CliError> {
    let bytes = fs::read(file).map_err(|error| CliError::disk(format!("failed to read {}", file.display()), &error))?;
    let text = actors::wire::text::decode(&bytes).map_err(|error| error.to_string());
    text.and_then(|text| Keyring::parse(&text)).map_err(|reason| {
        CliError::new(Exit::BadInput, format!("{} contains no valid root key", file.display())).because(reason)
    })
}

pub fn kms_failure(error: KmsError) -> CliError {
    let exit = match error {
        KmsError::Unavailable(_) => Exit::Unavailable,
        KmsError::Rejected(_) => Exit::BadInput,
    };
    CliError::new(exit, "the KMS request for the root key failed")
        .because(error)
        .advise("check [security.kms] and the KMS")
}
