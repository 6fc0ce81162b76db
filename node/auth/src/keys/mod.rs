//! Key material of the cluster: the root keys for encryption at rest, and keys derived from the cluster secret.

mod derived;
mod keyring;
mod kms;

pub use derived::derive_key;
pub use keyring::Keyring;
pub use kms::{CommandKms, Kms, KmsError, TransitKms};
