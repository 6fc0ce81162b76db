//! Checks the certificates and the secrets in a `node-N` directory before a new machine gets them. The directory may
//! be a year older than the files of the running nodes.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use cluster::transport::tls::node_of;
use node_api::security::NodeSecurityView;
use node_auth::tls::ca::CertificateSubject;
use node_auth::tls::{certificates, CertificateInfo};
use node_command::failure::{CliError, Exit};
use node_command::progress;
use rustls::pki_types::CertificateDer;
use tokio::time::timeout;
use toml_edit::DocumentMut;

use crate::access::ClusterAccess;
use crate::ca::{CaDirectory, DAY, NODE_DAYS};
use crate::directory::write_private;
use crate::invite_production::client_of;
use crate::node_settings::read_document;
use crate::production::read_text;
use crate::root_key::read_keyring;

/// A certificate with fewer days left is renewed.
const RENEWAL_DAYS: f64 = 30.0;
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct HostCredentials {
    dir: PathBuf,
    config: DocumentMut,
}

impl HostCredentials {
    /// Does not validate the configuration, which may name files that exist only on the host.
    pub fn read(node_dir: &Path) -> Result<Self, CliError> {
        Ok(Self {
            dir: node_dir.to_owned(),
            config: read_document(&node_dir.join("node.toml"))?,
        })
    }

    /// Fails if a node with these files would bring back a secret that the cluster has retired. Only warns if the
    /// cluster does not respond.
    pub async fn check_secrets(&self, target: &ClusterAccess) -> Result<(), CliError> {
        self.check_root_key(target).await?;
        let Some(file) = self.file("security", "operator_token_file") else {
            return Ok(());
        };
        let with_own_token = ClusterAccess {
            token: Some(read_text(&file)?),
            ..target.clone()
        };
        let Ok(client) = client_of(&with_own_token) else {
            return Ok(());
        };
        match timeout(CLUSTER_TIMEOUT, client.get_session()).await {
            Ok(Err(error)) if error.status() == Some(401) => Err(CliError::new(
                Exit::BadInput,
                format!("{} is out of date", file.display()),
            )
            .because("the cluster rejects this operator token, which the new node would accept again")
            .advise("replace it by the token file of a running node, or remove security.operator_token_file")),
            _ => Ok(()),
        }
    }

    async fn check_root_key(&self, target: &ClusterAccess) -> Result<(), CliError> {
        let Some(file) = self.file("security", "root_key_file") else {
            return Ok(());
        };
        let own: Vec<String> = read_keyring(&file)?.ids().iter().map(ToString::to_string).collect();
        let running = match self.running_root_keys(target).await {
            Ok(running) => running,
            Err(cause) => {
                let file = file.display();
                progress::warn(&format!(
                    "warning: failed to compare {file} with the cluster's root key: {cause}"
                ));
                return Ok(());
            }
        };
        if let Some(cause) = root_key_conflict(&own, &running) {
            return Err(
                CliError::new(Exit::BadInput, format!("{} is out of date", file.display()))
                    .because(cause)
                    .advise("replace it by the root key file of a running node"),
            );
        }
        if let Some(id) = running.iter().flatten().find(|id| !own.contains(id)) {
            progress::warn(&format!(
                "warning: {} lacks root key {id}, which a running node has; an unfinished rotation or an older \
                 backup may need it",
                file.display()
            ));
        }
        Ok(())
    }

    /// Updates the trusted roots from `ca_dir`, and reissues a certificate of that CA that would not last.
    ///
    /// # Errors
    /// A certificate is unusable and cannot be reissued.
    pub fn renew_certificates(&self, ca_dir: &Path) -> Result<(), CliError> {
        let bundle = ca_dir.join("ca.pem");
        let roots = read_certificates(&bundle);
        if let Some(file) = self.file("tls", "peer_ca_file").filter(|_| !roots.is_empty()) {
            let copied = read_certificates(&file);
            if copied != roots && copied.iter().all(|(_, root)| self.is_from_own_ca(root)) {
                let unreadable = |error| CliError::disk(format!("cannot read {}", bundle.display()), &error);
                write_private(&file, &std::fs::read(&bundle).map_err(unreadable)?)?;
                progress::warn(&format!("note: copied {} to {}", bundle.display(), file.display()));
            }
        }
        let roots: Vec<String> = roots.into_iter().map(|(_, root)| root.subject).collect();
        self.renew(("cert_file", "key_file"), ca_dir, &roots)?;
        self.renew(("peer_cert_file", "peer_key_file"), ca_dir, &roots)
    }

