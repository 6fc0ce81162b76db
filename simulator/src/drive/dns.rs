//! Spreads the devices over all addresses of a host name, and follows the name to new addresses during a run, as a
//! replaced pod requires. Lookups block, so they run on a separate thread.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::Endpoints;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Maps the address that identifies an endpoint to its current addresses. The thread ends when this is dropped.
#[derive(Default)]
pub struct DnsRefresher(Arc<Mutex<BTreeMap<SocketAddr, Vec<SocketAddr>>>>);

impl DnsRefresher {
    pub fn start(endpoints: &Endpoints) -> io::Result<Self> {
        let refresher = Self(Arc::new(Mutex::new(endpoints.addresses.clone())));
        if !endpoints.hosts.is_empty() && !endpoints.is_pinned {
            let (shared, hosts) = (Arc::downgrade(&refresher.0), endpoints.hosts.clone());
            std::thread::Builder::new().name("dns".into()).spawn(move || loop {
                std::thread::sleep(REFRESH_INTERVAL);
                let Some(shared) = shared.upgrade() else { return };
                Self(shared).refresh(&hosts);
            })?;
        }
        Ok(refresher)
    }

    /// Returns one of the endpoint's current addresses. Consecutive values of `turn` select them in rotation.
    pub fn current(&self, initial: SocketAddr, turn: usize) -> SocketAddr {
        let current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let addresses = current.get(&initial).map_or(&[][..], Vec::as_slice);
        addresses.get(turn % addresses.len().max(1)).copied().unwrap_or(initial)
    }

    /// A name that cannot be resolved keeps its addresses.
    fn refresh(&self, hosts: &BTreeMap<SocketAddr, String>) {
        for (initial, host) in hosts {
            let found = (host.as_str(), initial.port()).to_socket_addrs().into_iter().flatten();
            let usable = same_family(*initial, found);
            if !usable.is_empty() {
                let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                current.insert(*initial, usable);
            }
        }
    }
}

/// The addresses with the IP version of `chosen`. They are sorted, because DNS servers rotate their answers.
pub(super) fn same_family(chosen: SocketAddr, found: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut usable: Vec<_> = found.filter(|address| address.is_ipv4() == chosen.is_ipv4()).collect();
    usable.sort_unstable();
    usable.dedup();
    usable
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses<const N: usize>(hosts: [u8; N]) -> [SocketAddr; N] {
        hosts.map(|host| SocketAddr::from(([127, 0, 0, host], 1883)))
    }

    #[test]
    fn only_named_endpoints_follow_their_name() {
        let [named, literal, moved] = addresses([7, 8, 1]);
        let refresher = DnsRefresher::default();
        refresher.refresh(&[(named, "localhost".to_owned())].into());
        assert_eq!(
            (refresher.current(named, 0), refresher.current(literal, 0)),
            (moved, literal)
        );
    }

    #[test]
    fn every_address_of_a_name_gets_its_turn() {
        let [a, b, c] = addresses([2, 3, 4]);
        let found = [c, "[::1]:1883".parse().unwrap(), a, b, a];
        let endpoints = Endpoints {
            addresses: [(c, same_family(c, found.into_iter()))].into(),
            ..Endpoints::default()
        };
        let refresher = DnsRefresher::start(&endpoints).unwrap();
        assert_eq!([0, 1, 2, 3].map(|turn| refresher.current(c, turn)), [a, b, c, a]);
    }
}
