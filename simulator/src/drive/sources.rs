//! Source addresses for outgoing connections: single addresses, ranges such as `127.0.1.0/24`, or the addresses of an
//! interface.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use super::endpoints::{Endpoint, Endpoints};

/// Maximum total number of addresses in all ranges.
pub const ADDRESSES_MAX: u64 = 1 << 24;
/// Number of connections from one source address to one endpoint that can be opened without delay. Once half of the
/// ports are in use, the kernel takes milliseconds to find a free one.
const CONNECTIONS_PER_ADDRESS: u32 = 10_000;

/// Source address ranges. If empty, the operating system chooses the address.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SourceAddresses {
    ranges: Vec<(u32, u32)>,
    total: u32,
}

impl SourceAddresses {
    /// Returns the address for connection `number`, round-robin.
    pub fn of(&self, number: u32) -> Option<Ipv4Addr> {
        let mut offset = number.checked_rem(self.total)?;
        for (first, count) in &self.ranges {
            if offset < *count {
                return Some(Ipv4Addr::from(first + offset));
            }
            offset -= count;
        }
        None
    }

    /// Returns the first address found that cannot be bound on this machine. Only the two ends of each range are
    /// tested.
    pub fn first_non_local(&self) -> Option<Ipv4Addr> {
        let ends = self
            .ranges
            .iter()
            .flat_map(|(first, count)| [*first, first + count - 1]);
        let mut ends = ends.map(Ipv4Addr::from);
        ends.find(|address| UdpSocket::bind((*address, 0)).is_err())
    }

    pub fn len(&self) -> u32 {
        self.total
    }

    pub fn is_empty(&self) -> bool {
        self.total == 0
    }
}

/// Returns the configured source addresses. If there are none and all endpoints are local, uses as many addresses from
/// 127.0.0.0/8 as `devices` connections need.
pub fn of(texts: &[String], devices: u32, endpoints: &Endpoints) -> Result<SourceAddresses, String> {
    let mut all = endpoints.mqtt.iter().chain(&endpoints.ws).chain(&endpoints.http);
    let is_local = |endpoint: &Endpoint| matches!(endpoint.address.ip(), IpAddr::V4(ip) if ip.is_loopback());
    if !texts.is_empty() || devices <= CONNECTIONS_PER_ADDRESS || !all.all(is_local) {
        return parse(texts);
    }
    let total = devices.div_ceil(CONNECTIONS_PER_ADDRESS);
    Ok(SourceAddresses {
        ranges: vec![(u32::from(Ipv4Addr::LOCALHOST), total)],
        total,
    })
}

pub fn parse(texts: &[String]) -> Result<SourceAddresses, String> {
    let (mut ranges, mut total) = (Vec::new(), 0u64);
    for text in texts {
        let named = of_interface(text);
        if !named.is_empty() {
            total += named.len() as u64;
            ranges.extend(named.into_iter().map(|address| (u32::from(address), 1)));
            continue;
        }
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, bits.parse::<u32>().ok()),
            None => (text.as_str(), Some(32)),
        };
        let parsed = address
            .parse::<Ipv4Addr>()
            .ok()
            .zip(bits.filter(|bits| (8..=32).contains(bits)));
        let Some((address, bits)) = parsed else {
            return Err(format!(
                "{text:?} is not an IPv4 address, a range such as 127.0.1.0/24 (/8 to /32), or a local interface with \
                 an IPv4 address"
            ));
        };
        let size = 1u64 << (32 - bits);
        let base = u32::from(address) & !((size - 1) as u32);
        // Exclude the network and broadcast addresses of larger ranges.
        let (first, count) = if size > 2 { (base + 1, size - 2) } else { (base, size) };
        total += count;
        ranges.push((first, count as u32));
    }
    if total > ADDRESSES_MAX {
        return Err(format!("contain {total} addresses, but the maximum is {ADDRESSES_MAX}"));
    }
    Ok(SourceAddresses {
        ranges,
        total: total as u32,
    })
}

/// Returns the IPv4 addresses of the named interface; empty if it does not exist.
fn of_interface(name: &str) -> Vec<Ipv4Addr> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let matching = all.filter(|interface| interface.interface_name == name);
    matching
        .filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_local_fleet_uses_several_addresses() {
        let endpoints = |mqtt: &str| Endpoints {
            mqtt: vec![Endpoint::try_from(mqtt.to_owned()).unwrap()],
            ..Default::default()
        };
        let count = |texts: &[String], devices, mqtt| of(texts, devices, &endpoints(mqtt)).unwrap().len();
        assert_eq!(count(&[], 20_000, "127.0.0.1:1"), 2);
        assert_eq!(count(&[], 10_000, "127.0.0.1:1"), 0);
        assert_eq!(count(&[], 20_000, "192.0.2.1:1"), 0);
        assert_eq!(count(&["127.0.0.9".to_owned()], 20_000, "127.0.0.1:1"), 1);
    }

    /// 192.0.2.0/24 is reserved for documentation and is never assigned.
    #[test]
    fn detects_non_local_addresses() {
        let first_non_local = |text: &str| parse(&[text.into()]).unwrap().first_non_local();
        assert_eq!((first_non_local("127.3.0.0/16"), first_non_local("lo")), (None, None));
        assert_eq!(first_non_local("192.0.2.1"), Some(Ipv4Addr::new(192, 0, 2, 1)));
    }

    #[test]
    fn addresses_are_assigned_round_robin() {
        let sources = parse(&["127.0.0.9".into(), "127.0.1.77/30".into()]).unwrap();
        let text = |n| sources.of(n).unwrap().to_string();
        assert_eq!(sources.len(), 3);
        assert_eq!(
            [text(0), text(1), text(2), text(3)],
            ["127.0.0.9", "127.0.1.77", "127.0.1.78", "127.0.0.9"]
        );
        assert_eq!(SourceAddresses::default().of(5), None);
        assert_eq!(parse(&["lo".into()]).unwrap().of(7), Some(Ipv4Addr::LOCALHOST));
        for bad in ["localhost", "1.2.3", "127.0.0.0/40", "0.0.0.0/1", "::1"] {
            assert!(parse(&[bad.into()]).is_err(), "{bad}");
        }
    }
}
