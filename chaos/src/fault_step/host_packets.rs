//! Packet faults on an agent's host. Unlike in a drill's own namespace, other traffic shares the interface. Every rule
//! therefore matches a TCP port of the cluster, and an administrator's own qdisc is never replaced.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use simulator::payloads::seeded_rng::salt;

use super::packets::{netem_args, nft, run, tc, UNLIMITED_RATE};
use super::{InjectionOutcome, PacketDirection, PacketEffect, PacketRules};

const PEERS_MAX: usize = 256;
/// Identifies the root qdisc as the agent's.
const ROOT: &str = "4846:";

/// The connections that a packet fault affects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostTraffic {
    /// A listener of the node on this host.
    pub listener: SocketAddr,
    /// The corresponding listeners of other nodes. Empty selects all clients of `listener`.
    pub peers: Vec<SocketAddr>,
    pub direction: PacketDirection,
}

/// One end of a connection. `None` matches everything.
type SocketPattern = (Option<IpAddr>, Option<u16>);

impl HostTraffic {
    /// The local and the remote end of each kind of connection. Nodes connect to each other in both directions.
    fn connections(&self) -> Vec<(SocketPattern, SocketPattern)> {
        let exact = |address: &SocketAddr| (Some(address.ip()), Some(address.port()));
        let host = |address: &SocketAddr| (Some(address.ip()), None);
        let both = |peer: &SocketAddr| [(exact(&self.listener), host(peer)), (host(&self.listener), exact(peer))];
        if self.peers.is_empty() {
            vec![(exact(&self.listener), (None, None))]
        } else {
            self.peers.iter().flat_map(both).collect()
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPacketRules {
    table: String,
    interface: String,
    traffic: HostTraffic,
    effect: PacketEffect,
}

impl HostPacketRules {
    pub fn plan(lease: &str, traffic: &HostTraffic, effect: PacketEffect) -> Result<Self, String> {
        let own = traffic.listener.ip();
        if traffic.peers.len() > PEERS_MAX {
            return Err(format!("a fault can affect at most {PEERS_MAX} peers"));
        }
        if let Some(peer) = traffic
            .peers
            .iter()
            .find(|peer| peer.ip() == own || peer.is_ipv4() != own.is_ipv4())
        {
            return Err(format!(
                "peer {peer} needs its own address in the address family of {own}"
            ));
        }
        if own.is_loopback() && traffic.peers.iter().any(|peer| !peer.ip().is_loopback()) {
            return Err(format!(
                "the controller resolves this node to {own}, which its peers cannot use"
            ));
        }
        effect.check_host_direction(traffic.direction)?;
        Ok(Self {
            table: format!("holdfast_{:016x}", salt(lease)),
            interface: interface_of(own).ok_or_else(|| format!("{own} is not an address of this host"))?,
            traffic: traffic.clone(),
            effect,
        })
    }

    pub fn install(&self) -> InjectionOutcome {
        let (listener, interface) = (self.traffic.listener, &self.interface);
        if let Some(action) = self.effect.nft_action() {
            // nftables applies a script atomically.
            return match nft(&self.nft_script(&action)) {
                Ok(()) => InjectionOutcome::Installed(format!("packets of {listener}")),
                Err(reason) => InjectionOutcome::Skipped(reason),
            };
        }
        // `add` fails unless the interface has the kernel's default qdisc.
        if let Err(reason) = self.tc("qdisc add", &format!("root handle {ROOT} htb default 0")) {
            return InjectionOutcome::Skipped(format!("failed to add a root qdisc to {interface}: {reason}"));
        }
        match self.shape() {
            Ok(()) => InjectionOutcome::Installed(format!("outgoing packets of {listener} on {interface}")),
            Err(reason) if self.remove().is_ok() => InjectionOutcome::Skipped(reason),
            Err(reason) => InjectionOutcome::Indeterminate(reason),
        }
    }

    pub fn remove(&self) -> Result<(), String> {
        if self.effect.nft_action().is_some() {
            return PacketRules::Table(self.table.clone()).remove();
        }
        if tc(&["qdisc", "show"])?.contains(&format!("htb {ROOT} dev {} ", self.interface)) {
            self.tc("qdisc del", &format!("root handle {ROOT}"))
        } else {
            Ok(())
        }
    }

    /// Reads the kernel's counters; `None` if the rules are not installed.
    pub fn matched_packets(&self) -> Option<u64> {
        // nftables prints `packets N bytes M`, and tc prints `Sent M bytes N pkt`.
        let (listing, label) = match self.effect.nft_action() {
            Some(_) => (
                run("nft", &["list", "table", "inet", &self.table], "").ok()?,
                "packets ",
            ),
            None => (tc(&["-s", "class", "show", "dev", &self.interface]).ok()?, " bytes "),
        };
        let counts = listing
            .split(label)
            .skip(1)
            .filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok());
        counts.reduce(u64::saturating_add)
    }

    fn family(&self) -> &'static str {
        if self.traffic.listener.is_ipv4() {
            "ip"
        } else {
            "ip6"
        }
    }

    fn nft_script(&self, action: &str) -> String {
        let selector = |side: char, (ip, port): SocketPattern| {
            let ip = ip.map(|ip| format!("{} {side}addr {ip} ", self.family()));
            ip.unwrap_or_default() + &port.map(|port| format!("tcp {side}port {port} ")).unwrap_or_default()
        };
        let mut script = format!("table inet {} {{\n", self.table);
        for (hook, opposite, sides) in [
            ("input", PacketDirection::Out, ['d', 's']),
            ("output", PacketDirection::In, ['s', 'd']),
        ] {
            if self.traffic.direction != opposite {
                script += &format!("chain {hook} {{\ntype filter hook {hook} priority 0; policy accept;\n");
                for (local, remote) in self.traffic.connections() {
                    script += &format!("{}{}{action}\n", selector(sides[0], local), selector(sides[1], remote));
                }
                script += "}\n";
            }
        }
        script + "}\n"
    }

    /// Adds one class for each peer.
    fn shape(&self) -> Result<(), String> {
        let rate = match self.effect {
            PacketEffect::Paced { bytes_per_second } => bytes_per_second,
            _ => UNLIMITED_RATE,
        };
        let (family, netem) = (self.family(), netem_args(self.effect).join(" "));
        let protocol = if self.traffic.listener.is_ipv4() { "ip" } else { "ipv6" };
        let selector = |[ip_field, port_field]: [&str; 2], (ip, port): SocketPattern| {
            let ip = ip.map(|ip| format!("match {family} {ip_field} {ip} "));
            let port = port.map(|port| format!("match {family} {port_field} {port} 0xffff "));
            ip.unwrap_or_default() + &port.unwrap_or_default()
        };
        for (at, connections) in self.traffic.connections().chunks(2).enumerate() {
            let class = format!("{ROOT}{:x}", at + 1);
            self.tc(
                "class add",
                &format!("parent {ROOT} classid {class} htb rate {rate}bps burst 128k"),
            )?;
            if !netem.is_empty() {
                self.tc("qdisc add", &format!("parent {class} netem {netem}"))
                    .map_err(|reason| format!("failed to add a netem qdisc, which requires sch_netem: {reason}"))?;
            }
            for (local, remote) in connections {
                let matches = selector(["src", "sport"], *local) + &selector(["dst", "dport"], *remote);
                self.tc(
                    "filter add",
                    &format!("parent {ROOT} protocol {protocol} prio 1 u32 {matches}flowid {class}"),
                )?;
            }
        }
        Ok(())
    }

    fn tc(&self, command: &str, arguments: &str) -> Result<(), String> {
        let line = format!("{command} dev {} {arguments}", self.interface);
        tc(&line.split(' ').collect::<Vec<_>>()).map(drop)
    }
}

impl PacketEffect {
    /// # Errors
    /// Fails for incoming packets if the effect uses `tc`, which queues only outgoing packets.
    pub fn check_host_direction(self, direction: PacketDirection) -> Result<(), &'static str> {
        match (self.nft_action(), direction) {
            (None, PacketDirection::In) => Err("an agent applies this fault only to outgoing packets"),
            _ => Ok(()),
        }
    }

    /// The end of an nftables rule; `None` if the effect uses `tc`.
    fn nft_action(self) -> Option<String> {
        let sample = |percent: u8| format!("counter numgen random mod 100 <= {}", percent.clamp(1, 100) - 1);
        match self {
            Self::Lost { percent } => Some(format!("{} drop", sample(percent))),
            Self::Refused { percent } => Some(format!(
                "tcp flags & rst == 0 {} reject with tcp reset",
                sample(percent)
            )),
            _ => None,
        }
    }
}

fn interface_of(ip: IpAddr) -> Option<String> {
    if ip.is_loopback() {
        return Some("lo".into());
    }
    let found = nix::ifaddrs::getifaddrs().ok()?.find(|interface| {
        interface.address.is_some_and(|address| {
            address.as_sockaddr_in().is_some_and(|v4| ip == v4.ip())
                || address.as_sockaddr_in6().is_some_and(|v6| ip == v6.ip())
        })
    })?;
    // A secondary address has a label such as `eth0:1`.
    found.interface_name.split(':').next().map(str::to_owned)
}
