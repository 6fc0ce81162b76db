//! Loads renewed certificate, key and CA files into the active configuration, without reading `node.toml`.
//!
//! The files are polled through their configured paths, which also detects the symlink swap of a Kubernetes volume.
//! Files that belong together are loaded together, once two polls have found them unchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use actors::id::NodeId;
use cluster::transport::tls::{PeerIdentity, PeerTls};
use node_auth::tls::{self, CertificateInfo, TlsIdentity};
use node_base::observe::metrics::names;
use rustls::pki_types::UnixTime;
use tracing::info;

use crate::control::Control;
use crate::peer_renewal::{self, is_same, PeerHandshakes};
use crate::tls::read_roots;
use crate::{schema, NodeConfig, PeerSection};

pub struct CertificateWatcher {
    node: NodeId,
    watched: BTreeMap<CertificateFiles, WatchState>,
    /// The last identity that the peers have accepted. A reload makes no handshakes, so the watcher corrects it.
    verified_peers: Option<PeerSection>,
}

/// The device, inode, size and change time.
type FileVersion = (u64, u64, u64, i64, i64);

#[derive(Default)]
struct WatchState {
    /// As of the last poll.
    versions: Vec<Option<FileVersion>>,
    is_loaded: bool,
    error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CertificateFiles {
    Listeners {
        certificate: PathBuf,
        key: PathBuf,
    },
    /// With `is_shared`, the listeners use the certificate too.
    Peers {
        certificate: PathBuf,
        key: PathBuf,
        ca: PathBuf,
        is_shared: bool,
    },
    DeviceCa(PathBuf),
    DestinationCa {
        name: String,
        ca: PathBuf,
    },
    /// The clients of these services read the file themselves; see [`node_auth::https::ca_file`].
    ServiceCa(PathBuf),
}

impl CertificateWatcher {
    pub fn new(node: NodeId, control: &Control) -> Self {
        for result in ["loaded", "failed"] {
            metrics::counter!(names::CERTIFICATE_RELOADS, "result" => result).increment(0);
        }
        Self {
            node,
            watched: BTreeMap::new(),
            verified_peers: control.current().tls.peers,
        }
    }

    /// Blocks on the file system and on `handshakes`.
    pub fn poll(&mut self, control: &Control, handshakes: PeerHandshakes<'_>) {
        let mut configured = BTreeSet::new();
        control.renew(|config| {
            configured = CertificateFiles::of(config);
            false
        });
        // Outside the lock of the configuration, because the file system may hang.
        for files in self.find_due(configured) {
            let result = files.load(control, (self.node, &mut self.verified_peers), handshakes);
            let state = self.watched.entry(files).or_default();
            if result.is_err() && state.error.is_none() {
                metrics::counter!(names::CERTIFICATE_RELOADS, "result" => "failed").increment(1);
            }
            (state.is_loaded, state.error) = (result.is_ok(), result.err());
        }
    }

    /// The files that have not changed since the last poll and are not loaded. A failure is retried, because its cause
    /// may be the time or a lack of file descriptors.
    fn find_due(&mut self, mut configured: BTreeSet<CertificateFiles>) -> BTreeSet<CertificateFiles> {
        self.watched.retain(|files, _| configured.contains(files));
        configured.retain(|files| {
            let version = |file| {
                let found = std::fs::metadata(file).ok()?;
                Some((
                    found.dev(),
                    found.ino(),
                    found.size(),
                    found.ctime(),
                    found.ctime_nsec(),
                ))
            };
            let state = self.watched.entry(files.clone()).or_default();
            let has_changed = replace(&mut state.versions, files.paths().into_iter().map(version).collect());
            state.is_loaded &= !has_changed;
            !has_changed && !state.is_loaded
        });
        configured
    }

    /// The reasons why files are not loaded.
    pub fn failure(&self) -> Option<String> {
        let errors: Vec<&str> = self
            .watched
            .values()
            .filter_map(|state| state.error.as_deref())
            .collect();
        (!errors.is_empty()).then(|| errors.join("; "))
    }
}

impl CertificateFiles {
    fn of(config: &NodeConfig) -> BTreeSet<Self> {
        let path = |key: &str| {
            let setting = config.settings.iter().find(|setting| setting.key == key)?;
            let value: toml_edit::Value = setting.value.as_ref()?.parse().ok()?;
            Some(schema::resolve(config.file.parent()?, value.as_str()?))
        };
        let mut listeners = path("tls.cert_file").zip(path("tls.key_file"));
        let mut all = BTreeSet::new();
        if let Some(ca) = config.tls.peers.as_ref().and(path("tls.peer_ca_file")) {
            let own = path("tls.peer_cert_file").zip(path("tls.peer_key_file"));
            let is_shared = own.is_none();
            let pair = own.or_else(|| listeners.take());
            all.extend(pair.map(|(certificate, key)| Self::Peers {
                certificate,
                key,
                ca,
                is_shared,
            }));
        }
        all.extend(listeners.map(|(certificate, key)| Self::Listeners { certificate, key }));
        all.extend(path("tls.device_roots_file").map(Self::DeviceCa));
        for (name, destination) in &config.destinations {
            all.extend(
                destination
                    .ca_file
                    .clone()
                    .map(|ca| Self::DestinationCa { name: name.clone(), ca }),
            );
        }
        let services = config
            .settings
            .iter()
            .filter(|setting| setting.key.ends_with(".ca_file"));
        all.extend(services.filter_map(|setting| path(&setting.key)).map(Self::ServiceCa));
        all
    }

