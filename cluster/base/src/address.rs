//! The address of a node: an IP address or host name, and a port. Host names are resolved on every connection attempt,
//! because a node may restart under the same name with another IP address.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeAddress {
    At(SocketAddr),
    Named { host: String, port: u16 },
}

impl NodeAddress {
    /// `host` must be an IP address or a name accepted by [`is_host`].
    pub fn new(host: &str, port: u16) -> Self {
        match host.parse() {
            Ok(ip) => Self::At(SocketAddr::new(ip, port)),
            Err(_) => Self::Named {
                host: host.to_ascii_lowercase(),
                port,
            },
        }
    }

    /// The host, without brackets around an IPv6 address.
    pub fn host(&self) -> String {
        match self {
            Self::At(address) => address.ip().to_string(),
            Self::Named { host, .. } => host.clone(),
        }
    }

    pub fn port(&self) -> u16 {
        match self {
            Self::At(address) => address.port(),
            Self::Named { port, .. } => *port,
        }
    }
}

impl From<SocketAddr> for NodeAddress {
    fn from(address: SocketAddr) -> Self {
        Self::At(address)
    }
}

impl From<([u8; 4], u16)> for NodeAddress {
    fn from(address: ([u8; 4], u16)) -> Self {
        Self::At(address.into())
    }
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(address) => address.fmt(f),
            Self::Named { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected HOST:PORT, with an IP address or a host name as HOST")]
pub struct InvalidNodeAddress;

impl FromStr for NodeAddress {
    type Err = InvalidNodeAddress;

    fn from_str(text: &str) -> Result<Self, InvalidNodeAddress> {
        if let Ok(address) = text.parse() {
            return Ok(Self::At(address));
        }
        let (host, port) = text.rsplit_once(':').ok_or(InvalidNodeAddress)?;
        if !is_host(host) || !port.starts_with(|c: char| c.is_ascii_digit()) {
            return Err(InvalidNodeAddress);
        }
        Ok(Self::Named {
            host: host.to_ascii_lowercase(),
            port: port.parse().map_err(|_| InvalidNodeAddress)?,
        })
    }
}

/// Whether `host` is a valid host name. Underscores are allowed because container engines generate names with them.
pub fn is_host(host: &str) -> bool {
    let labels = || host.strip_suffix('.').unwrap_or(host).split('.');
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // A name that ends in a number is a mistyped IP address.
    let is_number = |label: &str| label.chars().all(|c| c.is_ascii_digit());
    host.len() <= 253 && labels().all(is_label) && !labels().next_back().is_some_and(is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_round_trips() {
        for text in [
            "127.0.0.1:7400",
            "[::1]:7400",
            "localhost:1",
            "holdfast-0.holdfast-peers:7400",
            "holdfast-0.holdfast-peers.iot.svc.cluster.local.:7400",
            "my_stack_node-1:65535",
        ] {
            assert_eq!(text.parse::<NodeAddress>().map(|a| a.to_string()), Ok(text.to_owned()));
        }
        assert_eq!("Node-1:80".parse::<NodeAddress>().unwrap().to_string(), "node-1:80");
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for text in [
            "",
            ":",
            "node",
            "node:",
            ":80",
            "node:x",
            "node:+80",
            "node:65536",
            "10.0.0:80",
            "10.0.0.256:80",
            "::1:80",
            "no de:80",
            "http://node:80",
            "-node:80",
            "node..x:80",
            ".:80",
        ] {
            assert_eq!(text.parse::<NodeAddress>(), Err(InvalidNodeAddress), "{text:?}");
        }
    }
}
