//! Encryption at rest of log entries and table files (`docs/adr/0099`). Everything above the stores sees plaintext, so
//! encrypted and unencrypted replicas coexist.

mod cipher;
mod data_keys;
mod key_file;
#[cfg(test)]
mod tests;

pub use crate::api::DataKeyError;
pub use cipher::{is_missing_key, ValueCipher, OVERHEAD_MAX};
pub use data_keys::{DataKeyStatus, DataKeyStore};
pub use key_file::FILE;

/// Whether a node encrypts what it writes. It reads encrypted and unencrypted data in every mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EncryptionMode {
    On,
    Off,
    /// As in the previous run; off in a new data directory.
    #[default]
    Unchanged,
    /// As in the previous run; on in a new data directory.
    OnIfNew,
}
