//! The on-disk directory of a small CA: the signing root and the bundle of trusted roots.
//!
//! Files are replaced atomically. A rotation writes the bundle first, so the signing root is always trusted.

use std::fs;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use node_auth::tls::ca::{CaError, CertificateSubject, IssuedCertificate, RootCa, Validity};
use node_auth::tls::edge_ca::is_from_edge_ca;
use node_auth::tls::{certificates, check_private, pem, CertificateInfo};
use node_command::failure::{CliError, Exit};
use rustls::pki_types::CertificateDer;

/// The signing root and its key; readable only by its owner.
const ROOT: &str = "root-key.pem";
/// All trusted roots, for clients and nodes.
const BUNDLE: &str = "ca.pem";

pub struct CaDirectory {
    dir: PathBuf,
    root: RootCa,
}

/// Paths and details of an issued certificate.
pub struct IssuedCertFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub facts: CertificateInfo,
}

impl CaDirectory {
    /// Creates a CA for the named cluster.
    pub fn init(dir: &Path, cluster: &str, validity: Duration) -> Result<Self, CliError> {
        for name in [ROOT, BUNDLE] {
            let file = dir.join(name);
            if file.exists() {
                let summary = format!("{} already exists", file.display());
                return Err(CliError::new(Exit::BadInput, summary)
                    .because("overwriting it would invalidate the certificates that it signed")
                    .advise("choose another --dir, or create a new root with `holdfast cert rotate`"));
            }
        }
        let root = RootCa::new(cluster, from_now(validity)).map_err(ca_failure)?;
        crate::directory::create_private_dir(dir)?;
        write(&dir.join(BUNDLE), root.certificate_pem(), 0o644)?;
        write(&dir.join(ROOT), &root.pem(), 0o600)?;
        Ok(Self {
            dir: dir.to_owned(),
            root,
        })
    }

    /// Puts the root with which upstream signs an edge's certificate first in the bundle. Rotations keep it there.
    pub fn add_edge_root(&self, der: &[u8]) -> Result<(), CliError> {
        write(&self.bundle(), &(pem(der) + self.root.certificate_pem()), 0o644)
    }

