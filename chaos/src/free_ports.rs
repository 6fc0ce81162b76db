//! Finds free ports on this machine for the nodes of a temporary cluster.

use std::net::{Ipv4Addr, TcpListener};

const FIRST_PORT: u16 = 18830;
const PORTS_PER_NODE: u16 = 10;
/// Number of base ports to try. A cluster of up to nine nodes fits between two bases.
const BASES_TRIED: u16 = 50;
const PORTS_BETWEEN_BASES: u16 = 100;

/// The first base port from which all ports of `nodes` nodes are free.
pub fn free_base_port(nodes: u16) -> Result<u16, String> {
    free_base_ports(nodes)
        .next()
        .ok_or_else(|| format!("no free ports between {FIRST_PORT} and 32000"))
}

/// Base ports for which all ports of `nodes` nodes are currently free. Another process may take them before they are
/// used.
pub fn free_base_ports(nodes: u16) -> impl Iterator<Item = u16> {
    let step = PORTS_BETWEEN_BASES.max(nodes * PORTS_PER_NODE);
    let bases = (0..BASES_TRIED).map(move |attempt| FIRST_PORT + attempt * step);
    bases
        .take_while(move |base| u32::from(*base) + u32::from(nodes * PORTS_PER_NODE) <= 32_000)
        .filter(move |base| are_ports_free(*base, nodes))
}

/// A free base port for one short-lived node. Each process starts its search elsewhere, below the default ports, so
/// that concurrent restore drills choose different ports.
pub fn scratch_base_port(process_id: u32) -> Result<u16, String> {
    const PORTS: std::ops::Range<u16> = 14_000..18_000;
    let bases = PORTS.step_by(usize::from(PORTS_PER_NODE));
    let count = bases.len();
    let mut bases = bases.cycle().skip(process_id as usize % count).take(count);
    let found = bases.find(|base| are_ports_free(*base, 1));
    found.ok_or_else(|| format!("no free ports between {} and {}", PORTS.start, PORTS.end))
}

fn are_ports_free(base: u16, nodes: u16) -> bool {
    let free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    (0..nodes).all(|node| (0..7).all(|offset| free(base + node * PORTS_PER_NODE + offset)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_processes_choose_different_scratch_ports() {
        assert_ne!(scratch_base_port(100).unwrap(), scratch_base_port(200).unwrap());
    }

    #[test]
    fn a_base_is_not_free_if_any_port_is_in_use() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert!(!are_ports_free(taken.local_addr().unwrap().port() - 21, 3));
    }
}
