//! Injects pod faults, and defines their journaled cleanup.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::json;
use simulator::payloads::seeded_rng::salt;

use super::objects::PodObject;
use super::{KubernetesError, KubernetesTarget};
use crate::fault_step::{agent_id, CleanupAction, FaultStep, InjectionOutcome};
use crate::target_cluster::{TargetCluster, TargetClusterError};

/// The shortest safe grace period. With 0, the replacement could start while the old pod is still running.
const KILL_GRACE_SECS: u64 = 1;
/// Wait for a replacement pod in each of the ten cleanup attempts.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PodFault {
    /// `None` uses the pod's own grace period.
    Delete {
        grace_secs: Option<u64>,
    },
    Evict,
    Isolate {
        fault_id: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PodCleanup {
    /// Waits until the StatefulSet has replaced the pod.
    AwaitReady {
        pod: String,
    },
    DeletePolicy {
        name: String,
    },
}

/// On Kubernetes, a node is killed or stopped by deleting its pod. Other steps are unchanged.
pub fn to_pod_step(step: FaultStep, site: &TargetCluster) -> FaultStep {
    let (node, grace_secs) = match (&step, &site.kubernetes) {
        (FaultStep::Kill { node }, Some(_)) => (*node, Some(KILL_GRACE_SECS)),
        (FaultStep::Stop { node }, Some(_)) => (*node, None),
        _ => return step,
    };
    FaultStep::Pod {
        node,
        fault: PodFault::Delete { grace_secs },
    }
}

pub fn plan_cleanup(site: &TargetCluster, node: u64, fault: &PodFault) -> Result<CleanupAction, TargetClusterError> {
    let (_, pod) = locate(site, node).map_err(|error| TargetClusterError::Unknown(error.to_string()))?;
    let cleanup = match fault {
        PodFault::Delete { .. } | PodFault::Evict => PodCleanup::AwaitReady { pod: pod.to_owned() },
        PodFault::Isolate { fault_id } => PodCleanup::DeletePolicy {
            name: policy_name(pod, fault_id),
        },
    };
    Ok(CleanupAction::Pod { cleanup })
}

/// The reason to skip a step while the pod of an ended fault is not ready. The plan assumes that the node is back, so
/// another node fault could cost a quorum that the plan preserves.
pub fn recovery_conflict(step: &FaultStep, site: &TargetCluster) -> Option<String> {
    let target = site.kubernetes.as_ref()?;
    if matches!(
        step,
        FaultStep::Toxic { .. } | FaultStep::Elsewhere | FaultStep::TestDevices { .. }
    ) {
        return None;
    }
    let pods = recovering_pods().clone();
    let pod = pods
        .iter()
        .find(|name| !target.pod(name).is_ok_and(|pod| pod.is_ready()))?;
    Some(format!("pod {pod} has not yet recovered from an earlier fault"))
}

pub fn inject(site: &TargetCluster, node: u64, fault: &PodFault) -> InjectionOutcome {
    let (target, pod) = match locate(site, node).and_then(|(target, name)| Ok((target, target.pod(name)?))) {
        Ok(found) => found,
        Err(error) => return InjectionOutcome::Skipped(error.to_string()),
    };
    match apply(target, &pod, fault) {
        Ok(description) => InjectionOutcome::Installed(description),
        Err(error @ KubernetesError::Unknown(_)) => InjectionOutcome::Indeterminate(error.to_string()),
        Err(error) => InjectionOutcome::Skipped(error.to_string()),
    }
}

fn apply(target: &KubernetesTarget, pod: &PodObject, fault: &PodFault) -> Result<String, KubernetesError> {
    let name = &pod.metadata.name;
    let (path, preconditions) = (target.pod_path(name), json!({ "uid": pod.metadata.uid }));
    match fault {
        PodFault::Delete { grace_secs } => {
            let options = json!({ "preconditions": preconditions, "gracePeriodSeconds": grace_secs });
            target.kubectl.delete(&path, &options)?;
            Ok(format!("deleted pod {name}"))
        }
        PodFault::Evict => {
            let eviction = json!({
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": { "name": name },
                "deleteOptions": { "preconditions": preconditions },
            });
            target.kubectl.create(&format!("{path}/eviction"), &eviction)?;
            Ok(format!("evicted pod {name}"))
        }
        PodFault::Isolate { fault_id } => {
            let policy = policy_name(name, fault_id);
            target.isolate(pod, &policy)?;
            Ok(format!(
                "created NetworkPolicy {policy}, which the network plugin must enforce"
            ))
        }
    }
}

impl PodCleanup {
    /// # Errors
    /// Fails if the cleanup is incomplete; the caller should retry.
    pub fn run(&self, site: &TargetCluster) -> Result<(), KubernetesError> {
        match self {
            Self::DeletePolicy { name } => target(site)?.delete_policy(name),
            Self::AwaitReady { pod } => {
                recovering_pods().insert(pod.clone());
                await_ready(target(site)?, pod)?;
                recovering_pods().remove(pod);
                Ok(())
            }
        }
    }
}

fn await_ready(target: &KubernetesTarget, name: &str) -> Result<(), KubernetesError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while Instant::now() < deadline {
        match target.kubectl.get::<PodObject>(&target.pod_path(name)) {
            Ok(pod) if pod.is_ready() => return Ok(()),
            Err(KubernetesError::NotFound(_)) if !target.will_replace(name)? => return Ok(()),
            Ok(_) | Err(KubernetesError::NotFound(_)) => std::thread::sleep(POLL_INTERVAL),
            Err(error) => return Err(error),
        }
    }
    Err(KubernetesError::NotFound(format!(
        "pod {name} of {} has no ready replacement",
        target.set
    )))
}

/// The pods whose fault has ended, and whose replacement this fault agent has not yet seen ready.
fn recovering_pods() -> MutexGuard<'static, BTreeSet<String>> {
    static PODS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    PODS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn target(site: &TargetCluster) -> Result<&KubernetesTarget, KubernetesError> {
    let missing = || KubernetesError::Rejected("pod faults require --kubernetes NAMESPACE/STATEFULSET".into());
    site.kubernetes.as_ref().ok_or_else(missing)
}

fn locate(site: &TargetCluster, node: u64) -> Result<(&KubernetesTarget, &str), KubernetesError> {
    let target = target(site)?;
    let missing = || KubernetesError::NotFound(format!("node {node} has no known pod"));
    Ok((target, target.pods.get(&node).ok_or_else(missing)?))
}

/// Unique for each fault of each fault agent, so that overlapping isolations end independently.
fn policy_name(pod: &str, fault_id: &str) -> String {
    format!("isolate-{pod}-{:08x}", (salt(fault_id) ^ agent_id()) as u32)
}