    /// `roots` has the subjects of the trusted roots.
    fn renew(&self, (certificate, key): (&str, &str), ca_dir: &Path, roots: &[String]) -> Result<(), CliError> {
        let Some(file) = self.file("tls", certificate) else {
            return Ok(());
        };
        let Some((der, leaf)) = read_certificates(&file).into_iter().find(|(_, it)| !it.is_ca) else {
            return Ok(());
        };
        let (days_left, is_own) = (leaf.days_left(SystemTime::now()), self.is_from_own_ca(&leaf));
        let (is_usable, problem) = if days_left <= 0.0 {
            (false, format!("expired at {}", leaf.not_after_text()))
        } else if is_own && !roots.is_empty() && !roots.contains(&leaf.issuer) {
            (false, "is from a root that is no longer trusted".to_owned())
        } else if days_left < RENEWAL_DAYS {
            (true, format!("expires at {}", leaf.not_after_text()))
        } else {
            return Ok(());
        };
        let problem = format!("{} {problem}", file.display());
        let is_named_as_issued =
            file.with_extension("pem") == file && self.file("tls", key) == Some(file.with_extension("key"));
        let issued = match node_of(&der, self.cluster_id()) {
            // During a rotation, the other nodes may not trust the signing root yet.
            Some(_) if is_usable && roots.len() > 1 => Err("the CA is being rotated".to_owned()),
            Some(id) if is_own && is_named_as_issued => reissue(ca_dir, (id, &leaf), &file).map_err(|it| it.message),
            _ => Err("it was not issued by `holdfast cert issue` under this name".to_owned()),
        };
        match issued {
            Ok(()) => progress::warn(&format!(
                "note: {problem}; issued a new certificate with the same names"
            )),
            Err(cause) if is_usable => progress::warn(&format!("warning: {problem}, and is not renewed: {cause}")),
            Err(cause) => {
                return Err(CliError::new(Exit::BadInput, problem)
                    .because(format!("failed to renew it: {cause}"))
                    .advise("put a valid certificate and its key there, and run the command again"))
            }
        }
        Ok(())
    }

    /// The root keys of each node that responds, in the order of its file.
    async fn running_root_keys(&self, target: &ClusterAccess) -> Result<Vec<Vec<String>>, String> {
        let client = client_of(target).map_err(|error| error.message)?;
        let response = timeout(CLUSTER_TIMEOUT, client.cluster_security()).await;
        let response = response.map_err(|_| "the cluster did not respond".to_owned())?;
        let nodes = response.map_err(|error| CliError::from(error).message)?.body.nodes;
        let keys = |node: NodeSecurityView| match node.settings.root_keys {
            // An older version reports only the key of its encrypted storage.
            keys if keys.is_empty() => Vec::from_iter(node.storage.root_key),
            keys => keys,
        };
        let own = nodes
            .into_iter()
            .filter(|it| it.settings.cluster_id == self.cluster_id());
        let running: Vec<_> = own.map(keys).filter(|keys| !keys.is_empty()).collect();
        if running.is_empty() {
            return Err("no node of this cluster reports one".to_owned());
        }
        Ok(running)
    }

    fn text(&self, section: &str, key: &str) -> Option<&str> {
        self.config.get(section)?.get(key)?.as_str()
    }

    fn cluster_id(&self) -> &str {
        self.text("cluster", "id").unwrap_or_default()
    }

    /// Returns `None` unless the key names a file that is copied to the host.
    fn file(&self, section: &str, key: &str) -> Option<PathBuf> {
        let path = Path::new(self.text(section, key)?);
        let path = path.strip_prefix("/etc/holdfast").unwrap_or(path);
        Some(self.dir.join(path)).filter(|file| path.is_relative() && file.is_file())
    }

    /// Also true for a root that has been rotated out.
    fn is_from_own_ca(&self, certificate: &CertificateInfo) -> bool {
        certificate.organisation == self.cluster_id() && certificate.issuer.contains("CN=Holdfast root ")
    }
}

