//! Kafka's protocol, for back ends that read the feeds.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cluster::api::Doors;
use cluster::{Address, Cluster};
use node_base::audit::Desk;
use node_base::config::NodeConfig;
use node_base::control::Control;
use node_base::readers::Door;
use node_base::tls::ServerTls;
use node_kafka::{KafkaConfig, KafkaServer};
use tracing::warn;

use super::ServeError;

/// `None`: the configuration names no listener for it.
///
/// # Errors
/// `Listen`: the address is taken.
pub fn start(
    control: &Control,
    cluster: &Cluster,
    tls: Option<&Arc<ServerTls>>,
    (desk, door): (Arc<Desk>, Arc<Door>),
) -> Result<Option<KafkaServer>, ServeError> {
    let config = control.start();
    let listen = &config.listen;
    cluster.set_doors(doors(config));
    let Some(address) = listen.kafka.or(listen.kafkas) else {
        return Ok(None);
    };
    if config.feed.age.is_zero() {
        warn!("feed.keep is 0s: Kafka clients find what other nodes have, if anything");
    }
    let kafka = KafkaConfig {
        cluster_id: config.cluster.id.clone(),
        listen: listen.kafka,
        listen_tls: listen.kafkas.filter(|_| tls.is_some()),
        tls: tls.cloned(),
        handshake_timeout: config.limits.tls_handshake_timeout,
        retention: config.feed,
        door,
        desk,
    };
    let backend = kafka.door.backend.clone();
    KafkaServer::start(kafka, backend).map_err(|source| ServeError::Listen {
        what: "Kafka's protocol",
        addr: address,
        source,
    })
}

/// Where clients find these listeners: as the configuration says, or else at the host by which other nodes find this one.
fn doors(config: &NodeConfig) -> Doors {
    let peer = config.announced(config.listen.peer, |member| &member.peer);
    let has_both = config.listen.kafka.is_some() && config.listen.kafkas.is_some();
    let at = |name: &str, listened: SocketAddr| {
        let host = peer.host();
        let is_name = host.parse::<IpAddr>().is_err();
        match &config.listen.kafka_advertised {
            // Of two, the port is that of the one for other machines.
            Some(advertised) if has_both && name == "kafka" => Address::new(&advertised.host(), listened.port()),
            Some(advertised) => advertised.clone(),
            // A name is what certificates have.
            None if !listened.ip().is_loopback() && (is_name || listened.ip().is_unspecified()) => {
                Address::new(&host, listened.port())
            }
            None => Address::from(listened),
        }
    };
    let listeners = [("kafka", config.listen.kafka), ("kafkas", config.listen.kafkas)];
    let doors = listeners
        .into_iter()
        .filter_map(|(name, address)| Some((name.to_owned(), at(name, address?).to_string())));
    Doors(doors.collect::<BTreeMap<_, _>>())
}
