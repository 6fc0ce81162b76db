//! `cluster.json`, by which programs find the nodes of a local cluster.
//!
//! Fields are added, never changed. What a cluster was made without is left out, and whoever reads the file passes over
//! fields that it does not know.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Its name in the cluster's directory.
pub const FILE: &str = "cluster.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalClusterFile {
    pub nodes: Vec<NodeEntry>,
    /// The operator's bearer token.
    pub token: String,
    pub shards: u16,
    pub replication: u8,
    pub cluster_id: String,
    /// The roots that clients of its TLS listeners trust, in PEM form. A cluster that was made
    /// before there was TLS has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// Its nodes speak TLS to each other; a cluster that was made before they could does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub peer_tls: bool,
    /// Its nodes are started so that they take fault leases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_drills: bool,
    /// Node i listens on 127.0.1.i instead of 127.0.0.1.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own_addresses: bool,
    /// Where the ports of its nodes began, if node 1 listens elsewhere by now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base_port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    pub id: u64,
    /// `null` when it was not started or was stopped.
    pub pid: Option<u32>,
    /// The process's start in clock ticks since boot: a pid alone may be somebody else's by now.
    #[serde(default)]
    pub pid_started: Option<u64>,
    pub mqtt: SocketAddr,
    pub http: SocketAddr,
    pub peer: SocketAddr,
    pub ws: SocketAddr,
    #[serde(flatten)]
    pub tls: Option<TlsEntry>,
    /// Where it speaks Kafka's protocol; not in clusters that were made before it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<SocketAddr>,
    /// Where it speaks AMQP; likewise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amqp: Option<SocketAddr>,
    pub zone: String,
    pub dir: PathBuf,
    pub config: PathBuf,
    pub log: PathBuf,
    /// It joined a cluster that was there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
    /// The damaged node in whose place it came.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
    /// Where its file says that its data lies; `None`: where it was made.
    #[serde(skip)]
    pub data: Option<PathBuf>,
}

/// Where a node speaks TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsEntry {
    pub mqtts: SocketAddr,
    pub https: SocketAddr,
    pub wss: SocketAddr,
}

impl NodeEntry {
    /// Every address it listens on, with what is spoken there.
    pub fn addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        let mut all = vec![
            ("MQTT", self.mqtt),
            ("HTTP", self.http),
            ("peers", self.peer),
            ("WebSocket", self.ws),
        ];
        all.extend(self.kafka.map(|address| ("Kafka", address)));
        all.extend(self.amqp.map(|address| ("AMQP", address)));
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

    /// Of a version without TLS, and of one that knows more than this one.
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
