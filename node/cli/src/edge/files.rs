//! The files of a new edge. The node's directory is self-contained; for `cluster up` it is `node-1` of a local cluster.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{chown, symlink, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use cluster::NodeAddress;
use node_auth::tls::ca::CertificateSubject;
use node_auth::tls::{edge_ca, pem};
use node_config::edge::is_loopback;
use node_edge::protocol::Enrollment;
use node_edge::trust_protocol::CertifiedEnrollment;
use node_link::edge::{EdgeAccess, SecretKind, UplinkRoute};
use node_local::ca::{CaDirectory, DAY, ROOT_DAYS};
use node_local::directory::{
    create_private_dir, random_base64, random_hex, write_private, ClusterDirectory, LocalClusterPlan, DEFAULT_BASE_PORT,
};
use serde_json::json;

use super::init::EdgeInitArgs;
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode};

const SYSTEM_DIR: &str = "/etc/holdfast";
const SYSTEM_USER: &str = "holdfast";
/// Each listener with its offset from `--base-port`, its standard port, and whether it uses TLS.
const LISTENERS: [(&str, u16, u16, bool); 9] = [
    ("mqtt", 0, 1883, false),
    ("http", 1, 8080, false),
    ("peer", 2, 7400, false),
    ("ws", 3, 8083, false),
    ("mqtts", 4, 8883, true),
    ("https", 5, 8443, true),
    ("wss", 6, 8084, true),
    ("amqp", 8, 5672, false),
    ("amqps", 9, 5671, true),
];
/// `cluster up` expects these in the cluster's directory.
const SECRETS: [&str; 3] = ["secret", "token", "root_key"];

/// The configuration of the node in `dir`, in either layout.
pub fn find_config(dir: &Path) -> Option<PathBuf> {
    ["node.toml", "node-1/node.toml"]
        .into_iter()
        .map(|file| dir.join(file))
        .find(|file| file.exists())
}

/// The new key file gets the owner of the configuration.
pub fn replace_key((config, key_file): (&Path, &Path), access: &EdgeAccess) -> Result<(), CliError> {
    write_private(key_file, format!("{}\n", access.to_text(SecretKind::Key)).as_bytes())?;
    let owned = fs::metadata(config).and_then(|owner| chown(key_file, Some(owner.uid()), None));
    owned.map_err(|error| CliError::disk(format!("failed to set the owner of {}", key_file.display()), &error))
}

/// Dropping it before [`Self::finish`] has succeeded removes its files.
pub struct NewEdge<'a> {
    args: &'a EdgeInitArgs,
    route: &'a UplinkRoute,
    cluster: ClusterDirectory,
    node_dir: PathBuf,
    /// What the directory contained before; `None` if it did not exist.
    existing: Option<BTreeSet<PathBuf>>,
    /// In canonical form.
    pub hosts: Vec<String>,
    /// The `SubjectPublicKeyInfo` of the key for its server certificate.
    pub public_key: Vec<u8>,
    is_finished: bool,
}

impl<'a> NewEdge<'a> {
    /// Writes everything that does not depend on the enrollment.
    pub fn prepare(args: &'a EdgeInitArgs, route: &'a UplinkRoute) -> Result<Self, CliError> {
        let is_host = |host: &&String| {
            host.parse::<IpAddr>()
                .map_or_else(|_| cluster::address::is_host(host), |ip| !ip.is_unspecified())
        };
        if let Some(host) = args.hosts.iter().find(|host| !is_host(host)) {
            return Err(
                CliError::new(Exit::Usage, format!("--host {host:?} is not a valid host"))
                    .advise("specify the name or IP address that devices connect to, without a port"),
            );
        }
        let hosts = edge_ca::canonical_hosts(&args.hosts)
            .map_err(|reason| CliError::new(Exit::Usage, format!("--host: {reason}")))?;
        let (key, public_key) =
            edge_ca::generate_key().map_err(|error| CliError::new(Exit::Internal, error.to_string()))?;
        let plan = LocalClusterPlan::new(args.base_port.unwrap_or(DEFAULT_BASE_PORT));
        let cluster = ClusterDirectory::plan_new(&args.dir.dir, plan)?;
        let (path, is_system) = (
            cluster.path.clone(),
            args.system || cluster.path == Path::new(SYSTEM_DIR),
        );
        // The token file may be in the directory, and so may the package's example files.
        if let Some(name) = SECRETS
            .iter()
            .chain(&["ca", "cluster.json", "node-1", "data"])
            .find(|name| path.join(name).exists())
        {
            return Err(
                CliError::new(Exit::BadInput, format!("{} already contains {name:?}", path.display()))
                    .advise("move it away, or choose a new directory with --dir"),
            );
        }
        let node_dir = if is_system {
            path.clone()
        } else {
            cluster.file.nodes[0].dir.clone()
        };
        let edge = Self {
            args,
            route,
            cluster,
            node_dir,
            existing: path.exists().then(|| entries(&path)),
            hosts,
            public_key,
            is_finished: false,
        };
        create_private_dir(&path)?;
        create_private_dir(&edge.node_dir)?;
        for (name, text) in SECRETS.into_iter().zip([
            random_hex(32)?,
            edge.cluster.file.token.clone(),
            random_base64(32)? + "\n",
        ]) {
            write_private(&edge.node_dir.join(name), text.as_bytes())?;
            if !is_system {
                symlink(Path::new("node-1").join(name), path.join(name))
                    .map_err(|error| CliError::disk(format!("failed to link {name}"), &error))?;
            }
        }
        replace_key(
            (&edge.node_dir.join("secret"), &edge.node_dir.join("edge.key")),
            &route.access,
        )?;
        write_private(&edge.node_dir.join("node-1.key"), key.as_bytes())?;
        CaDirectory::init(&path.join("ca"), &edge.cluster.file.cluster_id, DAY * ROOT_DAYS)?;
        Ok(edge)
    }

