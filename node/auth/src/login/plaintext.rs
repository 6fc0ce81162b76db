//! The networks from which devices may log in without TLS: `listen.plaintext_networks`.

use std::sync::{PoisonError, RwLock};

use ipnet::IpNet;
use node_base::client_address::{AddressSource, ClientAddress};

/// Where a login comes from.
#[derive(Clone, Copy, Debug)]
pub struct LoginOrigin {
    pub peer: ClientAddress,
    pub is_encrypted: bool,
}

#[derive(Debug, Default)]
pub struct PlaintextNetworks(RwLock<Vec<IpNet>>);

impl PlaintextNetworks {
    pub fn set(&self, networks: Vec<IpNet>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = networks;
    }

    /// Whether the client may send a password or a raw key.
    pub fn allows_secrets(&self, origin: LoginOrigin) -> bool {
        self.allows(origin, false)
    }

    /// Whether the client may log in at all. Until a network is listed, `listen.remote` alone decides that.
    pub fn allows_client(&self, origin: LoginOrigin) -> bool {
        self.allows(origin, true)
    }

    fn allows(&self, LoginOrigin { peer, is_encrypted }: LoginOrigin, if_none_listed: bool) -> bool {
        if is_encrypted || peer.is_local() {
            return true;
        }
        let networks = self.0.read().unwrap_or_else(PoisonError::into_inner);
        if networks.is_empty() {
            return if_none_listed;
        }
        // A proxy that does not name its client may be relaying one from any network.
        peer.source != AddressSource::Undisclosed && networks.iter().any(|network| network.contains(&peer.ip()))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::proxy::parse_network;

    #[test]
    fn plaintext_needs_a_listed_network_or_this_machine() {
        use AddressSource::{Direct, Proxy, Undisclosed};
        let (none, listed) = (PlaintextNetworks::default(), PlaintextNetworks::default());
        let networks = ["192.168.1.0/24", "fd00::/64", "::ffff:10.0.0.0/104"];
        listed.set(networks.into_iter().filter_map(parse_network).collect());
        for (address, source, is_allowed) in [
            ("192.168.1.9", Direct, true),
            ("::ffff:192.168.1.9", Direct, true),
            ("10.1.2.3", Proxy, true),
            ("fd00::7", Direct, true),
            ("127.0.0.1", Direct, true),
            ("127.0.0.1", Proxy, false),
            ("192.168.2.9", Direct, false),
            ("fd00:1::7", Proxy, false),
            ("192.168.1.9", Undisclosed, false),
        ] {
            let peer = ClientAddress::new(SocketAddr::new(address.parse().unwrap(), 1), source);
            let [plain, encrypted] = [false, true].map(|is_encrypted| LoginOrigin { peer, is_encrypted });
            assert_eq!(listed.allows_secrets(plain), is_allowed, "{address}");
            assert_eq!(listed.allows_client(plain), is_allowed, "{address}");
            assert_eq!(none.allows_secrets(plain), peer.is_local(), "{address}");
            assert!(none.allows_client(plain) && listed.allows_secrets(encrypted));
        }
    }
}
