//! The trust settings in effect on an edge. They are stored in its data directory and applied before it accepts
//! connections, so they hold after a restart without the uplink.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use actors::shell::LivePolicy;
use actors::time::Timestamp;
use actors::wire::codec;
use node_auth::tls::edge_ca::RENEWAL_FILE;
use node_auth::tls::{self, certificates_in, CertificateInfo, DeviceTrustStore, ServerTls};
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use crate::trust_protocol::{TrustReport, TrustSettings};
use crate::{lock, Result};

/// The leading dot keeps it from counting as data of a node.
const FILE: &str = ".edge-trust";
/// Less than the time by which issued certificates are backdated.
const CLOCK_TOLERANCE_MS: u64 = 60_000;
const ISSUER_CHARS_MAX: usize = 128;

/// The device CAs of `tls.device_roots_file`.
#[derive(Clone, Debug, Default)]
pub struct ConfiguredRoots {
    pub roots: Vec<CertificateDer<'static>>,
    /// Whether the file is the copy of upstream's CAs that `edge init` has written. An operator may have added others.
    pub is_copy: bool,
    /// Whether it is that copy, and has not been edited since.
    pub is_unedited_copy: bool,
}

/// The parts of the node that the settings apply to.
pub struct SiteListeners {
    pub device_roots: DeviceTrustStore,
    pub policy: LivePolicy,
    pub tls: Option<Arc<ServerTls>>,
    /// Makes the listeners present the certificate in [`RENEWAL_FILE`].
    pub load_renewal: Box<dyn Fn() + Send + Sync>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoredTrust {
    settings: Option<TrustSettings>,
    /// The CAs in a [copy](ConfiguredRoots::is_copy) that upstream has listed. They count only while it does.
    copied_roots: Vec<Vec<u8>>,
    /// See [`DeviceTrustStore::set_time_floor`]; 0 while the clock is not behind.
    time_floor: Timestamp,
}

#[derive(Default)]
struct TrustState {
    current: StoredTrust,
    saved: StoredTrust,
    configured: ConfiguredRoots,
    site_device_cas: u64,
}

pub struct SiteTrust {
    data_dir: PathBuf,
    listeners: SiteListeners,
    state: Mutex<TrustState>,
    writing: tokio::sync::Mutex<()>,
}

impl SiteTrust {
    /// Reads the stored settings; [`Self::configure`] applies them. A damaged file is fetched again.
    pub fn open(data_dir: &Path, listeners: SiteListeners) -> Self {
        let stored = match std::fs::read(data_dir.join(FILE)) {
            Ok(bytes) => codec::open(&bytes).map_err(|error| error.to_string()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(StoredTrust::default()),
            Err(error) => Err(error.to_string()),
        };
        let stored = stored.unwrap_or_else(|error| {
            tracing::warn!(error, "failed to read the trust settings; they will be fetched again");
            StoredTrust::default()
        });
        Self {
            data_dir: data_dir.to_owned(),
            listeners,
            state: Mutex::new(TrustState {
                current: stored.clone(),
                saved: stored,
                ..TrustState::default()
            }),
            writing: tokio::sync::Mutex::default(),
        }
    }

    pub fn configure(&self, configured: ConfiguredRoots) {
        self.change(|state| state.configured = configured);
    }

    /// `None` until upstream has sent them.
    pub(super) fn settings(&self) -> Option<TrustSettings> {
        lock(&self.state).current.settings.clone()
    }

    pub(super) fn set_settings(&self, settings: TrustSettings) {
        self.change(|state| state.current.settings = Some(settings));
    }

    pub(super) fn set_time(&self, upstream: Timestamp, local: Timestamp) {
        let is_behind = upstream > local.plus_millis(CLOCK_TOLERANCE_MS);
        let floor = if is_behind { upstream } else { Timestamp(0) };
        let known = lock(&self.state).current.time_floor;
        if floor.0.abs_diff(known.0) > CLOCK_TOLERANCE_MS {
            self.change(|state| state.current.time_floor = floor);
        }
    }

    /// Stores the changes. They apply even if this fails.
    pub(super) async fn save(&self) -> Result<()> {
        let _writing = self.writing.lock().await;
        let unsaved = {
            let state = lock(&self.state);
            (state.current != state.saved).then(|| state.current.clone())
        };
        if let Some(stored) = unsaved {
            replace_file(&self.data_dir, FILE, codec::seal(&stored)).await?;
            lock(&self.state).saved = stored;
        }
        Ok(())
    }

    /// The certificate that the listeners present, with its `SubjectPublicKeyInfo`.
    pub(super) fn certificate(&self) -> Option<(CertificateInfo, Vec<u8>)> {
        let identity = self.listeners.tls.as_ref()?.identity();
        let public_key = identity.key.key.public_key()?.to_vec();
        Some((identity.facts, public_key))
    }

    pub(super) async fn install_certificate(&self, der: &[u8]) -> Result<()> {
        replace_file(&self.data_dir, RENEWAL_FILE, tls::pem(der).into_bytes()).await?;
        (self.listeners.load_renewal)();
        Ok(())
    }

    pub(super) fn report(&self) -> TrustReport {
        let facts = self.listeners.tls.as_ref().map(|tls| tls.identity().facts);
        let issuer = facts.as_ref().map_or("", |it| it.issuer.as_str());
        TrustReport {
            issuer: issuer.chars().take(ISSUER_CHARS_MAX).collect(),
            expires_at: facts.as_ref().map(expiry),
            site_device_cas: lock(&self.state).site_device_cas,
        }
    }

    fn change(&self, change: impl FnOnce(&mut TrustState)) {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        change(state);
        let (roots, site_device_cas) = state.current.device_roots(&state.configured);
        state.site_device_cas = site_device_cas;
        self.listeners.device_roots.replace(&roots);
        self.listeners.device_roots.set_time_floor(state.current.time_floor);
        if state.current.settings.as_ref().is_some_and(|it| it.is_production) {
            self.listeners.policy.require_credentials();
        }
    }
}

impl StoredTrust {
    /// The device CAs to trust, and how many of them upstream does not list. Updates `copied_roots`.
    fn device_roots(&mut self, configured: &ConfiguredRoots) -> (Vec<CertificateDer<'static>>, u64) {
        let listed = self.settings.as_ref().and_then(|it| it.device_ca.as_deref());
        let mut roots = listed.and_then(|pem| certificates_in(pem).ok()).unwrap_or_default();
        let listed_count = roots.len();
        let is_replaced = configured.is_unedited_copy && self.settings.is_some();
        for root in &configured.roots {
            let is_copied = configured.is_copy && self.copied_roots.contains(&root.to_vec());
            match (roots[..listed_count].contains(root), is_copied) {
                (true, false) if configured.is_copy => self.copied_roots.push(root.to_vec()),
                (false, false) if !is_replaced => roots.push(root.clone()),
                _ => {}
            }
        }
        let site_count = (roots.len() - listed_count) as u64;
        (roots, site_count)
    }
}

/// Atomic and durable.
pub(super) async fn replace_file(dir: &Path, name: &str, bytes: Vec<u8>) -> io::Result<()> {
    let (dir, file) = (dir.to_owned(), dir.join(name));
    let write = move || {
        let temporary = file.with_extension("new");
        let mut opened = std::fs::File::create(&temporary)?;
        opened.write_all(&bytes)?;
        opened.sync_all()?;
        std::fs::rename(temporary, file)?;
        std::fs::File::open(dir)?.sync_all()
    };
    tokio::task::spawn_blocking(write).await.map_err(io::Error::other)?
}

pub(super) fn expiry(certificate: &CertificateInfo) -> Timestamp {
    Timestamp(u64::try_from(certificate.not_after).unwrap_or(0).saturating_mul(1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstream_removes_only_the_roots_that_came_from_it() {
        // Each letter is a CA. The kind of file; its CAs; upstream's lists over time; the trusted CAs.
        for (file, configured, lists, expected) in [
            ("own", "", &["a", "ab", "b"][..], "b"),
            ("own", "s", &["a", ""], "s"),
            ("own", "a", &["a", ""], "a"),
            ("copy", "a", &["b"], "b"),
            ("edited", "as", &["a"], "as"),
            ("edited", "as", &["a", "b"], "bs"),
            ("edited", "as", &["a", "", "a"], "as"),
        ] {
            let configured = ConfiguredRoots {
                roots: configured.bytes().map(|name| vec![name].into()).collect(),
                is_copy: file != "own",
                is_unedited_copy: file == "copy",
            };
            let (mut stored, mut trusted) = (StoredTrust::default(), Vec::new());
            for list in lists {
                stored.settings = Some(TrustSettings {
                    device_ca: Some(list.bytes().map(|name| tls::pem(&[name])).collect()),
                    ..TrustSettings::default()
                });
                (trusted, _) = stored.device_roots(&configured);
                stored = codec::open(&codec::seal(&stored)).unwrap();
            }
            let names: String = trusted.iter().map(|der| char::from(der[0])).collect();
            assert_eq!(names, expected, "{configured:?} {lists:?}");
        }
    }
}