    /// The CA on site, with which `holdfast cert issue` signs.
    fn authority(&self) -> Result<CaDirectory, CliError> {
        CaDirectory::open(&self.cluster.path.join("ca"))
    }

    /// Finishes with a certificate from upstream.
    pub fn finish_certified(self, certified: &CertifiedEnrollment, mode: OutputMode) -> Result<(), CliError> {
        let (certificate, authority) = (self.node_dir.join("node-1.pem"), self.authority()?);
        authority.add_edge_root(&certified.settings.root)?;
        write_private(&certificate, pem(&certified.certificate).as_bytes())?;
        fs::set_permissions(&certificate, fs::Permissions::from_mode(0o644))
            .map_err(|error| CliError::disk(format!("failed to set the mode of {}", certificate.display()), &error))?;
        let name = &self.route.access.edge.device;
        for host in self
            .hosts
            .iter()
            .filter(|host| !certified.settings.hosts.contains(host))
        {
            output::warn(&format!(
                "the certificate does not name {host}, because that is a name of upstream; to approve it, list all hosts upstream with `holdfast edge trust {name} --host HOST`"
            ));
        }
        if certified.changes_root {
            output::warn(&format!(
                "the previous machine had a certificate from a CA on site, so devices that trust only that CA will reject this one; copy node-1.pem and node-1.key from the previous machine to {}, or make the devices trust the new CA {}, which further replacements keep",
                self.node_dir.display(),
                authority.bundle().display()
            ));
        }
        self.finish(&certified.enrollment, mode)
    }

    /// For an upstream that issues no certificates. This one lasts as long as its CA, because nothing renews it.
    pub fn issue_certificate(&self) -> Result<(), CliError> {
        let (mut names, mut addresses) = (
            vec!["localhost".to_owned()],
            vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
        );
        for host in &self.args.hosts {
            match host.parse::<IpAddr>() {
                Ok(address) => addresses.push(address),
                Err(_) => names.push(host.clone()),
            }
        }
        self.authority()?
            .issue(
                CertificateSubject::Node {
                    id: 1,
                    names: &names,
                    addresses: &addresses,
                },
                DAY * (ROOT_DAYS - 1),
                &self.node_dir,
                "node-1",
            )
            .map(drop)
    }

    pub fn finish(mut self, enrollment: &Enrollment, mode: OutputMode) -> Result<(), CliError> {
        if let Some(roots) = &enrollment.device_ca {
            write_private(&self.node_dir.join("device-ca.pem"), roots.as_bytes())?;
        }
        let (config, ca) = (self.node_dir.join("node.toml"), self.cluster.path.join("ca/ca.pem"));
        write_private(&config, self.render(enrollment).as_bytes())?;
        let start = if self.node_dir == self.cluster.path {
            self.give_to_system_user()?;
            "systemctl enable --now holdfast".to_owned()
        } else {
            (self.cluster.file.peer_tls, self.cluster.file.nodes[0].kafka) = (false, None);
            self.cluster.save()?;
            // Opening reads the addresses from the configuration.
            ClusterDirectory::open(&self.cluster.path)?.save()?;
            format!(
                "holdfast cluster up --detach --dir {}",
                crate::shell::quote(self.cluster.path.display())
            )
        };
        self.is_finished = true;
        // A power cut must not lose the key for which the token was used.
        for dir in self.node_dir.ancestors().take(3) {
            let _ = fs::File::open(dir).and_then(|dir| dir.sync_all());
        }

        let (name, tenant, mqtts) = (
            &self.route.access.edge.device,
            &enrollment.tenant,
            self.advertised("mqtts").to_string(),
        );
        let (mqtt, http) = (self.listener("mqtt"), self.listener("http"));
        match mode {
            OutputMode::Json => output::json(
                &json!({ "name": name, "tenant": tenant, "config": config, "ca": ca, "mqtt": mqtt, "mqtts": mqtts, "http": http }),
            ),
            OutputMode::Table => {
                output::line(&format!("enrolled edge {name} of tenant {tenant}"));
                output::line(&format!("  start it        {start}"));
                output::line(&format!(
                    "  assign devices  upstream: holdfast device update ID --gateway {name}"
                ));
                output::line(&format!(
                    "  connect them    to {mqtts} over TLS, trusting {}; on this machine also to {mqtt}",
                    ca.display()
                ));
                if self.args.hosts.is_empty() {
                    output::line(
                        "                  without --host, the edge accepts only connections from this machine",
                    );
                }
            }
        }
        Ok(())
    }