/// A starting node makes its first key the cluster's current one, so that key must be current already.
fn root_key_conflict(own: &[String], running: &[Vec<String>]) -> Option<String> {
    let (first, current) = (own.first()?, running.iter().filter_map(|keys| keys.first()));
    if let Some(missing) = current.clone().find(|id| !own.contains(id)) {
        return Some(format!("it lacks root key {missing}, which the cluster uses"));
    }
    let (mut current, shown) = (current.clone(), current.min()?);
    (!current.any(|id| id == first))
        .then(|| format!("its first line is root key {first}, which would replace the cluster's root key {shown}"))
}

/// The host reports an unreadable file when it validates its configuration.
fn read_certificates(file: &Path) -> Vec<(CertificateDer<'static>, CertificateInfo)> {
    let with_info = |der: CertificateDer<'static>| CertificateInfo::read(&der).ok().map(|info| (der, info));
    certificates(file).into_iter().flatten().filter_map(with_info).collect()
}

fn reissue(ca_dir: &Path, (id, former): (u64, &CertificateInfo), file: &Path) -> Result<(), CliError> {
    let with = |prefix: &'static str| former.names.iter().filter_map(move |name| name.strip_prefix(prefix));
    let subject = CertificateSubject::Node {
        id,
        names: &with("DNS:").map(str::to_owned).collect::<Vec<_>>(),
        addresses: &with("IP:").filter_map(|ip| ip.parse().ok()).collect::<Vec<_>>(),
    };
    let (dir, stem) = (file.parent().unwrap_or(file), file.file_stem().unwrap_or_default());
    CaDirectory::open(ca_dir)?
        .issue(subject, DAY * NODE_DAYS, dir, &stem.to_string_lossy())
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::production::{generate, ProductionPlan, SavedFiles};

    #[test]
    fn the_first_root_key_must_be_current_and_no_current_one_may_be_missing() {
        let keys = |list: &str| list.split(',').map(str::to_owned).collect::<Vec<_>>();
        for (own, running, is_accepted) in [
            ("a", "a a", true),
            ("a", "b b", false),
            ("a", "b,a b,a", false),
            ("a,b", "b,a b,a", false),
            ("a,b", "a,b b,a", true),
            ("a", "a,b b,a", false),
            ("b,a", "a,b a,b", false),
            ("b,a", "b b", true),
        ] {
            let nodes: Vec<_> = running.split(' ').map(keys).collect();
            assert_eq!(
                root_key_conflict(&keys(own), &nodes).is_none(),
                is_accepted,
                "{own}: {running}"
            );
        }
    }

    #[test]
    fn a_certificate_that_would_not_last_is_reissued_with_its_names() {
        let root = tempfile::tempdir().unwrap();
        let (dir, ca_dir) = (root.path().join("node-1"), root.path().join("ca"));
        let plan = ProductionPlan {
            dir: root.path(),
            hosts: &["10.0.0.1".to_owned()],
            names: &["mqtt.example".to_owned()],
            shards: 1,
            base_port: None,
            saved: SavedFiles::default(),
            for_restore: false,
        };
        generate(&plan).unwrap();
        let leaf = || read_certificates(&dir.join("node-1.pem")).remove(0).1;
        let renew = || HostCredentials::read(&dir)?.renew_certificates(&ca_dir);
        let (first, mut ca) = (leaf(), CaDirectory::open(&ca_dir).unwrap());
        renew().unwrap();
        assert_eq!(leaf(), first);

        ca.rotate(DAY * 999).unwrap();
        ca.finish_rotation().unwrap();
        renew().unwrap();
        assert_eq!(
            (&leaf().issuer, leaf().names),
            (&ca.root().facts().subject, first.names)
        );
        assert_eq!(read_certificates(&dir.join("ca.pem")), read_certificates(&ca.bundle()));

        let issue = |days: u32| {
            let (names, addresses) = (&[], &[]);
            let subject = CertificateSubject::Node {
                id: 1,
                names,
                addresses,
            };
            ca.issue(subject, DAY * days, &dir, "node-1").unwrap();
        };
        for days in [0, 29] {
            issue(days);
            renew().unwrap();
            assert!(leaf().days_left(SystemTime::now()) > 300.0);
        }
        std::fs::remove_file(ca.root_file()).unwrap();
        for (days, is_accepted) in [(0, false), (29, true)] {
            issue(days);
            assert_eq!(renew().is_ok(), is_accepted);
        }
    }
}
