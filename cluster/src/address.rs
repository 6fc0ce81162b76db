//! The address of a node: a port, and an IP address or a host name. Host names are resolved at each dial, because
//! a node may come back under the same name with another address.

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
    /// `host` is an IP address or what [`is_host`] takes.
    pub fn new(host: &str, port: u16) -> Self {
        match host.parse() {
            Ok(ip) => Self::At(SocketAddr::new(ip, port)),
            Err(_) => Self::Named {
                host: host.to_ascii_lowercase(),
                port,
            },
        }
    }

    /// Without brackets around an IPv6 address.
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
#[error("write HOST:PORT, with an IP address or a name as HOST")]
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

/// Underscores are no part of host names, and yet container engines make such.
pub fn is_host(host: &str) -> bool {
    let labels = || host.strip_suffix('.').unwrap_or(host).split('.');
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // What ends in a number is a mistyped IP address.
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
