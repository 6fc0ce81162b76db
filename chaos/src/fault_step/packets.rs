//! Packet-level faults injected with nftables and `tc`: loss, rejection, delay, duplication, reordering, corruption and
//! rate limits.
//!
//! They require the drill's own network namespace, in which each node has its own address. No other traffic can be
//! affected, and all rules are deleted with the namespace.

use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};

use serde::{Deserialize, Serialize};

use super::{CleanupAction, InjectionOutcome};
use crate::target_cluster::{TargetCluster, TargetClusterError};

/// Source address of the drill's clients.
const CLIENTS: &str = "127.0.0.1";
/// Root of the `tc` class tree for rate limits and delays. Unclassified traffic is not affected.
const ROOT: &str = "1:";
/// Rate of a class that has no rate limit, in bytes per second.
pub(super) const UNLIMITED_RATE: u64 = 4_000_000_000;

/// The effect applied to matching packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fate", rename_all = "snake_case")]
pub enum PacketEffect {
    Lost {
        percent: u8,
    },
    Refused {
        percent: u8,
    },
    Paced {
        bytes_per_second: u64,
    },
    Late {
        ms: u64,
        jitter_ms: u64,
    },
    Repeated {
        percent: u8,
    },
    Swapped {
        percent: u8,
        ms: u64,
    },
    #[serde(rename = "spoilt")]
    Corrupted {
        percent: u8,
    },
}

/// The other end of the affected traffic, relative to the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrafficPeer {
    Peer(u64),
    Peers,
    Clients,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PacketDirection {
    In,
    Out,
    Both,
}

/// Packets from one address to another. For clients, only MQTT traffic matches.
struct PacketFlow {
    from: String,
    to: String,
    /// `sport` or `dport`, and the port number.
    port: Option<(&'static str, String)>,
}

fn split_address(endpoint: &str) -> Result<(String, String), TargetClusterError> {
    let parts = endpoint
        .rsplit_once(':')
        .map(|(ip, port)| (ip.to_owned(), port.to_owned()));
    parts.ok_or_else(|| TargetClusterError::Unknown(format!("invalid address: {endpoint}")))
}

fn flows(
    site: &TargetCluster,
    node: u64,
    between: TrafficPeer,
    direction: PacketDirection,
) -> Result<Vec<PacketFlow>, TargetClusterError> {
    let (own, port) = split_address(&site.node(node)?.mqtt)?;
    let others: Vec<String> = match between {
        TrafficPeer::Clients => vec![CLIENTS.to_owned()],
        TrafficPeer::Peer(peer) => vec![split_address(&site.node(peer)?.mqtt)?.0],
        TrafficPeer::Peers => {
            let others = site.current_nodes().into_iter().filter(|other| other.id != node);
            let ips: Result<Vec<_>, _> = others
                .map(|other| split_address(&other.mqtt).map(|(ip, _)| ip))
                .collect();
            ips?
        }
    };
    let port = |side| matches!(between, TrafficPeer::Clients).then(|| (side, port.clone()));
    let mut flows = Vec::new();
    for other in others {
        if direction != PacketDirection::Out {
            flows.push(PacketFlow {
                from: other.clone(),
                to: own.clone(),
                port: port("dport"),
            });
        }
        if direction != PacketDirection::In {
            flows.push(PacketFlow {
                from: own.clone(),
                to: other,
                port: port("sport"),
            });
        }
    }
    Ok(flows)
}

/// The nftables table name or the `tc` class numbers of a fault, which is all that cleanup needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PacketRules {
    Table(String),
    Classes(Vec<u16>),
}

impl PacketRules {
    /// Chooses the names before anything is installed, so that the cleanup can be journaled first.
    pub fn plan(
        site: &TargetCluster,
        node: u64,
        name: &str,
        (between, direction): (TrafficPeer, PacketDirection),
        effect: PacketEffect,
    ) -> Result<Self, TargetClusterError> {
        static CLASSES: AtomicU16 = AtomicU16::new(10);
        if !site.has_network {
            let reason =
                "the nodes have no network namespace of their own; set cluster.network = true and run the drill as \
                 root";
            return Err(TargetClusterError::Unknown(reason.into()));
        }
        if matches!(effect, PacketEffect::Lost { .. } | PacketEffect::Refused { .. }) {
            let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
            return Ok(Self::Table(format!(
                "holdfast_{}",
                name.chars().map(sanitize).collect::<String>()
            )));
        }
        let flows = flows(site, node, between, direction)?;
        Ok(Self::Classes(
            flows.iter().map(|_| CLASSES.fetch_add(1, Ordering::Relaxed)).collect(),
        ))
    }

    pub fn cleanup(&self) -> CleanupAction {
        CleanupAction::Packets { rules: self.clone() }
    }

    pub fn install(
        &self,
        site: &TargetCluster,
        node: u64,
        traffic: (TrafficPeer, PacketDirection),
        effect: PacketEffect,
    ) -> InjectionOutcome {
        let result = flows(site, node, traffic.0, traffic.1).map_err(|error| error.to_string());
        let result = result.and_then(|flows| match self {
            Self::Table(name) => nft(&nft_table(name, &flows, effect)),
            Self::Classes(numbers) => numbers
                .iter()
                .zip(&flows)
                .try_for_each(|(n, flow)| add_class(*n, flow, effect)),
        });
        match result {
            Ok(()) => InjectionOutcome::Installed(format!("packets of node {node}")),
            Err(reason) => {
                // Partially installed rules would interfere with other faults.
                let _ = self.remove();
                InjectionOutcome::Skipped(reason)
            }
        }
    }

