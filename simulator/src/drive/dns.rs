//! Follows host names to new addresses during a run, as a replaced pod requires. Lookups block, so they run on a
//! separate thread.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Maps the address that an endpoint had at the start of the run to its current one. The thread ends when this is
/// dropped.
#[derive(Default)]
pub struct DnsRefresher(Arc<Mutex<BTreeMap<SocketAddr, SocketAddr>>>);

impl DnsRefresher {
    pub fn start(hosts: &BTreeMap<SocketAddr, String>) -> io::Result<Self> {
        let refresher = Self::default();
        if !hosts.is_empty() {
            let (shared, hosts) = (Arc::downgrade(&refresher.0), hosts.clone());
            std::thread::Builder::new().name("dns".into()).spawn(move || loop {
                std::thread::sleep(REFRESH_INTERVAL);
                let Some(shared) = shared.upgrade() else { return };
                Self(shared).refresh(&hosts);
            })?;
        }
        Ok(refresher)
    }

    pub fn current(&self, initial: SocketAddr) -> SocketAddr {
        let moved = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        moved.get(&initial).copied().unwrap_or(initial)
    }

    /// An address stays in use while its name still has it, or cannot be resolved.
    fn refresh(&self, hosts: &BTreeMap<SocketAddr, String>) {
        for (initial, host) in hosts {
            let current = self.current(*initial);
            let found = (host.as_str(), initial.port()).to_socket_addrs().into_iter().flatten();
            let usable = found.filter(|address| address.is_ipv4() == initial.is_ipv4());
            if let Some(address) = usable.min_by_key(|address| *address != current) {
                let mut moved = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                moved.insert(*initial, address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_endpoints_follow_their_name() {
        let [named, literal, moved] = [7, 8, 1].map(|host| SocketAddr::from(([127, 0, 0, host], 1883)));
        let refresher = DnsRefresher::default();
        refresher.refresh(&[(named, "localhost".to_owned())].into());
        assert_eq!((refresher.current(named), refresher.current(literal)), (moved, literal));
    }
}
