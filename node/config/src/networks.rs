//! Keys whose value is a list of IP addresses and networks.

use ipnet::IpNet;
use node_auth::proxy::parse_network;

use crate::reader::ConfigReader;

pub(crate) fn read(reader: &mut ConfigReader<'_>, section: &'static str, key: &'static str) -> Vec<IpNet> {
    let mut networks = Vec::new();
    for text in reader.texts(section, key) {
        match parse_network(&text) {
            Some(network) => networks.push(network),
            None => {
                let reason = format!("{text:?} is not an IP address or a network such as \"10.0.1.0/24\"");
                reader.reject(section, key, reason);
            }
        }
    }
    networks
}

/// Reads `listen.plaintext_networks`.
pub(crate) fn plaintext(reader: &mut ConfigReader<'_>) -> Vec<IpNet> {
    let networks = read(reader, "listen", "plaintext_networks");
    if networks.iter().any(|network| network.prefix_len() == 0) {
        let reason = "includes every address, so passwords may cross any network unencrypted; list only the networks \
                      of devices that have no TLS";
        reader.warn("listen", "plaintext_networks", reason);
    }
    networks
}
