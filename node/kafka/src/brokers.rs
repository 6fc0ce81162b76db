//! Tracks which nodes have a Kafka listener and the addresses advertised to clients.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::id::{NodeId, ShardId};
use cluster::api::ListenerAddresses;
use node_backend::Backend;

/// How long listener addresses are cached.
const CACHE_TTL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerEndpoint {
    pub host: String,
    pub port: u16,
}

pub struct BrokerDirectory {
    backend: Arc<dyn Backend>,
    /// Cached listener addresses and the time they were fetched.
    cached: RefCell<Option<(Instant, BTreeMap<NodeId, ListenerAddresses>)>>,
    /// The last response of every member that has ever responded.
    last_seen: RefCell<BTreeMap<NodeId, ListenerAddresses>>,
}

impl BrokerDirectory {
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        Self {
            backend,
            cached: RefCell::new(None),
            last_seen: RefCell::default(),
        }
    }

    /// The brokers that have the listener on which this client connected.
    pub async fn all(&self, listener: &str) -> BTreeMap<NodeId, BrokerEndpoint> {
        let cached = self.cached.borrow().clone().filter(|(at, _)| at.elapsed() < CACHE_TTL);
        let listeners = match cached {
            Some((_, listeners)) => listeners,
            None => {
                let listeners = self.backend.listener_addresses().await;
                *self.cached.borrow_mut() = Some((Instant::now(), listeners.clone()));
                let catalog = self.backend.catalog();
                let mut last_seen = self.last_seen.borrow_mut();
                last_seen.extend(listeners.clone());
                last_seen.retain(|node, _| catalog.present().any(|(member, _)| member == *node));
                listeners
            }
        };
        brokers(listeners, listener)
    }

    /// The nodes that did not answer in [`Self::all`], if they are at least half of the cluster. This node may then be
    /// the isolated one, and clients forget every broker that metadata does not list.
    pub fn unreachable(&self, listener: &str) -> BTreeMap<NodeId, BrokerEndpoint> {
        let mut missing = self.last_seen.borrow().clone();
        let members = missing.len();
        if let Some((_, answered)) = &*self.cached.borrow() {
            missing.retain(|node, _| !answered.contains_key(node));
        }
        if 2 * missing.len() >= members {
            brokers(missing, listener)
        } else {
            BTreeMap::new()
        }
    }

    /// The shard's leader, if it is one of `brokers`.
    pub fn leader(&self, shard: ShardId, brokers: &BTreeMap<NodeId, BrokerEndpoint>) -> Option<NodeId> {
        self.backend.leader(shard).filter(|leader| brokers.contains_key(leader))
    }
}

pub fn brokers(listeners: BTreeMap<NodeId, ListenerAddresses>, listener: &str) -> BTreeMap<NodeId, BrokerEndpoint> {
    let broker = |(node, ListenerAddresses(listeners)): (NodeId, ListenerAddresses)| {
        let (host, port) = listeners.get(listener)?.rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let port = port.parse().ok()?;
        Some((node, BrokerEndpoint { host, port }))
    };
    listeners.into_iter().filter_map(broker).collect()
}

/// The Kafka broker ID of a node.
pub fn broker_id(node: NodeId) -> i32 {
    i32::try_from(node).unwrap_or(i32::MAX)
}
