//! Server certificate verifier that reloads its CA file when it changes, so that a fleet keeps running during a CA
//! rotation.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use actor_types::wire::{pem, text};
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::RootCertStore;

/// Maximum size of the CA file, in bytes.
const ROOTS_BYTES_MAX: u64 = 1 << 20;
/// Minimum interval between checks of the file. It is checked only when a device connects.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Trusts the CA certificates in a file. If the file becomes unreadable or empty, the previous certificates stay in
/// effect.
#[derive(Debug)]
pub struct ReloadingCaVerifier {
    path: PathBuf,
    provider: Arc<CryptoProvider>,
    loaded: Mutex<LoadedRoots>,
}

#[derive(Debug)]
struct LoadedRoots {
    verifier: Arc<WebPkiServerVerifier>,
    checked_at: Instant,
    file_version: Option<CaFileVersion>,
}

/// Identifies a version of a file by inode, size and modification time.
type CaFileVersion = (u64, u64, Option<SystemTime>);

fn file_version(path: &Path) -> Option<CaFileVersion> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.ino(), metadata.len(), metadata.modified().ok()))
}

impl ReloadingCaVerifier {
    pub fn read(path: &Path, provider: Arc<CryptoProvider>) -> Result<Self, String> {
        // Stat the file before reading it, so that a change in between is detected by the next check.
        let version = file_version(path);
        let loaded = LoadedRoots {
            verifier: verifier(path, provider.clone())?,
            checked_at: Instant::now(),
            file_version: version,
        };
        Ok(Self {
            path: path.to_owned(),
            provider,
            loaded: Mutex::new(loaded),
        })
    }

    pub fn current_verifier(&self) -> Arc<WebPkiServerVerifier> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.checked_at.elapsed() >= CHECK_INTERVAL {
            loaded.checked_at = Instant::now();
            let version = file_version(&self.path);
            if version != loaded.file_version {
                if let Ok(verifier) = verifier(&self.path, self.provider.clone()) {
                    (loaded.verifier, loaded.file_version) = (verifier, version);
                }
            }
        }
        loaded.verifier.clone()
    }
}

fn verifier(path: &Path, provider: Arc<CryptoProvider>) -> Result<Arc<WebPkiServerVerifier>, String> {
    let built = WebPkiServerVerifier::builder_with_provider(Arc::new(roots(path)?), provider).build();
    built.map_err(|error| error.to_string())
}

fn roots(path: &Path) -> Result<RootCertStore, String> {
    let file = fs::File::open(path).map_err(|error| error.to_string())?;
    let mut bytes = Vec::new();
    let read = file.take(ROOTS_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| error.to_string())?;
    if bytes.len() as u64 > ROOTS_BYTES_MAX {
        return Err(format!("is larger than {ROOTS_BYTES_MAX} bytes"));
    }
    let text = text::decode(&bytes).map_err(|_| "contains no PEM certificate".to_owned())?;
    let blocks = pem::blocks(&text).map_err(|bad| format!("is malformed at {bad}"))?;
    let mut roots = RootCertStore::empty();
    for block in blocks.into_iter().filter(|block| block.label == "CERTIFICATE") {
        let certificate = CertificateDer::from(block.der);
        roots
            .add(certificate)
            .map_err(|error| format!("contains a certificate that cannot be used as a root: {error}"))?;
    }
    if roots.is_empty() {
        Err("contains no PEM certificate".into())
    } else {
        Ok(roots)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::{ServerName, UnixTime};

    use super::*;

    /// Returns a PEM CA certificate and a certificate for `hub` that it signed.
    fn authority() -> (String, CertificateDer<'static>) {
        let (root_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = params.self_signed(&root_key).unwrap().pem();
        let issuer = Issuer::new(params, root_key);
        let params = CertificateParams::new(vec!["hub".to_owned()]).unwrap();
        (root, params.signed_by(&key, &issuer).unwrap().der().clone())
    }

    #[test]
    fn reloads_rotated_roots_and_ignores_invalid_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.pem");
        let write = |text: &str| fs::write(&path, text).unwrap();
        let ((old, by_old), (new, by_new)) = (authority(), authority());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        write("no root");
        assert!(ReloadingCaVerifier::read(&path, provider.clone()).is_err());
        write(&old);
        let roots = ReloadingCaVerifier::read(&path, provider).unwrap();
        let trusts = || {
            roots.loaded.lock().unwrap().checked_at -= CHECK_INTERVAL;
            let hub = ServerName::try_from("hub").unwrap();
            [&by_old, &by_new].map(|certificate| {
                let verified =
                    roots
                        .current_verifier()
                        .verify_server_cert(certificate, &[], &hub, &[], UnixTime::now());
                verified.is_ok()
            })
        };
        assert_eq!(trusts(), [true, false]);
        write(&format!("{old}{new}"));
        assert_eq!(trusts(), [true, true]);
        write("torn");
        assert_eq!(trusts(), [true, true]);
        fs::remove_file(&path).unwrap();
        assert_eq!(trusts(), [true, true]);
        write(&new);
        assert_eq!(trusts(), [false, true]);
    }
}