    /// Removes the rules.
    pub fn remove(&self) -> Result<(), String> {
        match self {
            // Add the table first, so that deleting it succeeds even if it no longer exists.
            Self::Table(name) => nft(&format!("add table inet {name}\ndelete table inet {name}\n")),
            Self::Classes(numbers) => numbers.iter().try_for_each(|number| {
                let (prio, id) = (number.to_string(), format!("1:{number:x}"));
                let _ = tc(&["filter", "del", "dev", "lo", "parent", ROOT, "prio", &prio]);
                let _ = tc(&["class", "del", "dev", "lo", "classid", &id]);
                let remaining = tc(&["class", "show", "dev", "lo"]).unwrap_or_default();
                if remaining.contains(&format!(" {id} ")) {
                    Err(format!("failed to remove tc class {id}"))
                } else {
                    Ok(())
                }
            }),
        }
    }
}

/// Builds an nftables table that drops or rejects incoming packets.
fn nft_table(name: &str, flows: &[PacketFlow], effect: PacketEffect) -> String {
    let (percent, verdict) = match effect {
        PacketEffect::Refused { percent } => (percent, "reject with tcp reset"),
        PacketEffect::Lost { percent } => (percent, "drop"),
        _ => (0, "accept"),
    };
    // Exempt RST packets, or the reset itself would be rejected and never arrive.
    let exclude_resets = if verdict == "drop" { "" } else { "tcp flags & rst == 0 " };
    let rules = flows.iter().map(|flow| {
        let port = flow.port.as_ref();
        let port = port.map_or(String::new(), |(side, port)| format!("tcp {side} {port} "));
        format!(
            "    ip saddr {} ip daddr {} {port}{exclude_resets}numgen random mod 100 <= {} counter {verdict}\n",
            flow.from,
            flow.to,
            percent.max(1) - 1
        )
    });
    let rules: String = rules.collect();
    format!(
        "table inet {name} \
         {{\n  chain arriving {{\n    type filter hook input priority 0; policy accept;\n{rules}  }}\n}}\n"
    )
}

/// Adds a `tc` class for one flow, with a netem qdisc under it if needed.
fn add_class(number: u16, flow: &PacketFlow, effect: PacketEffect) -> Result<(), String> {
    let id = format!("1:{number:x}");
    let rate = match effect {
        PacketEffect::Paced { bytes_per_second } => bytes_per_second,
        _ => UNLIMITED_RATE,
    };
    // Ignore errors: another fault may already have added the root qdisc.
    let _ = tc(&[
        "qdisc", "add", "dev", "lo", "root", "handle", ROOT, "htb", "default", "0",
    ]);
    let rate = format!("{rate}bps");
    // Loopback packets can be as large as 64 KiB.
    tc(&[
        "class", "add", "dev", "lo", "parent", ROOT, "classid", &id, "htb", "rate", &rate, "burst", "128k",
    ])?;
    let netem_arguments = netem_args(effect);
    if !netem_arguments.is_empty() {
        let handle = format!("{number:x}:");
        let mut line = vec!["qdisc", "add", "dev", "lo", "parent", &id, "handle", &handle, "netem"];
        line.extend(netem_arguments.iter().map(String::as_str));
        tc(&line).map_err(|reason| {
            if reason.contains("unknown") {
                format!("this kernel has no netem (sch_netem), which this fault requires: {reason}")
            } else {
                reason
            }
        })?;
    }
    let (prio, from, to) = (
        number.to_string(),
        format!("{}/32", flow.from),
        format!("{}/32", flow.to),
    );
    let mut filter = vec![
        "filter", "add", "dev", "lo", "parent", ROOT, "protocol", "ip", "prio", &prio, "u32",
    ];
    filter.extend(["match", "ip", "src", &from, "match", "ip", "dst", &to]);
    if let Some((side, port)) = &flow.port {
        filter.extend(["match", "ip", side, port, "0xffff"]);
    }
    filter.extend(["flowid", &id]);
    tc(&filter).map(drop)
}

/// The netem arguments for an effect; empty if it does not need netem.
pub(super) fn netem_args(effect: PacketEffect) -> Vec<String> {
    match effect {
        PacketEffect::Late { ms, jitter_ms } => vec!["delay".into(), format!("{ms}ms"), format!("{jitter_ms}ms")],
        PacketEffect::Repeated { percent } => vec!["duplicate".into(), format!("{percent}%")],
        PacketEffect::Corrupted { percent } => vec!["corrupt".into(), format!("{percent}%")],
        // Packets that are not delayed overtake those that are.
        PacketEffect::Swapped { percent, ms } => vec![
            "delay".into(),
            format!("{ms}ms"),
            "reorder".into(),
            format!("{}%", 100 - percent.min(99)),
        ],
        PacketEffect::Lost { .. } | PacketEffect::Refused { .. } | PacketEffect::Paced { .. } => Vec::new(),
    }
}

pub(super) fn nft(script: &str) -> Result<(), String> {
    run("nft", &["-f", "-"], script).map(drop)
}

pub(super) fn tc(arguments: &[&str]) -> Result<String, String> {
    run("tc", arguments, "")
}

/// Runs a command and returns its standard output or an error message.
pub(super) fn run(program: &str, arguments: &[&str], input: &str) -> Result<String, String> {
    let failed = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::NotFound => format!("{program} not found; install nftables and iproute2"),
        _ => format!("{program}: {error}"),
    };
    let child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().map_err(failed)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().replace('\n', "; ");
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(format!("{program}: {}", text(&output.stderr)))
    }
}
