//! Determines this node's identity: from the configuration, from the data directory, or by joining a cluster.
//!
//! An empty host with a host file waits to rejoin, unless it was a single node. Any other host that may not bootstrap
//! listens briefly for the cluster, which calls it if it has had a node before.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::id::NodeId;
use cluster::env::SystemEnv;
use cluster::storage::identity::{DirIdentity, JOIN_REQUESTED};
use cluster::storage::known_peers::KnownPeers;
use cluster::transport::tls::{node_of, PeerTls};
use cluster::NodeAddress;
use node_api::membership::{AdmittedView, JoinNodeBody};
use node_auth::https;
use node_config::{NodeBootstrapInfo, NodeConfig};
use serde_json::Value;
use tracing::{info, warn};

use super::host_file::{self, HostRecord};
use super::{bootstrap, misplaced_data, ServeError};

/// Time allowed for the cluster to admit this node.
const JOIN_DEADLINE: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Time within which a running member calls a host whose node is missing.
const CALL_WAIT: Duration = Duration::from_secs(3);

/// # Errors
/// Fails if the directory cannot be read, the join fails, or the node has already bootstrapped its cluster and has no
/// data.
pub async fn resolve_identity(config: &NodeConfig) -> Result<NodeBootstrapInfo, ServeError> {
    let dir = &config.node.data_dir;
    let known = match DirIdentity::read(dir) {
        Ok(known) => known,
        // A corrupt identity is handled when the directory is opened.
        Err(error) => {
            let id = config.node.id.ok_or_else(|| ServeError::Join(error.to_string()))?;
            return Ok(NodeBootstrapInfo {
                id,
                shards: config.cluster.shards,
                fresh_uuid: None,
            });
        }
    };
    if let Some(known) = known {
        // A conflicting configuration is rejected when the directory is opened.
        let joined = !config.cluster.join.is_empty();
        return Ok(NodeBootstrapInfo {
            id: config.node.id.unwrap_or(known.node_id),
            shards: if joined { known.shards } else { config.cluster.shards },
            fresh_uuid: None,
        });
    }
    let record = host_file::check(config)?.filter(|_| !bootstrap::holds_data(dir));
    let single_node_check = host_file::check_single_node(config, record.as_ref());
    let record = record.filter(|record| !record.single_node);
    match config.node.id {
        Some(id) if config.cluster.join.is_empty() => {
            misplaced_data::check(config)?;
            if record.is_some() {
                return start_as_lost(config, id, config.cluster.shards);
            }
            match bootstrap::check(config).and(single_node_check) {
                Err(error @ (ServeError::AlreadyBootstrapped { .. } | ServeError::SingleNodeDataLost { .. })) => {
                    let called = tokio::time::timeout(CALL_WAIT, wait_for_call(config, None)).await;
                    return called.unwrap_or(Err(error));
                }
                checked => checked?,
            }
            misplaced_data::warn_if_backups_exist(config);
            Ok(NodeBootstrapInfo {
                id,
                shards: config.cluster.shards,
                fresh_uuid: None,
            })
        }
        // `cluster rejoin` asks for the next free id, even if the cluster would recognize the host.
        _ if dir.join(JOIN_REQUESTED).exists() => join(config, false).await,
        configured => match (join(config, true).await, record) {
            (
                Err(ServeError::Join(reason)),
                Some(HostRecord {
                    host: Some(host),
                    shards: Some(shards),
                    ..
                }),
            ) if configured.is_none_or(|id| id == host) => {
                warn!(reason, "failed to join as a new host");
                start_as_lost(config, host, shards)
            }
            (joined, _) => joined,
        },
    }
}