    /// Opens an existing CA.
    pub fn open(dir: &Path) -> Result<Self, CliError> {
        let file = dir.join(ROOT);
        let pem = match fs::read_to_string(&file) {
            Ok(pem) => pem,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let summary = format!("there is no CA in {}", dir.display());
                return Err(CliError::new(Exit::Unavailable, summary)
                    .because(format!("it contains no {ROOT}"))
                    .advise("pass its directory with --dir, or create one with `holdfast cert init --cluster NAME`"));
            }
            Err(error) => return Err(CliError::disk(format!("cannot read {}", file.display()), &error)),
        };
        check_private(&file, 0o077).map_err(|reason| {
            CliError::new(Exit::BadInput, "the root key file has unsafe permissions")
                .because(reason)
                .advise(format!(
                    "run `chmod 600 {}`; if the key may have been exposed, create a new root with `holdfast cert \
                     rotate`",
                    file.display()
                ))
        })?;
        let root = RootCa::parse(&pem).map_err(|error| {
            CliError::new(Exit::BadInput, format!("{} contains no valid root", file.display()))
                .because(error)
                .advise("restore the file")
        })?;
        Ok(Self {
            dir: dir.to_owned(),
            root,
        })
    }

    /// Copies the CA into a new directory and returns the copy.
    pub fn copy_to(&self, dir: &Path) -> Result<Self, CliError> {
        crate::directory::create_private_dir(dir)?;
        for (name, mode) in [(BUNDLE, 0o644), (ROOT, 0o600)] {
            let file = self.dir.join(name);
            let text = fs::read_to_string(&file);
            let text = text.map_err(|error| CliError::disk(format!("cannot read {}", file.display()), &error))?;
            write(&dir.join(name), &text, mode)?;
        }
        Self::open(dir)
    }

    pub fn bundle(&self) -> PathBuf {
        self.dir.join(BUNDLE)
    }

    pub fn root_file(&self) -> PathBuf {
        self.dir.join(ROOT)
    }

    pub fn root(&self) -> &RootCa {
        &self.root
    }

    /// Writes a new certificate to `stem.pem` and its key to `stem.key` in `out`, replacing existing files.
    pub fn issue(
        &self,
        subject: CertificateSubject<'_>,
        validity: Duration,
        out: &Path,
        stem: &str,
    ) -> Result<IssuedCertFiles, CliError> {
        let IssuedCertificate {
            certificate_pem,
            key_pem,
            facts,
        } = self.root.issue(subject, from_now(validity)).map_err(ca_failure)?;
        let (certificate, key) = (out.join(format!("{stem}.pem")), out.join(format!("{stem}.key")));
        write(&key, &key_pem, 0o600)?;
        write(&certificate, &certificate_pem, 0o644)?;
        Ok(IssuedCertFiles {
            certificate,
            key,
            facts,
        })
    }

    /// The trusted roots. The signing root is the first, except for an [edge's root](Self::add_edge_root).
    pub fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, CliError> {
        certificates(&self.bundle())
            .map_err(|reason| CliError::new(Exit::BadInput, reason).advise("restore the bundle of trusted roots"))
    }

    /// The edge's root in PEM, if the bundle has one, and the number of the other roots.
    fn split_bundle(&self) -> Result<(String, usize), CliError> {
        let (edge, own): (Vec<_>, Vec<_>) = self.trusted()?.into_iter().partition(|der| is_from_edge_ca(der));
        Ok((edge.iter().map(|der| pem(der)).collect(), own.len()))
    }

    /// Switches to a new signing root. The old root stays trusted, but its key is deleted.
    pub fn rotate(&mut self, validity: Duration) -> Result<(), CliError> {
        let (edge_root, own_roots) = self.split_bundle()?;
        if own_roots > 1 {
            return Err(CliError::new(Exit::BadInput, "a rotation is already in progress")
                .because(format!("{} contains more than one root", self.bundle().display()))
                .advise(
                    "reissue every certificate and distribute the bundle, then run `holdfast cert rotate --finish`",
                ));
        }
        let new = RootCa::new(self.root.cluster(), from_now(validity)).map_err(ca_failure)?;
        let both = format!("{edge_root}{}{}", new.certificate_pem(), self.root.certificate_pem());
        write(&self.bundle(), &both, 0o644)?;
        write(&self.root_file(), &new.pem(), 0o600)?;
        self.root = new;
        Ok(())
    }

    /// Stops trusting all roots except the signing root. Returns the number dropped.
    pub fn finish_rotation(&mut self) -> Result<usize, CliError> {
        let (edge_root, before) = self.split_bundle()?;
        write(&self.bundle(), &(edge_root + self.root.certificate_pem()), 0o644)?;
        Ok(before.saturating_sub(1))
    }
}

fn from_now(validity: Duration) -> Validity {
    Validity {
        start: SystemTime::now(),
        lifetime: validity,
    }
}

fn ca_failure(error: CaError) -> CliError {
    let (exit, advice) = match &error {
        CaError::BadName(_) => (
            Exit::BadInput,
            "use a DNS name such as node1.example.com, or pass an address with --ip",
        ),
        CaError::OutlivesRoot { .. } => (
            Exit::BadInput,
            "reduce --days, or create a new root with `holdfast cert rotate`",
        ),
        CaError::InvalidRoot(_) => (Exit::BadInput, "restore the root"),
        CaError::Crypto(_) => (Exit::Internal, ""),
    };
    CliError::new(exit, "failed to create the certificate")
        .because(error)
        .advise(advice)
}

/// Writes a temporary file, syncs it, and renames it.
fn write(file: &Path, text: &str, mode: u32) -> Result<(), CliError> {
    let mut new = file.as_os_str().to_owned();
    new.push(".new");
    let new = PathBuf::from(new);
    let write = || {
        // A leftover temporary file may have different permissions.
        match fs::remove_file(&new) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut opened = fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&new)?;
        opened.write_all(text.as_bytes())?;
        opened.sync_all()?;
        fs::rename(&new, file)
    };
    write().map_err(|error| CliError::disk(format!("cannot write {}", file.display()), &error))
}

pub const DAY: Duration = Duration::from_secs(86_400);
pub const ROOT_DAYS: u32 = 3_650;
pub const NODE_DAYS: u32 = 365;
