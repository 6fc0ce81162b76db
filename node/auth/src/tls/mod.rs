//! TLS support: loading certificates and keys, handshakes on client listeners, a small CA, and certificate inspection.
//!
//! This module is protocol-independent and does not authenticate clients. The handshake accepts any client certificate
//! whose private key the client holds.

mod accept;
mod authority;
pub mod ca;
mod certificate_info;
pub mod edge_ca;
mod files;
mod hello;
mod proof;
mod server;

pub use accept::{take_failed_handshakes, TlsHandshakeLimiter, TlsListenerKind, TlsStream};
pub use authority::{
    check_roots, decode_root, encode_root, verify_with_ca, CertificateIdentity, DeviceTrustStore, RootTenants,
    ScopedIdentity,
};
pub use certificate_info::CertificateInfo;
pub use files::{bundle, certificates, certificates_in, check_private, load, TlsFileError, TlsFileKind, TlsIdentity};
pub use rustls::pki_types::CertificateDer;
pub use server::ServerTls;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Encodes a certificate as PEM.
pub fn pem(der: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new("CERTIFICATE", der), config)
}

/// The crypto provider used for all TLS.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