    fn paths(&self) -> Vec<&Path> {
        match self {
            Self::Listeners { certificate, key } => vec![certificate, key],
            Self::Peers {
                certificate, key, ca, ..
            } => vec![certificate, key, ca],
            Self::DeviceCa(ca) | Self::DestinationCa { ca, .. } | Self::ServiceCa(ca) => vec![ca],
        }
    }

    /// Reads the files outside the lock of the configuration.
    fn load(
        &self,
        control: &Control,
        (node, verified): (NodeId, &mut Option<PeerSection>),
        handshakes: PeerHandshakes<'_>,
    ) -> Result<(), String> {
        let apply = |change: &dyn Fn(&mut NodeConfig) -> bool| {
            control.renew(|config| {
                // A reload may have selected other files in the meantime.
                let has_changed = Self::of(config).contains(self) && change(config);
                if has_changed {
                    info!(files = ?self.paths(), "loaded renewed certificate files");
                    metrics::counter!(names::CERTIFICATE_RELOADS, "result" => "loaded").increment(1);
                }
                has_changed
            });
        };
        match self {
            Self::Listeners { certificate, key } => {
                let Some(current) = control.current().tls.identity else {
                    return Ok(());
                };
                let new = load_successor(&current.facts, (certificate, key), control)?;
                apply(&|config| {
                    let previous = config.tls.identity.replace(new.clone());
                    previous.is_some_and(|it| it.key.cert != new.key.cert)
                });
            }
            Self::Peers {
                certificate,
                key,
                ca,
                is_shared,
            } => {
                let Some(current) = verified else {
                    return Ok(());
                };
                let new = load_successor(&current.facts, (certificate, key), control)?;
                let identity = PeerIdentity {
                    key: new.key.clone(),
                    roots: read_roots(ca)?,
                };
                PeerTls::new(&control.start().cluster.id, node, identity.clone(), current.mode)
                    .map_err(|error| format!("{}: {error}", certificate.display()))?;
                let step = peer_renewal::next_step(&current.identity, identity, handshakes);
                let uses_new_certificate = step.identity.key.cert == new.key.cert;
                current.identity = step.identity;
                if uses_new_certificate {
                    current.facts = new.facts.clone();
                }
                apply(&|config| {
                    if *is_shared && uses_new_certificate {
                        config.tls.identity = Some(new.clone());
                    }
                    let Some(peers) = &mut config.tls.peers else {
                        return false;
                    };
                    peers.facts = current.facts.clone();
                    !is_same(
                        &std::mem::replace(&mut peers.identity, current.identity.clone()),
                        &current.identity,
                    )
                });
                if let Some(obstacle) = step.obstacle {
                    return Err(format!("{}, {}: {obstacle}", certificate.display(), ca.display()));
                }
            }
            Self::DeviceCa(ca) => {
                let roots = read_roots(ca)?;
                apply(&|config| replace(&mut config.tls.device_roots, roots.clone()));
            }
            Self::DestinationCa { name, ca } => {
                let roots = Some(read_roots(ca)?);
                apply(&|config| {
                    let changed = config.destinations.get_mut(name).filter(|it| it.roots != roots);
                    changed.is_some_and(|it| replace(&mut Arc::make_mut(it).roots, roots.clone()))
                });
            }
            Self::ServiceCa(ca) => return node_auth::https::ca_file::load(ca).map(drop),
        }
        Ok(())
    }
}

/// Returns whether the value changed.
fn replace<T: PartialEq>(current: &mut T, new: T) -> bool {
    std::mem::replace(current, new) != *current
}

/// A certificate outside its validity period never replaces one within it.
fn load_successor(
    current: &CertificateInfo,
    (certificate, key): (&Path, &Path),
    control: &Control,
) -> Result<TlsIdentity, String> {
    let new = tls::load(certificate, key).map_err(|error| error.reason)?;
    let new = tls::edge_ca::with_renewal(new, &control.start().node.data_dir);
    let problem = |facts: &CertificateInfo| {
        if facts.is_expired(SystemTime::now()) {
            return Some(format!("expired at {}", facts.not_after_text()));
        }
        (facts.not_before > UnixTime::now().as_secs().cast_signed()).then(|| "is not valid yet".to_owned())
    };
    match (problem(current), problem(&new.facts)) {
        (None, Some(problem)) => Err(format!("{} {problem}", certificate.display())),
        _ => Ok(new),
    }
}
