//! The `cluster.join` key: the seed nodes that a new node joins through, and the CA certificates that verify them.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use actors::wire::text::quoted;
use cluster::address::InvalidNodeAddress;
use cluster::NodeAddress;
use rustls::pki_types::CertificateDer;

use super::reader::ConfigReader;
use super::{schema, tls};

/// The HTTP API address of a seed node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeedNode {
    pub address: NodeAddress,
    /// Whether to use HTTPS.
    pub tls: bool,
}

const HTTPS: &str = "https://";

impl SeedNode {
    pub fn url(&self) -> String {
        if self.tls {
            self.to_string()
        } else {
            format!("http://{}", self.address)
        }
    }
}

impl From<NodeAddress> for SeedNode {
    fn from(address: NodeAddress) -> Self {
        Self { address, tls: false }
    }
}

impl FromStr for SeedNode {
    type Err = InvalidNodeAddress;

    fn from_str(text: &str) -> Result<Self, InvalidNodeAddress> {
        let secure = text.strip_prefix(HTTPS);
        Ok(Self {
            address: secure.unwrap_or(text).parse()?,
            tls: secure.is_some(),
        })
    }
}

impl fmt::Display for SeedNode {
    /// Uses the configuration file's syntax.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { HTTPS } else { "" };
        write!(f, "{scheme}{}", self.address)
    }
}

pub fn read(reader: &mut ConfigReader<'_>) -> Vec<SeedNode> {
    let texts = reader.texts("cluster", "join");
    let mut seeds = Vec::new();
    for text in texts {
        match text.parse() {
            Ok(seed) => seeds.push(seed),
            Err(_) => {
                let reason = format!(
                    "{} is not a valid address; use HOST:PORT, such as \"127.0.0.1:8080\", or https://HOST:PORT",
                    quoted(&text)
                );
                reader.reject("cluster", "join", reason);
            }
        }
    }
    seeds
}

/// Reads the CA certificates for HTTPS seeds. Empty if none are configured.
pub fn roots(reader: &mut ConfigReader<'_>, directory: &Path) -> Vec<CertificateDer<'static>> {
    let name = "join_ca_file";
    let Some(file) = reader.optional_text("cluster", name) else {
        return Vec::new();
    };
    tls::load_ca_certificates(reader, ("cluster", name), &schema::resolve(directory, &file)).unwrap_or_default()
}
