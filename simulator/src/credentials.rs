//! Credentials of simulated devices: loads keys and certificates, derives device keys from a group key, and builds the
//! password or certificate that a device presents.
//!
//! Secrets never appear in `Debug` output or in a run's reports.

mod export;
mod logins;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fmt, fs};

use actor_types::wire::{pem, text};
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use hmac::{Hmac, Mac};
use node_formats::csv::{CsvColumnSpec, CsvTable, CsvTableError, CsvTableRow};
use rand::{Rng as _, SeedableRng as _};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest as _, Sha256};

use crate::drive::ingest::escape;
use crate::drive::tls::SimClientIdentity;
use crate::scenario::{CredentialsSpec, KeyPresentation, ScenarioFleet};

pub(crate) use export::ExportedCredentials;
pub(crate) use logins::login_problems;
pub use logins::DeviceLogin;
use logins::FleetLogins;

/// Valid length of a device or group key in bytes, as the server enforces it.
const KEY_BYTES: std::ops::RangeInclusive<usize> = 16..=64;
/// Maximum number of rows in a keys file; equal to the maximum number of devices.
const KEYS_MAX: usize = 1_000_000;
/// The cluster closes a connection when its token expires, which must not happen during a soak test.
const GENERATED_TOKEN_SECS: u64 = 366 * 86_400;
const SECRET_FILE_BYTES_MAX: u64 = 256 << 20;

/// A symmetric key. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SimDeviceKey(Vec<u8>);

impl fmt::Debug for SimDeviceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(…)")
    }
}

impl SimDeviceKey {
    /// # Errors
    /// Fails unless `text` is the base64 encoding of 16 to 64 bytes.
    fn parse(text: &str) -> Result<Self, String> {
        let bytes = STANDARD
            .decode(text.trim())
            .map_err(|_| "is not valid base64".to_owned())?;
        if KEY_BYTES.contains(&bytes.len()) {
            Ok(Self(bytes))
        } else {
            Err(format!(
                "has {} bytes, but must have {} to {}",
                bytes.len(),
                KEY_BYTES.start(),
                KEY_BYTES.end()
            ))
        }
    }

    pub(crate) fn random() -> Self {
        Self(rand::rngs::StdRng::from_os_rng().random::<[u8; 32]>().to_vec())
    }

    /// Derives a key for one `purpose` from a secret of any length.
    pub(crate) fn from_secret(secret: &str, purpose: &str) -> Self {
        Self(secret.as_bytes().to_vec()).derive(purpose)
    }

    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        let key = Self::parse(&fs::read_to_string(path)?);
        key.map_err(|reason| io::Error::other(format!("{}: the key {reason}", path.display())))
    }

    /// Writes the key durably to a new file that only its owner can read.
    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        let mut file = fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        file.write_all(self.expose().as_bytes())?;
        file.sync_all()
    }

    /// Derives a device's key from this group key.
    pub(crate) fn derive(&self, device: &str) -> Self {
        Self(self.sign(device))
    }

    fn sign(&self, text: &str) -> Vec<u8> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes keys of any length");
        mac.update(text.as_bytes());
        mac.finalize().into_bytes().to_vec()
    }

    /// Returns the key in base64, for authentication or registration.
    pub fn expose(&self) -> String {
        STANDARD.encode(&self.0)
    }
}

#[derive(Clone, Debug)]
enum FleetSecretSource {
    Group(SimDeviceKey),
    PerDevice(Arc<BTreeMap<String, SimDeviceKey>>),
    Certificates(PathBuf),
    /// Certificates that a load agent received from its controller.
    Received(Arc<BTreeMap<String, export::ExportedCertificate>>),
}

/// The credentials with which the devices of one fleet authenticate.
#[derive(Clone, Debug)]
pub struct FleetCredentials {
    source: FleetSecretSource,
    /// A broker may require them in addition to a certificate.
    logins: Option<Arc<FleetLogins>>,
    present: KeyPresentation,
    lifetime_secs: u64,
}

/// The credential that is registered with the cluster before a device connects.
#[derive(Debug, PartialEq, Eq)]
pub enum RegisteredCredential {
    SimDeviceKey(String),
    /// SHA-256 of the certificate, hex-encoded.
    Thumbprint(String),
}

