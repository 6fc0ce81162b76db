//! Asking a node over HTTPS: whose certificates are believed, and whether that is why there is no answer.
//! Both operators' commands and nodes that join do it.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use reqwest::ClientBuilder;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};

use crate::tls::{bundle, provider};

/// Bytes of a file of roots; those of a whole system take a quarter of a megabyte.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Where systems keep the roots that every program on them trusts: Debian, Red Hat, SUSE, Alpine.
const SYSTEM_CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The roots in a PEM file; `None`: in the one that `SSL_CERT_FILE` names, or else the system's.
///
/// # Errors
/// Says which file cannot be read, or that there is none.
pub fn roots(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>, String> {
    let file = match file {
        Some(file) => file.to_owned(),
        None => default_ca_bundle().ok_or("this machine has no file of roots that it trusts")?,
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

/// A client that believes these roots and nobody else.
///
/// # Errors
/// None of them is of any use.
pub fn with_trusted_roots(
    builder: ClientBuilder,
    roots: Vec<CertificateDer<'static>>,
) -> Result<ClientBuilder, String> {
    Ok(builder.use_preconfigured_tls(client(roots)?))
}

/// The same for whatever is spoken over TLS.
///
/// # Errors
/// None of them is of any use.
pub fn client(roots: Vec<CertificateDer<'static>>) -> Result<ClientConfig, String> {
    let mut store = RootCertStore::empty();
    // Among those of a whole system are always some that nobody can use any more.
    let (usable, _) = store.add_parsable_certificates(roots);
    if usable == 0 {
        return Err("there is no root among the certificates".to_owned());
    }
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(store)
        .with_no_client_auth();
    Ok(config)
}

/// Whether somebody was there, and no TLS came about with him.
pub fn is_tls_failure(error: &reqwest::Error) -> bool {
    let mut next = error.source().filter(|_| error.is_connect());
    while let Some(found) = next {
        let io = found.downcast_ref::<io::Error>();
        if found.is::<rustls::Error>() || io.is_some_and(|io| io.kind() == io::ErrorKind::UnexpectedEof) {
            return true;
        }
        // An I/O error does not count what it wraps among its sources.
        let wrapped = io
            .and_then(io::Error::get_ref)
            .map(|wrapped| wrapped as &(dyn Error + 'static));
        next = wrapped.or_else(|| found.source());
    }
    false
}
