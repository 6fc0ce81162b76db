//! Checks a requested lease against `agent.toml` and the local node, and translates it to a local fault step.

use std::path::PathBuf;
use std::sync::Mutex;

use super::IdentityReader;
use crate::agent::InjectionRequest;
use crate::fault_step::{FaultStep, HostPacketRules};
use crate::host_agent::config::HostAgentConfig;
use crate::host_agent::lock;
use crate::host_agent::protocol::{HostFault, HostLease, HostedNodeId};

const LEASE_ID_BYTES_MAX: usize = 96;

pub struct HostFaultPolicy {
    config: HostAgentConfig,
    identify: IdentityReader,
    /// Identifies the node while another fault keeps it down.
    last_seen: Mutex<Option<NodeResources>>,
}

#[derive(Clone)]
struct NodeResources {
    data_dir: PathBuf,
    ports: Vec<u16>,
}

impl HostFaultPolicy {
    pub fn new(config: HostAgentConfig, identify: IdentityReader) -> Self {
        Self {
            config,
            identify,
            last_seen: Mutex::default(),
        }
    }

    pub fn node_id(&self) -> Result<HostedNodeId, String> {
        (self.identify)(&self.resources()?.data_dir)
    }

    fn resources(&self) -> Result<NodeResources, String> {
        match self.config.node.as_ref().ok_or("agent.toml names no node")?.inspect() {
            Ok(node) => {
                let resources = NodeResources {
                    ports: node.listening_ports(),
                    data_dir: node.data_dir,
                };
                Ok(lock(&self.last_seen).insert(resources).clone())
            }
            Err(error) => lock(&self.last_seen).clone().ok_or_else(|| error.to_string()),
        }
    }

    pub fn authorize(&self, lease: &HostLease) -> Result<InjectionRequest, String> {
        let kind = lease.fault.kind();
        if !self.config.allowed_faults().contains(&kind) {
            return Err(format!("{kind} is not allowed; add it to `faults` in agent.toml"));
        }
        let is_plain = lease
            .id
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !is_plain || !(1..=LEASE_ID_BYTES_MAX).contains(&lease.id.len()) {
            return Err("the lease ID is invalid".into());
        }
        let resources = self.resources()?;
        let own = (self.identify)(&resources.data_dir)?;
        if own != lease.node {
            return Err(format!(
                "this host runs node {} of cluster {:?}, not node {} of cluster {:?}",
                own.id, own.cluster, lease.node.id, lease.node.cluster
            ));
        }
        Ok(InjectionRequest {
            fault: lease.id.clone(),
            deeds: vec![self.step(lease, &resources)?],
            ttl_ms: lease.ttl_ms.min(self.config.fault_duration_max.micros() / 1_000),
            stays: false,
        })
    }

    fn step(&self, lease: &HostLease, resources: &NodeResources) -> Result<FaultStep, String> {
        let node = lease.node.id;
        let interval = |ms: &u64| match ms {
            100..=60_000 => Ok(*ms),
            _ => Err("the interval must be between 100 and 60000 ms"),
        };
        Ok(match &lease.fault {
            HostFault::Kill => FaultStep::Kill { node },
            HostFault::Stop => FaultStep::Stop { node },
            HostFault::Pause => FaultStep::Pause { node },
            HostFault::CrashLoop { every_ms } => FaultStep::CrashLoop {
                node,
                every_ms: interval(every_ms)?,
            },
            HostFault::SlowStart { pause_ms } => FaultStep::SlowStart {
                node,
                pause_ms: interval(pause_ms)?,
            },
            HostFault::Recover => FaultStep::Recover { node },
            HostFault::FillDisk => FaultStep::HostFill {
                path: resources.data_dir.join(format!("holdfast-chaos-filler-{}", lease.id)),
                bytes_max: u64::from(self.config.disk_fill_mib_max) << 20,
            },
            HostFault::Packets { traffic, .. } if !resources.ports.contains(&traffic.listener.port()) => {
                return Err(format!("the node does not listen on port {}", traffic.listener.port()));
            }
            HostFault::Packets { traffic, effect } => {
                let is_allowed = |port: u16| port == traffic.listener.port() || self.config.peer_ports.contains(&port);
                if let Some(peer) = traffic.peers.iter().find(|peer| !is_allowed(peer.port())) {
                    return Err(format!(
                        "peer {peer} is not allowed; add its port to `peer_ports` in agent.toml"
                    ));
                }
                FaultStep::HostPackets {
                    rules: HostPacketRules::plan(&lease.id, traffic, *effect)?,
                }
            }
        })
    }
}