impl FleetCredentials {
    /// Reads the files and environment variables that a fleet names. Returns `None` if it names none.
    ///
    /// # Errors
    /// Returns the key path within the fleet's table, such as `.password_env`, and the reason.
    pub fn of_fleet(fleet: &ScenarioFleet, base: &Path) -> Result<Option<Self>, (String, String)> {
        let spec = fleet.credentials.as_ref();
        let file = spec
            .filter(|spec| !spec.has_keys())
            .and_then(|spec| spec.passwords_file.as_ref());
        let logins = match (file, fleet.password_env.as_deref(), fleet.username_env.as_deref()) {
            (None, None, None) => None,
            (None, password, username) => {
                Some(FleetLogins::from_env(password, username).map_err(|(key, reason)| (key.to_owned(), reason))?)
            }
            (Some(file), ..) => {
                let (path, failed) = (base.join(file), |reason| {
                    (".credentials.passwords_file".to_owned(), reason)
                });
                check_permissions(&path).map_err(failed)?;
                Some(FleetLogins::read(&path, fleet).map_err(|error| failed(format!("{file}: {error}")))?)
            }
        };
        let mut credentials = match spec.filter(|spec| file.is_none() || spec.certificates.is_some()) {
            Some(spec) => Self::load(spec, base).map_err(|(key, reason)| (format!(".credentials{key}"), reason))?,
            None if logins.is_none() => return Ok(None),
            None => Self {
                source: FleetSecretSource::PerDevice(Arc::default()),
                logins: None,
                present: KeyPresentation::Key,
                lifetime_secs: 0,
            },
        };
        credentials.logins = logins.map(Arc::new);
        Ok(Some(credentials))
    }

    /// # Errors
    /// Returns the key path within the credentials table and the reason if a file is missing, is accessible to other
    /// users, or contains no keys.
    fn load(spec: &CredentialsSpec, base: &Path) -> Result<Self, (&'static str, String)> {
        let source = match (
            &spec.group_key_file,
            &spec.group_key_env,
            &spec.keys_file,
            &spec.certificates,
            &spec.passwords_file,
        ) {
            (Some(file), None, None, None, None) => {
                let text = read_secret(&base.join(file)).map_err(|reason| (".group_key_file", reason))?;
                let key = SimDeviceKey::parse(&text)
                    .map_err(|reason| (".group_key_file", format!("{file}: the key {reason}")))?;
                FleetSecretSource::Group(key)
            }
            (None, Some(name), None, None, None) => {
                let text = env::var(name).map_err(|_| (".group_key_env", format!("{name} is not set")))?;
                FleetSecretSource::Group(
                    SimDeviceKey::parse(&text)
                        .map_err(|reason| (".group_key_env", format!("{name}: the key {reason}")))?,
                )
            }
            (None, None, Some(file), None, None) => {
                let path = base.join(file);
                check_permissions(&path).map_err(|reason| (".keys_file", reason))?;
                FleetSecretSource::PerDevice(Arc::new(
                    keys(&path).map_err(|reason| (".keys_file", format!("{file}: {reason}")))?,
                ))
            }
            (None, None, None, Some(dir), _) => {
                let dir = base.join(dir);
                if !dir.is_dir() {
                    return Err((".certificates", format!("{} is not a directory", dir.display())));
                }
                FleetSecretSource::Certificates(dir)
            }
            _ => {
                let reason =
                    "needs exactly one of group_key_file, group_key_env, keys_file, passwords_file and certificates";
                return Err(("", reason.into()));
            }
        };
        Ok(Self {
            source,
            logins: None,
            present: spec.present,
            lifetime_secs: spec.token_lifetime.0.as_secs(),
        })
    }

    /// The credentials of the devices that the run created from its generated group key.
    pub fn generated(group_key: &SimDeviceKey) -> Self {
        Self {
            source: FleetSecretSource::Group(group_key.clone()),
            logins: None,
            present: KeyPresentation::Token,
            lifetime_secs: GENERATED_TOKEN_SECS,
        }
    }

    /// Returns the device's key, if it has one.
    pub fn key(&self, device: &str) -> Option<SimDeviceKey> {
        match &self.source {
            FleetSecretSource::Group(key) => Some(key.derive(device)),
            FleetSecretSource::PerDevice(keys) => keys.get(device).cloned(),
            FleetSecretSource::Certificates(_) | FleetSecretSource::Received(_) => None,
        }
    }

    /// Whether every device needs a [`DeviceLogin`].
    pub fn has_logins(&self) -> bool {
        self.logins.is_some()
    }

    /// Returns the user name and password of the device with the index `at` in its fleet.
    pub fn login(&self, device: &str, at: u32) -> Option<DeviceLogin> {
        self.logins.as_ref()?.get(device, at)
    }

