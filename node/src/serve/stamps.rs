//! Starts the replication between stamps, on its own thread.

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use actix_rt::Arbiter;
use actors::device::RootId;
use cluster::{Cluster, NodeAddress};
use node_archive::WorkerProgram;
use node_auth::identity::SecurityMode;
use node_auth::keys::Keyring;
use node_config::control::Control;
use node_config::NodeConfig;
use node_link::{LinkClient, LinkServer};
use node_regions::{RootKeyStore, StampService, StampSettings};

const WORKER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the links to other stamps and to edges.
pub struct LinkThread {
    pub arbiter: actix_rt::ArbiterHandle,
    pub runtime: tokio::runtime::Handle,
}

impl LinkThread {
    pub fn start() -> Self {
        let arbiter = Arbiter::new().handle();
        let (sender, receiver) = std::sync::mpsc::channel();
        arbiter.spawn_fn(move || drop(sender.send(tokio::runtime::Handle::current())));
        let runtime = receiver.recv().expect("a new arbiter runs its first task");
        Self { arbiter, runtime }
    }
}

pub fn start(
    control: &Arc<Control>,
    cluster: &Cluster,
    LinkThread { arbiter, runtime }: LinkThread,
) -> (Arc<StampService>, LinkServer) {
    let config = control.start();

    let destinations = Arc::new(RwLock::new(config.destinations.clone()));
    let reloaded = destinations.clone();
    control.on_reload(move |config| {
        reloaded
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .clone_from(&config.destinations)
    });
    let destinations_of = move |tenant: &str| {
        let all = destinations.read().unwrap_or_else(PoisonError::into_inner);
        all.iter()
            .filter(|(_, destination)| destination.allows_tenant(tenant))
            .map(|(name, _)| name.clone())
            .collect()
    };

    let (configured, node) = (control.clone(), cluster.clone());
    let worker = WorkerProgram::new(config.worker_path.clone());
    let is_unusable = Arc::new(AtomicBool::new(false));
    let (watcher, program, result) = (cluster.clone(), worker.clone(), is_unusable.clone());
    cluster.supervise(&arbiter, "the check of the worker", move || {
        watch_worker(watcher.clone(), program.clone(), result.clone())
    });
    let configuration = move || {
        let has_worker = worker.path().is_ok() && !is_unusable.load(Ordering::Relaxed);
        node_settings::node_configuration(&configured, &node, has_worker)
    };
    let (section, secret) = (&config.stamp, &config.cluster.secret);
    let settings = StampSettings {
        name: section.name.clone(),
        urls: section.urls.clone(),
        // An offset, because the nodes on one machine each have their own ports.
        https_port_offset: advertised_tls(config, config.listen.https)
            .map(|https| https.port().wrapping_sub(config.listen.http.port()).cast_signed()),
        mqtt: mqtt_address(config).to_string(),
        root_keys: Arc::new(NodeRootKeys {
            keyring: config.security.keyring.clone(),
            shared_file: config
                .security
                .root_key_file
                .clone()
                .filter(|_| config.security.mode == SecurityMode::Development && config.security.kms.is_none()),
        }),
        destinations: Arc::new(destinations_of),
        configuration: Arc::new(configuration),
        rate_bytes: section.rate_bytes,
        digest_interval: section.digest_interval,
        failover_after: section.failover_after,
    };
    let client = Arc::new(LinkClient::new(secret.clone(), runtime.clone()));
    let service = StampService::start(cluster, settings, client, arbiter);
    (service.clone(), LinkServer::new(secret.clone(), service, runtime))
}

/// A standby has no task for the worker, so a linked stamp starts it once for each version of its file.
async fn watch_worker(cluster: Cluster, worker: WorkerProgram, is_unusable: Arc<AtomicBool>) {
    let (mut tenants, mut working) = (cluster.tenants(), None);
    loop {
        let _closed = tenants.wait_for(|it| !it.stamps().peers.is_empty()).await.map(drop);
        let file = worker.path().ok().and_then(|path| path.metadata().ok());
        let version = file.map(|it| (it.ino(), it.ctime(), it.ctime_nsec()));
        if version != working {
            let is_usable = worker.probe().await;
            is_unusable.store(!is_usable, Ordering::Relaxed);
            working = version.filter(|_| is_usable);
        }
        tokio::time::sleep(WORKER_CHECK_INTERVAL).await;
    }
}

struct NodeRootKeys {
    keyring: Option<Arc<Keyring>>,
    /// Set only in development mode.
    shared_file: Option<PathBuf>,
}

impl RootKeyStore for NodeRootKeys {
    fn ids(&self) -> Vec<RootId> {
        self.keyring.iter().flat_map(|keyring| keyring.ids()).collect()
    }

    fn export(&self) -> Option<String> {
        std::fs::read_to_string(self.shared_file.as_ref()?).ok()
    }

    fn import(&self, text: &str) -> Result<(), String> {
        let (file, stored) = self
            .shared_file
            .as_ref()
            .zip(self.export())
            .ok_or("failed to read the root key file")?;
        let keys = text
            .lines()
            .filter(|line| !line.trim_start().starts_with('#'))
            .flat_map(|line| line.split([',', ' ', '\t']));
        let added: Vec<&str> = keys.filter(|key| !stored.contains(key)).collect();
        let merged = format!("{}\n{}\n", stored.trim_end(), added.join("\n"));
        let all = Keyring::parse(&merged).map_err(|reason| format!("the root key file then {reason}"))?;
        if !added.is_empty() {
            replace_private(file, &merged).map_err(|error| format!("failed to write {}: {error}", file.display()))?;
        }
        self.keyring.iter().for_each(|keyring| keyring.extend(&all));
        Ok(())
    }
}

/// Atomic, because the nodes of a local cluster share the file.
fn replace_private(file: &Path, text: &str) -> std::io::Result<()> {
    let file = file.canonicalize()?;
    let directory = file.parent().unwrap_or(&file);
    let mut temporary = tempfile::NamedTempFile::new_in(directory)?;
    temporary.write_all(text.as_bytes())?;
    temporary.as_file().sync_all()?;
    temporary.persist(&file)?;
    std::fs::File::open(directory)?.sync_all()
}

/// The clients of a local development cluster use the plaintext listeners.
fn advertised_tls(config: &NodeConfig, listener: Option<SocketAddr>) -> Option<SocketAddr> {
    listener.filter(|address| config.security.mode == SecurityMode::Production || !address.ip().is_loopback())
}

fn mqtt_address(config: &NodeConfig) -> NodeAddress {
    let listener = advertised_tls(config, config.listen.mqtts).unwrap_or(config.listen.mqtt);
    let member = config
        .cluster
        .members
        .iter()
        .find(|member| Some(member.id) == config.node.id);
    let host = config
        .stamp
        .urls
        .first()
        .and_then(|url| node_config::stamp::host_of(url));
    let host = host
        .or(config.cluster.advertised_host.clone())
        .or(member.map(|member| member.mqtt.host().to_string()));
    let derived = NodeAddress::new(&host.unwrap_or(listener.ip().to_string()), listener.port());
    config.stamp.mqtt.clone().unwrap_or(derived)
}
