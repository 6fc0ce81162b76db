//! Reserves ports on this machine for the nodes of a temporary cluster.
//!
//! A port without a listener may belong to a node that a drill has stopped. Each cluster therefore binds one UDP
//! port per block of TCP ports for its lifetime. The kernel releases it when the process exits.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

use crate::harness::HarnessError;

pub const PORTS_PER_NODE: u16 = 10;
const PORTS_PER_BLOCK: u16 = 100;
const CLUSTER_PORTS: Range<u16> = 18_830..32_000;
/// Below the default ports, because the host may run a real cluster.
const SCRATCH_PORTS: Range<u16> = 14_000..18_000;

/// Ports that no other temporary cluster selects until this value is dropped.
#[derive(Debug)]
pub struct PortReservation {
    pub base: u16,
    _blocks: Vec<UdpSocket>,
}

impl PortReservation {
    /// Reserves the first free ports for `nodes` nodes, unless the user has chosen the base port.
    pub fn for_cluster(chosen: Option<u16>, nodes: u16) -> Result<Self, HarnessError> {
        let Some(base) = chosen else {
            return Self::first_free(CLUSTER_PORTS, nodes);
        };
        // If the ports are in use, the nodes report it.
        let _blocks = bind_blocks(base, nodes).unwrap_or_default();
        Ok(Self { base, _blocks })
    }

    /// Reserves ports for the single node of a restore drill.
    pub fn for_scratch_node() -> Result<Self, HarnessError> {
        Self::first_free(SCRATCH_PORTS, 1)
    }

    fn first_free(ports: Range<u16>, nodes: u16) -> Result<Self, HarnessError> {
        let last_base = ports.end.saturating_sub(nodes.saturating_mul(PORTS_PER_NODE));
        let mut bases = (ports.start..last_base).step_by(usize::from(PORTS_PER_BLOCK));
        let found = bases.find_map(|base| {
            let _blocks = bind_blocks(base, nodes)?;
            are_ports_free(base, nodes).then_some(Self { base, _blocks })
        });
        found.ok_or_else(|| HarnessError::Failed(format!("no free ports between {} and {}", ports.start, ports.end)))
    }
}

fn bind_blocks(base: u16, nodes: u16) -> Option<Vec<UdpSocket>> {
    let end = base.saturating_add(nodes.saturating_mul(PORTS_PER_NODE));
    let blocks = (base..end).step_by(usize::from(PORTS_PER_BLOCK));
    blocks
        .map(|port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok())
        .collect()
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
    fn ports_stay_reserved_while_no_node_listens() {
        let reservations = [25, 3, 3].map(|nodes| (PortReservation::for_cluster(None, nodes).unwrap(), nodes));
        let mut ranges = reservations
            .each_ref()
            .map(|(ports, nodes)| (ports.base, ports.base + nodes * PORTS_PER_NODE));
        ranges.sort_unstable();
        assert!(ranges.windows(2).all(|pair| pair[0].1 <= pair[1].0), "{ranges:?}");
    }

    #[test]
    fn concurrent_restore_drills_get_different_ports() {
        let [first, second] = [(); 2].map(|()| PortReservation::for_scratch_node().unwrap());
        assert_ne!(first.base, second.base);
    }

    #[test]
    fn a_base_is_not_free_if_any_port_is_in_use() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert!(!are_ports_free(taken.local_addr().unwrap().port() - 21, 3));
    }
}