    /// Returns the password for a device that connects now.
    pub fn password(&self, device: &str, now_unix_secs: u64) -> Option<String> {
        let key = self.key(device)?;
        Some(match self.present {
            KeyPresentation::Key => key.expose(),
            KeyPresentation::Token => token(&key, device, now_unix_secs + self.lifetime_secs),
        })
    }

    /// Returns the device's TLS client certificate, if the fleet uses certificates.
    ///
    /// # Errors
    /// Fails if the files are missing, accessible to other users, or invalid.
    pub fn certificate(&self, device: &str) -> Result<Option<SimClientIdentity>, String> {
        if let FleetSecretSource::Received(all) = &self.source {
            return all.get(device).map(export::ExportedCertificate::identity).transpose();
        }
        let FleetSecretSource::Certificates(dir) = &self.source else {
            return Ok(None);
        };
        let path = dir.join(format!("device-{device}.pem"));
        let bytes = fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let text = text::decode(&bytes).map_err(|error| format!("{}:{}: {error}", path.display(), error.line()))?;
        let blocks = pem::blocks(&text).map_err(|bad| format!("{}:{}: {}", path.display(), bad.line, bad.reason))?;
        let certificates = blocks.into_iter().filter(|block| block.label == "CERTIFICATE");
        let chain: Vec<_> = certificates.map(|block| CertificateDer::from(block.der)).collect();
        if chain.is_empty() {
            return Err(format!("{}: contains no PEM certificate", path.display()));
        }
        let path = dir.join(format!("device-{device}.key"));
        let key = PrivateKeyDer::from_pem_slice(read_secret(&path)?.as_bytes())
            .map_err(|_| format!("{}: contains no PEM private key", path.display()))?;
        Ok(Some(SimClientIdentity { chain, key }))
    }

    pub fn registered_credential(&self, device: &str) -> Result<RegisteredCredential, String> {
        if let Some(identity) = self.certificate(device)? {
            let digest = Sha256::digest(&identity.chain[0]);
            return Ok(RegisteredCredential::Thumbprint(
                digest.iter().map(|byte| format!("{byte:02x}")).collect(),
            ));
        }
        let key = self.key(device);
        key.map(|key| RegisteredCredential::SimDeviceKey(key.expose()))
            .ok_or_else(|| format!("the keys file has no key for {device}"))
    }
}

/// `SharedAccessSignature sr=devices%2FID&sig=…&se=…`
fn token(key: &SimDeviceKey, device: &str, expires_unix_secs: u64) -> String {
    let resource = escape(&format!("devices/{device}"));
    let signature = STANDARD.encode(key.sign(&format!("{resource}\n{expires_unix_secs}")));
    format!(
        "SharedAccessSignature sr={resource}&sig={}&se={expires_unix_secs}",
        escape(&signature)
    )
}

