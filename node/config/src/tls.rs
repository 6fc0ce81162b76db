//! The `[tls]` section and the `listen.remote` key.

use std::path::Path;
use std::time::SystemTime;

use actors::wire::text::quoted;
use cluster::transport::tls::{PeerIdentity, PeerMode};
use node_auth::tls::{self, TlsFileError, TlsFileKind, TlsIdentity};
use rustls::pki_types::CertificateDer;

use super::reader::{ConfigReader, ValueSource};
use super::{schema, ListenRemote, PeerSection, TlsSection};

/// Also loads the certificates, so that unusable files are reported as configuration errors.
pub fn read(reader: &mut ConfigReader<'_>, directory: &Path, data_dir: &Path) -> TlsSection {
    let listener = cert_key_paths(reader, "cert_file", "key_file");
    let is_configured = listener.is_configured();
    let identity = listener.load(reader, directory, Some(data_dir));
    let peers = peers(reader, directory, &listener);
    TlsSection {
        peer_tls_requested: reader.text_or("tls", "peer_mode", "off") != "off",
        identity,
        peers,
        is_configured,
        device_roots: device_roots(reader, directory),
    }
}

/// Reads the peer TLS settings. Nodes authenticate with the listener certificate unless a peer certificate is
/// configured.
fn peers(reader: &mut ConfigReader<'_>, directory: &Path, listener: &CertKeyPaths) -> Option<PeerSection> {
    let roots = reader.optional_text("tls", "peer_ca_file");
    let peer = cert_key_paths(reader, "peer_cert_file", "peer_key_file");
    let mode = match reader.text_or("tls", "peer_mode", "off").as_str() {
        "require" => PeerMode::Require,
        "accept" => PeerMode::Accept,
        "off" => {
            if roots.is_some() && reader.source("tls", "peer_mode") == ValueSource::Unset {
                let reason =
                    "does nothing while tls.peer_mode is \"off\"; set tls.peer_mode to \"require\" (or explicitly to \
                     \"off\")";
                reader.reject("tls", "peer_ca_file", reason);
            }
            return None;
        }
        unknown => {
            let reason = format!("{} is unknown; use \"require\", \"accept\" or \"off\"", quoted(unknown));
            reader.reject("tls", "peer_mode", reason);
            return None;
        }
    };
    let Some(roots) = roots else {
        reader.reject("tls", "peer_mode", "needs tls.peer_ca_file to verify other nodes");
        return None;
    };
    let roots = load_ca_certificates(reader, ("tls", "peer_ca_file"), &schema::resolve(directory, &roots));
    let selected = if peer.is_configured() { &peer } else { listener };
    if !selected.is_configured() {
        reader.reject(
            "tls",
            "peer_ca_file",
            "needs a node certificate: set peer_cert_file and peer_key_file, or cert_file and key_file",
        );
        return None;
    }
    let identity = selected.load(reader, directory, None)?;
    Some(PeerSection {
        identity: PeerIdentity {
            key: identity.key,
            roots: roots?,
        },
        facts: identity.facts,
        mode,
    })
}

/// Loads the CA certificates from the file named by a key.
pub fn load_ca_certificates(
    reader: &mut ConfigReader<'_>,
    (section, name): (&'static str, &'static str),
    file: &Path,
) -> Option<Vec<CertificateDer<'static>>> {
    read_roots(file)
        .map_err(|reason| reader.reject(section, name, reason))
        .ok()
}

pub fn read_roots(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let roots = tls::certificates(file)?;
    tls::check_roots(&roots).map_err(|reason| format!("{} {reason}", file.display()))?;
    Ok(roots)
}

/// The configured paths of a certificate and its private key.
struct CertKeyPaths {
    names: (&'static str, &'static str),
    certificate: Option<String>,
    key: Option<String>,
}

fn cert_key_paths(reader: &mut ConfigReader<'_>, certificate: &'static str, key: &'static str) -> CertKeyPaths {
    CertKeyPaths {
        names: (certificate, key),
        certificate: reader.optional_text("tls", certificate),
        key: reader.optional_text("tls", key),
    }
}

impl CertKeyPaths {
    fn is_configured(&self) -> bool {
        self.certificate.is_some() || self.key.is_some()
    }

    /// `data_dir` may contain a renewal of the certificate.
    fn load(&self, reader: &mut ConfigReader<'_>, directory: &Path, data_dir: Option<&Path>) -> Option<TlsIdentity> {
        let (certificate_name, key_name) = self.names;
        let (certificate, key) = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => (certificate, key),
            (Some(_), None) => {
                reader.reject("tls", certificate_name, format!("requires {key_name}"));
                return None;
            }
            (None, Some(_)) => {
                reader.reject("tls", key_name, format!("requires {certificate_name}"));
                return None;
            }
            (None, None) => return None,
        };
        let (certificate, key) = (schema::resolve(directory, certificate), schema::resolve(directory, key));
        match tls::load(&certificate, &key) {
            Ok(mut identity) => {
                if let Some(data_dir) = data_dir {
                    identity = tls::edge_ca::with_renewal(identity, data_dir);
                }
                if let Some(warning) = &identity.warning {
                    reader.warn("tls", certificate_name, warning.as_str());
                }
                if identity.facts.is_expired(SystemTime::now()) {
                    let message = format!("the certificate expired at {}", identity.facts.not_after_text());
                    reader.warn("tls", certificate_name, message);
                }
                Some(identity)
            }
            Err(TlsFileError { file_kind, reason }) => {
                let name = match file_kind {
                    TlsFileKind::Certificate => certificate_name,
                    TlsFileKind::Key => key_name,
                };
                reader.reject("tls", name, reason);
                None
            }
        }
    }
}

/// CA certificates for device certificates. Empty if none are configured.
fn device_roots(reader: &mut ConfigReader<'_>, directory: &Path) -> Vec<CertificateDer<'static>> {
    let Some(file) = reader.optional_text("tls", "device_roots_file") else {
        return Vec::new();
    };
    load_ca_certificates(reader, ("tls", "device_roots_file"), &schema::resolve(directory, &file)).unwrap_or_default()
}

pub fn remote(reader: &mut ConfigReader<'_>) -> ListenRemote {
    match reader.text_or("listen", "remote", "none").as_str() {
        "none" => ListenRemote::None,
        "tls" => ListenRemote::TlsSection,
        "all" => ListenRemote::All,
        other => {
            let reason = format!("{} is unknown; use \"none\", \"tls\" or \"all\"", quoted(other));
            reader.reject("listen", "remote", reason);
            ListenRemote::None
        }
    }
}
