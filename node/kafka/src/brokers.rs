//! Which nodes speak Kafka's protocol, and where: what clients are told to connect to.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actors::id::{NodeId, ShardId};
use cluster::api::Doors;
use node_base::backend::Backend;

/// For how long what the nodes said is believed.
const FRESH: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    pub host: String,
    pub port: u16,
}

pub struct Brokers {
    backend: Arc<dyn Backend>,
    /// What they said, and when.
    known: RefCell<Option<(Instant, BTreeMap<NodeId, Doors>)>>,
    /// The last answer of every member that has ever answered.
    last_seen: RefCell<BTreeMap<NodeId, Doors>>,
}

impl Brokers {
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        Self {
            backend,
            known: RefCell::new(None),
            last_seen: RefCell::default(),
        }
    }

    /// Those that listen as this client was listened to.
    pub async fn all(&self, listener: &str) -> BTreeMap<NodeId, Broker> {
        let known = self.known.borrow().clone().filter(|(at, _)| at.elapsed() < FRESH);
        let doors = match known {
            Some((_, doors)) => doors,
            None => {
                let doors = self.backend.doors().await;
                *self.known.borrow_mut() = Some((Instant::now(), doors.clone()));
                let catalog = self.backend.catalog();
                let mut last_seen = self.last_seen.borrow_mut();
                last_seen.extend(doors.clone());
                last_seen.retain(|node, _| catalog.present().any(|(member, _)| member == *node));
                doors
            }
        };
        brokers(doors, listener)
    }

    /// The nodes that did not answer in [`Self::all`], if they are at least half of the cluster. This node may then be
    /// the isolated one, and clients forget every broker that metadata does not list.
    pub fn unreachable(&self, listener: &str) -> BTreeMap<NodeId, Broker> {
        let mut missing = self.last_seen.borrow().clone();
        let members = missing.len();
        if let Some((_, answered)) = &*self.known.borrow() {
            missing.retain(|node, _| !answered.contains_key(node));
        }
        match 2 * missing.len() >= members {
            true => brokers(missing, listener),
            false => BTreeMap::new(),
        }
    }

    /// Who leads the shard, if clients can go there.
    pub fn leader(&self, shard: ShardId, brokers: &BTreeMap<NodeId, Broker>) -> Option<NodeId> {
        self.backend.leader(shard).filter(|leader| brokers.contains_key(leader))
    }
}

fn brokers(doors: BTreeMap<NodeId, Doors>, listener: &str) -> BTreeMap<NodeId, Broker> {
    let broker = |(node, Doors(doors)): (NodeId, Doors)| {
        let (host, port) = doors.get(listener)?.rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let port = port.parse().ok()?;
        Some((node, Broker { host, port }))
    };
    doors.into_iter().filter_map(broker).collect()
}

/// How Kafka names a node.
pub fn number(node: NodeId) -> i32 {
    i32::try_from(node).unwrap_or(i32::MAX)
}