/// Starts the node without replicas. It waits for a new id from its cluster, for as long as that takes.
fn start_as_lost(config: &NodeConfig, host: NodeId, shards: u16) -> Result<NodeBootstrapInfo, ServeError> {
    warn!(
        host_file = config.node.host_file.as_ref().map(|file| file.display().to_string()),
        "this host has lost its data directory; waiting to rejoin. If no majority has its data, restore a backup. To \
         create a new cluster instead, delete the host file and the data directory on every initial member"
    );
    let uuid = rand::random::<u128>() | 1;
    cluster::rejoin::mark_lost(&config.node.data_dir, uuid).map_err(|source| ServeError::Disk {
        what: "cannot write the known-peers file".into(),
        source,
    })?;
    Ok(NodeBootstrapInfo {
        id: host,
        shards,
        fresh_uuid: Some(uuid),
    })
}

/// Retries until the node is admitted. The UUID is persisted first, so a retry after a crash gets the same node id.
async fn join(config: &NodeConfig, accepts_calls: bool) -> Result<NodeBootstrapInfo, ServeError> {
    let dir = &config.node.data_dir;
    let disk = |what: &'static str| {
        move |source| ServeError::Disk {
            what: what.into(),
            source,
        }
    };
    let mut known = KnownPeers::read(dir).map_err(disk("cannot read the known-peers file"))?;
    let uuid = match known.joining_as {
        Some(uuid) => uuid,
        None => {
            let uuid = rand::random::<u128>() | 1;
            known.joining_as = Some(uuid);
            known.write(dir).map_err(disk("cannot write the known-peers file"))?;
            uuid
        }
    };
    if known.admitted.is_none() {
        let joining = async {
            if accepts_calls && config.node.id.is_none() {
                // The request would succeed with an id that the host's certificate does not name.
                tokio::time::sleep(CALL_WAIT).await;
            }
            let response = request_admission(config, uuid).await;
            if accepts_calls && response.is_err() {
                tokio::time::sleep(CALL_WAIT).await;
            }
            response
        };
        let response = tokio::select! {
            response = joining => response?,
            called = wait_for_call(config, Some(uuid)), if accepts_calls => return called,
        };
        (known.admitted, known.peers) = parse_admission(&response)
            .ok_or_else(|| ServeError::Join(format!("unexpected response from the cluster: {response}")))?;
        known.write(dir).map_err(disk("cannot write the known-peers file"))?;
    }
    // The marker has no effect once the node is admitted.
    let _ = std::fs::remove_file(dir.join(JOIN_REQUESTED));
    let (id, shards) = known.admitted.expect("the node was admitted");
    info!(node = id, "joined the cluster");
    Ok(NodeBootstrapInfo {
        id,
        shards,
        fresh_uuid: Some(uuid),
    })
}

/// Resolves when the cluster recognizes this host. The node then starts without replicas, and waits for its new id.
async fn wait_for_call(config: &NodeConfig, joining_as: Option<u128>) -> Result<NodeBootstrapInfo, ServeError> {
    let (cluster_id, peers) = (&config.cluster.id, config.tls.peers.as_ref());
    let certified = peers.and_then(|peers| node_of(peers.identity.key.cert.first()?, cluster_id));
    let id = config.node.id.or(certified).unwrap_or(0);
    let tls = peers.map(|peers| PeerTls::new(cluster_id, id, peers.identity.clone(), peers.mode).map(Arc::new));
    // The certificate is reported once the node has an id.
    let Ok(tls) = tls.transpose() else {
        return std::future::pending().await;
    };
    let unknown = NodeBootstrapInfo {
        id,
        shards: config.cluster.shards,
        fresh_uuid: joining_as,
    };
    let called = cluster::rejoin::wait_for_call(config.cluster_config(unknown, tls), &SystemEnv).await;
    let called = called.map_err(|error| ServeError::internal("failed to listen for the cluster", error))?;
    info!(host = called.host, "this host has lost its data directory; rejoining");
    Ok(NodeBootstrapInfo {
        id: called.host,
        shards: called.shards,
        fresh_uuid: Some(called.uuid),
    })
}

type JoinAdmission = (Option<(u64, u16)>, std::collections::BTreeMap<u64, NodeAddress>);

