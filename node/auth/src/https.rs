//! HTTPS client helpers for the CLI and for joining nodes: loads trusted CA certificates.

use std::path::{Path, PathBuf};

use reqwest::ClientBuilder;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};

use crate::tls::{bundle, provider};

/// Maximum size of a CA bundle. A system bundle is about 250 kB.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// System CA bundle paths of Debian, Red Hat, SUSE and Alpine.
const SYSTEM_CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Loads CA certificates from a PEM file. Defaults to `SSL_CERT_FILE`, then to the system bundle.
///
/// # Errors
/// Fails if the file is unreadable or no bundle exists.
pub fn roots(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, String> {
    let file = match file {
        Some(file) => file.to_owned(),
        None => default_ca_bundle().ok_or("no system CA bundle found")?,
    };
    bundle(&file, FILE_BYTES_MAX)
}

fn default_ca_bundle() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    named.or_else(|| {
        SYSTEM_CA_BUNDLES
            .into_iter()
            .map(PathBuf::from)
            .find(|file| file.exists())
    })
}

/// Configures an HTTP client to trust only `roots`.
///
/// # Errors
/// Fails if none of the certificates is usable.
pub fn with_trusted_roots(
    builder: ClientBuilder,
    roots: Vec<CertificateDer<'static>>,
) -> Result<ClientBuilder, String> {
    Ok(builder.use_preconfigured_tls(client(roots)?))
}

/// Builds a TLS client configuration that trusts only `roots`.
///
/// # Errors
/// Fails if none of the certificates is usable.
pub fn client(roots: Vec<CertificateDer<'static>>) -> Result<ClientConfig, String> {
    let mut store = RootCertStore::empty();
    // System bundles usually contain some unusable certificates; skip them.
    let (usable, _) = store.add_parsable_certificates(roots);
    if usable == 0 {
        return Err("none of the certificates is a usable CA certificate".to_owned());
    }
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(store)
        .with_no_client_auth();
    Ok(config)
}
