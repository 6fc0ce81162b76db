//! The `[proxy]` section: the load balancers that may report a client's address.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use node_auth::proxy::{ProxyNetworks, ProxySettings};

use crate::reader::ConfigReader;

const SECTION: &str = "proxy";
const HTTP_LISTENERS: [&str; 4] = ["http", "https", "ws", "wss"];
const OTHER_LISTENERS: [&str; 8] = [
    "mqtt",
    "mqtts",
    "amqp",
    "amqps",
    "kafka",
    "kafkas",
    "postgres",
    "postgres_tls",
];
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn read(reader: &mut ConfigReader<'_>) -> ProxySettings {
    let all = [&HTTP_LISTENERS[..], &OTHER_LISTENERS].concat();
    ProxySettings {
        protocol: read_networks(reader, ("protocol_networks", "protocol_listeners"), &all),
        forwarded: read_networks(reader, ("forwarded_networks", "forwarded_listeners"), &HTTP_LISTENERS),
        header_timeout: HEADER_TIMEOUT,
    }
}

fn read_networks(
    reader: &mut ConfigReader<'_>,
    (networks_key, listeners_key): (&'static str, &'static str),
    supported: &[&str],
) -> ProxyNetworks {
    let mut list = ProxyNetworks {
        networks: crate::networks::read(reader, SECTION, networks_key),
        listeners: Vec::new(),
    };
    if list.networks.iter().any(|network| network.prefix_len() == 0) {
        let reason = "includes every address, so a client can choose its own; list only the load balancers";
        reader.warn(SECTION, networks_key, reason);
    } else if list.contains(Ipv4Addr::LOCALHOST.into()) || list.contains(Ipv6Addr::LOCALHOST.into()) {
        let reason = "includes localhost, so commands and probes on this machine are treated as proxies; let the \
                      proxy connect from another address, such as 127.0.0.2";
        reader.warn(SECTION, networks_key, reason);
    }
    list.listeners = reader.texts(SECTION, listeners_key);
    for name in list.listeners.iter().filter(|name| !supported.contains(&name.as_str())) {
        reader.reject(
            SECTION,
            listeners_key,
            format!("{name:?} is not one of {}", supported.join(", ")),
        );
    }
    if list.networks.is_empty() && !list.listeners.is_empty() {
        reader.warn(
            SECTION,
            listeners_key,
            format!("has no effect without proxy.{networks_key}"),
        );
    }
    list
}