fn parse_admission(response: &Value) -> Option<JoinAdmission> {
    let AdmittedView { id, shards, peers } = serde_json::from_value(response.clone()).ok()?;
    let peers = peers.iter().map(|peer| Some((peer.id, peer.peer.parse().ok()?)));
    Some((Some((id, shards)), peers.collect::<Option<_>>()?))
}

async fn request_admission(config: &NodeConfig, uuid: u128) -> Result<Value, ServeError> {
    let client = client(config).map_err(|error| ServeError::internal("failed to create the HTTP client", error))?;
    let token = config.cluster.join_token.as_ref();
    let token = token.or(config.security.operator_token.as_ref());
    let token = token.map(|token| String::from_utf8_lossy(&token.0).into_owned());
    let token = token.ok_or_else(|| ServeError::Join("cluster.join_token is missing".into()))?;
    let body = JoinNodeBody {
        uuid: format!("{uuid:032x}"),
        id: config.node.id,
        zone: config.node.zone.clone(),
        version: cluster::own_version(),
        mqtt: config
            .advertised_address(config.listen.mqtt, |member| &member.mqtt)
            .to_string(),
        http: config
            .advertised_address(config.listen.http, |member| &member.http)
            .to_string(),
        peer: config
            .advertised_address(config.listen.peer, |member| &member.peer)
            .to_string(),
    };
    let body = serde_json::to_string(&body).expect("plain data serializes to JSON");
    let end = Instant::now() + JOIN_DEADLINE;
    let (mut last, mut last_logged) = (String::new(), String::new());
    while Instant::now() < end {
        for seed in &config.cluster.join {
            let url = format!("{}/api/v1/cluster/nodes", seed.url());
            match send_join_request(&client, &url, &token, &body).await {
                Ok(response) => return Ok(response),
                Err(JoinRequestError::Permanent(message)) => return Err(ServeError::Join(message)),
                Err(JoinRequestError::Transient(message)) => last = format!("{seed}: {message}"),
            }
        }
        if last_logged != last {
            warn!(reason = last, "failed to join the cluster; retrying");
            last_logged.clone_from(&last);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(ServeError::Join(format!(
        "failed to join the cluster within {} s; {last}",
        JOIN_DEADLINE.as_secs()
    )))
}

/// For HTTPS, trusts the configured join CA, or otherwise the peer CA.
fn client(config: &NodeConfig) -> Result<reqwest::Client, String> {
    let mut builder = reqwest::Client::builder().no_proxy().timeout(REQUEST_TIMEOUT);
    if config.cluster.join.iter().any(|seed| seed.tls) {
        let mut roots = config.cluster.join_roots.clone();
        if let (true, Some(peers)) = (roots.is_empty(), &config.tls.peers) {
            roots.clone_from(&peers.identity.roots);
        }
        builder = https::with_trusted_roots(builder, roots)?;
    }
    builder.build().map_err(|error| error.to_string())
}

/// The innermost error; reqwest's own message only repeats the address.
fn root_cause(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(inner) => root_cause(inner),
        None => error.to_string(),
    }
}

enum JoinRequestError {
    Transient(String),
    Permanent(String),
}

async fn send_join_request(
    client: &reqwest::Client,
    url: &str,
    token: &str,
    body: &str,
) -> Result<Value, JoinRequestError> {
    let request = client
        .post(url)
        .bearer_auth(token)
        .header("content-type", "application/json")
        .body(body.to_owned());
    let transient = |error: reqwest::Error| JoinRequestError::Transient(root_cause(&error));
    let response = request.send().await.map_err(transient)?;
    let status = response.status().as_u16();
    let text = response.text().await.map_err(transient)?;
    let parsed: Value = serde_json::from_str(&text).unwrap_or(Value::Null);
    match status {
        200..=299 => Ok(parsed),
        400..=499 if status != 408 && status != 429 => Err(JoinRequestError::Permanent(format!(
            "the cluster rejected this node: {}",
            parsed["detail"].as_str().unwrap_or(&text)
        ))),
        _ => Err(JoinRequestError::Transient(format!("status {status}"))),
    }
}
