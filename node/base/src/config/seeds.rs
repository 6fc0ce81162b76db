//! `cluster.join`: whom a node asks to be let in, and whose certificates it believes while it asks.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use actors::wire::text::quoted;
use cluster::address::InvalidNodeAddress;
use cluster::NodeAddress;
use rustls::pki_types::CertificateDer;

use super::reader::ConfigReader;
use super::{schema, tls};

/// The HTTP API of a node that may let this one in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeedNode {
    pub address: NodeAddress,
    /// It is asked over HTTPS.
    pub tls: bool,
}

const HTTPS: &str = "https://";

impl SeedNode {
    pub fn url(&self) -> String {
        match self.tls {
            true => self.to_string(),
            false => format!("http://{}", self.address),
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
    /// As it is written in the file.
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
                    "{} is no address; write HOST:PORT, such as \"127.0.0.1:8080\", or https://HOST:PORT",
                    quoted(&text)
                );
                reader.reject("cluster", "join", reason);
            }
        }
    }
    seeds
}

/// Who vouches for nodes that are asked over HTTPS; empty: nobody is named.
pub fn roots(reader: &mut ConfigReader<'_>, directory: &Path) -> Vec<CertificateDer<'static>> {
    let name = "join_ca_file";
    let Some(file) = reader.optional_text("cluster", name) else {
        return Vec::new();
    };
    tls::load_ca_certificates(reader, ("cluster", name), &schema::resolve(directory, &file)).unwrap_or_default()
}