    fn give_to_system_user(&self) -> Result<(), CliError> {
        let user = nix::unistd::User::from_name(SYSTEM_USER)
            .ok()
            .flatten()
            .filter(|_| nix::unistd::geteuid().is_root());
        let Some(user) = user else { return Ok(()) };
        // The CA's key stays with root.
        let mut files = self
            .created()
            .filter(|path| path.is_file())
            .chain(self.existing.is_none().then(|| self.node_dir.clone()));
        files
            .try_for_each(|path| chown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw())))
            .map_err(|error| CliError::disk("failed to set the owner of the files", &error))
    }

    fn created(&self) -> impl Iterator<Item = PathBuf> + '_ {
        entries(&self.cluster.path)
            .into_iter()
            .filter(|path| !self.existing.as_ref().is_some_and(|existing| existing.contains(path)))
    }

    fn is_remote(&self) -> bool {
        self.args.hosts.iter().any(|host| !is_loopback(host))
    }

    fn listener(&self, name: &str) -> SocketAddr {
        let (_, offset, standard, is_tls) = LISTENERS
            .into_iter()
            .find(|listener| listener.0 == name)
            .expect("a listener of the table");
        let base = self
            .args
            .base_port
            .or(self.args.hosts.is_empty().then_some(DEFAULT_BASE_PORT));
        let mut addresses = self.args.hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok());
        let ip = match self.is_remote() && is_tls {
            true if addresses.any(|ip| ip.is_ipv6()) => Ipv6Addr::UNSPECIFIED.into(),
            true => Ipv4Addr::UNSPECIFIED.into(),
            false => addresses
                .find(IpAddr::is_loopback)
                .unwrap_or(Ipv4Addr::LOCALHOST.into()),
        };
        SocketAddr::new(ip, base.map_or(standard, |base| base + offset))
    }

    fn advertised(&self, listener: &str) -> NodeAddress {
        NodeAddress::new(
            self.args.hosts.first().map_or("127.0.0.1", String::as_str),
            self.listener(listener).port(),
        )
    }

    fn render(&self, enrollment: &Enrollment) -> String {
        let line = |key: &str, value: &str| format!("{key} = {}\n", toml::Value::from(value));
        let optional = |key, value: Option<&str>| value.map(|value| line(key, value)).unwrap_or_default();
        let is_production = enrollment.is_production || self.is_remote();
        format!(
            include_str!("node.toml.in"),
            id = self.cluster.file.cluster_id,
            peer = self.listener("peer"),
            mqtt = self.listener("mqtt"),
            http = self.listener("http"),
            listen = LISTENERS
                .map(|(name, ..)| line(name, &self.listener(name).to_string()))
                .concat()
                + &optional("remote", self.is_remote().then_some("tls")),
            device_roots = optional(
                "device_roots_file",
                enrollment.device_ca.as_ref().map(|_| "device-ca.pem")
            ),
            mode = if is_production { "production" } else { "development" },
            artifacts = if self.args.hosts.is_empty() {
                String::new()
            } else {
                format!("[artifacts]\nurl = \"https://{}\"\n\n", self.advertised("https"))
            },
            edge = line("upstream", &self.route.urls.join(","))
                + &line("name", self.route.access.edge.device.as_str())
                + &line("tenant", &enrollment.tenant)
                + &optional("proxy", self.args.proxy.as_deref()),
        )
    }
}

impl Drop for NewEdge<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        for path in self.created() {
            let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
        }
        if self.existing.is_none() {
            let _ = fs::remove_dir(&self.cluster.path);
        }
    }
}

fn entries(dir: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect()
}