/// Reads a secret file after checking its permissions.
fn read_secret(path: &Path) -> Result<String, String> {
    check_permissions(path)?;
    fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Rejects a file that other users can read or modify, or that is too large.
fn check_permissions(path: &Path) -> Result<(), String> {
    let failed = |reason: String| format!("{}: {reason}", path.display());
    let metadata = fs::metadata(path).map_err(|error| failed(error.to_string()))?;
    if metadata.permissions().mode() & 0o037 != 0 {
        return Err(failed("others can read or modify the file; run chmod 0600".into()));
    }
    if metadata.len() > SECRET_FILE_BYTES_MAX {
        return Err(failed(format!("is larger than {SECRET_FILE_BYTES_MAX} bytes")));
    }
    Ok(())
}

const COLUMNS: [CsvColumnSpec; 2] = [
    CsvColumnSpec {
        name: "device",
        aliases: &["deviceid", "devicename", "id"],
    },
    CsvColumnSpec {
        name: "key",
        aliases: &["primarykey", "symmetrickey"],
    },
];

/// Reads a keys file. Errors never quote a row, because it may contain a key.
fn keys(path: &Path) -> Result<BTreeMap<String, SimDeviceKey>, CsvTableError> {
    let table = CsvTable::open(path, &COLUMNS)?;
    let (mut rows, mut row) = (table.rows()?, CsvTableRow::default());
    let mut found = BTreeMap::new();
    while rows.next(&mut row)? {
        table.check_width(&row)?;
        let invalid = |reason: String| CsvTableError::at(row.line, reason);
        let cell = |at: usize| row.cell(table.columns[at]).map_or("", str::trim);
        if cell(0).is_empty() {
            return Err(invalid("the device column is empty".into()));
        }
        let key = SimDeviceKey::parse(cell(1)).map_err(|why| invalid(format!("the key {why}")))?;
        if found.insert(cell(0).to_owned(), key).is_some() {
            return Err(invalid("duplicate device".into()));
        }
        if found.len() > KEYS_MAX {
            return Err(CsvTableError::new(format!("contains more than {KEYS_MAX} keys")));
        }
    }
    if found.is_empty() {
        Err(CsvTableError::new("contains no keys"))
    } else {
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dir_with_file(name: &str, text: &str, mode: u32) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        dir
    }

    fn group() -> CredentialsSpec {
        CredentialsSpec {
            group_key_file: Some("group.key".into()),
            ..Default::default()
        }
    }

    /// Uses the example from Azure's documentation on derived device keys. OpenSSL gives the same result.
    #[test]
    fn key_derivation_and_tokens_match_azure() {
        let text = "8isrFI1sGsIlvvFSSFRiMfCNzv21fjbE/+ah/lSh3lF8e2YG1Te7w1KpZhJFFXJrqYKi9yegxkqIChbqOS9Egw==\n";
        let dir = dir_with_file("group.key", text, 0o600);
        let credentials = FleetCredentials::load(&group(), dir.path()).unwrap();
        let key = credentials.key("sn-007-888-abc-mac-a1-b2-c3-d4-e5-f6").unwrap();
        assert_eq!(key.expose(), "Jsm0lyGpjaVYVP2g3FnmnmG9dI/9qU24wNoykUmermc=");
        assert_eq!(format!("{credentials:?}").matches("Key(…)").count(), 1);
        let token = credentials.password("lamp:1", 1_000).unwrap();
        assert!(
            token.starts_with("SharedAccessSignature sr=devices%2Flamp%3A1&sig="),
            "{token}"
        );
        assert!(token.ends_with("&se=4600"), "{token}");
        let plain = FleetCredentials {
            present: KeyPresentation::Key,
            ..credentials
        };
        assert_eq!(plain.password("lamp", 0).unwrap(), plain.key("lamp").unwrap().expose());
    }

    #[test]
    fn loads_per_device_keys_from_file() {
        let spec = CredentialsSpec {
            keys_file: Some("keys.csv".into()),
            ..Default::default()
        };
        let key = STANDARD.encode([7; 32]);
        let dir = dir_with_file("keys.csv", &format!("device,key\na,{key}\nb, {key}\n"), 0o600);
        let credentials = FleetCredentials::load(&spec, dir.path()).unwrap();
        assert_eq!(
            credentials.registered_credential("b"),
            Ok(RegisteredCredential::SimDeviceKey(key.clone()))
        );
        assert!(credentials.registered_credential("c").is_err() && credentials.password("c", 0).is_none());
        for (text, expected) in [
            (format!("device,key\na,{key}\na,{key}\n"), "line 3"),
            ("device,key\na,zzz\n".into(), "base64"),
            ("device,key\na,QUE=\n".into(), "2 bytes"),
            (format!("who,what\na,{key}\n"), "no column device, key"),
            ("device,key\n".into(), "no keys"),
        ] {
            let dir = dir_with_file("keys.csv", &text, 0o600);
            let (key_path, reason) = FleetCredentials::load(&spec, dir.path()).unwrap_err();
            assert!(
                key_path == ".keys_file" && reason.contains(expected),
                "{text}: {reason}"
            );
            assert!(!reason.contains(&key) && !reason.contains("zzz"), "{reason}");
        }
    }

    #[test]
    fn rejects_files_with_loose_permissions() {
        for (mode, accepted) in [
            (0o600, true),
            (0o640, true),
            (0o660, false),
            (0o644, false),
            (0o602, false),
        ] {
            let dir = dir_with_file("group.key", &STANDARD.encode([1; 32]), mode);
            match FleetCredentials::load(&group(), dir.path()) {
                Ok(_) => assert!(accepted, "{mode:o}"),
                Err((place, reason)) => {
                    assert!(
                        !accepted && place == ".group_key_file" && reason.contains("others"),
                        "{mode:o}: {reason}"
                    );
                }
            }
        }
        let none = FleetCredentials::load(&CredentialsSpec::default(), Path::new(".")).unwrap_err();
        assert!(none.1.contains("exactly one"), "{}", none.1);
    }
}
