//! The `cluster.json` file, which tools use to find the nodes of a local cluster.
//!
//! Fields are only added, never changed. Features that a cluster was created without are omitted, and readers ignore
//! unknown fields.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The file name in the cluster's directory.
pub const FILE: &str = "cluster.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalClusterFile {
    pub nodes: Vec<NodeEntry>,
    /// The operator's bearer token.
    pub token: String,
    pub shards: u16,
    pub replication: u8,
    pub cluster_id: String,
    /// The PEM file of the root certificates that clients of the TLS listeners trust. Absent for clusters created
    /// before TLS was supported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// Whether the nodes use TLS between each other. False for clusters created before this was supported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub peer_tls: bool,
    /// Whether the nodes are started with fault leases enabled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_drills: bool,
    /// Node i listens on 127.0.1.i instead of 127.0.0.1.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own_addresses: bool,
    /// Whether the cluster was created with an archive in its directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub archive: bool,
    /// The original base port, if node 1 has since moved to another port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base_port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    pub id: u64,
    /// `null` if the node was never started or has been stopped.
    pub pid: Option<u32>,
    /// Start time of the process in clock ticks since boot, to detect a reused pid.
    #[serde(default)]
    pub pid_started: Option<u64>,
    pub mqtt: SocketAddr,
    pub http: SocketAddr,
    pub peer: SocketAddr,
    pub ws: SocketAddr,
    #[serde(flatten)]
    pub tls: Option<TlsEntry>,
    /// The Kafka listener. Absent for clusters created before Kafka was supported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<SocketAddr>,
    /// The AMQP listener. Absent for clusters created before AMQP was supported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amqp: Option<SocketAddr>,
    /// The PostgreSQL listener. Absent for clusters created without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres: Option<SocketAddr>,
    pub zone: String,
    pub dir: PathBuf,
    pub config: PathBuf,
    pub log: PathBuf,
    /// Whether the node joined an existing cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
    /// The corrupt node that this node replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
    /// The data directory from the node's configuration file; `None` means the default location.
    #[serde(skip)]
    pub data: Option<PathBuf>,
}

/// The TLS listeners of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsEntry {
    pub mqtts: SocketAddr,
    pub https: SocketAddr,
    pub wss: SocketAddr,
}

impl NodeEntry {
    /// All listener addresses, each with its protocol.
    pub fn addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        let mut all = vec![
            ("MQTT", self.mqtt),
            ("HTTP", self.http),
            ("peers", self.peer),
            ("WebSocket", self.ws),
        ];
        all.extend(self.kafka.map(|address| ("Kafka", address)));
        all.extend(self.amqp.map(|address| ("AMQP", address)));
        all.extend(self.postgres.map(|address| ("PostgreSQL", address)));
        if let Some(tls) = &self.tls {
            all.extend([
                ("MQTT over TLS", tls.mqtts),
                ("HTTPS", tls.https),
                ("WebSocket over TLS", tls.wss),
            ]);
        }
        all
    }

    pub fn data_dir(&self) -> PathBuf {
        self.data.clone().unwrap_or_else(|| self.dir.join("data"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers a file from a version without TLS, and one with fields from a newer version.
    #[test]
    fn files_of_other_versions_are_read() {
        let text = r#"{"nodes":[{"id":1,"pid":4711,"mqtt":"127.0.0.1:1","http":"127.0.0.1:2","peer":"127.0.0.1:3",
            "ws":"127.0.0.1:4","zone":"z","dir":"d","config":"c","log":"l","new":[1]}],
            "token":"t","shards":16,"replication":1,"cluster_id":"c","newer":{}}"#;
        let file: LocalClusterFile = serde_json::from_str(text).unwrap();
        assert_eq!((file.nodes[0].tls, file.ca), (None, None));
        let text = text.replace(
            r#""ws""#,
            r#""mqtts":"127.0.0.1:5","https":"127.0.0.1:6","wss":"127.0.0.1:7","ws""#,
        );
        let file: LocalClusterFile = serde_json::from_str(&text).unwrap();
        assert_eq!(file.nodes[0].addresses().len(), 7);
        let reparsed: LocalClusterFile = serde_json::from_str(&serde_json::to_string(&file).unwrap()).unwrap();
        assert_eq!(reparsed, file);
    }
}
