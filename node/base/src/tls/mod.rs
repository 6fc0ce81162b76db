//! TLS: certificates and keys from files, the handshake at the outward doors, a small CA, and what
//! a certificate says.
//!
//! Knows neither MQTT nor HTTP, and judges no client: whoever proves that it holds the key of the
//! certificate it shows gets through the handshake.

mod accept;
mod authority;
pub mod ca;
mod certificate_info;
mod files;
mod hello;
mod proof;
mod server;

pub use accept::{TlsHandshakeLimiter, TlsListenerKind, TlsStream};
pub use authority::{check_roots, verify_with_ca, CertificateIdentity, DeviceTrustStore};
pub use certificate_info::CertificateInfo;
pub use files::{bundle, certificates, certificates_in, check_private, load, TlsFileError, TlsFileKind, TlsIdentity};
pub use server::ServerTls;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// A certificate as text.
pub fn pem(der: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", der), config)
}

/// The cryptography that everything here uses.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
