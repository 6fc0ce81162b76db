//! The Kubernetes target: maps the nodes of a cluster to the pods of a StatefulSet, and deletes, evicts and isolates
//! those pods.

mod faults;
mod isolation;
mod kubectl;
mod objects;
mod preflight;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use node_command::failure::{CliError, Exit};
use serde::{Deserialize, Serialize};

use kubectl::Kubectl;
use objects::{PodObject, StatefulSetObject};

pub(crate) use faults::{inject, plan_cleanup, recovery_conflict, to_pod_step};
pub use faults::{PodCleanup, PodFault};
pub(crate) use isolation::is_reported_down;

#[derive(Debug, thiserror::Error)]
pub enum KubernetesError {
    #[error("failed to start kubectl: {0}")]
    NotStarted(std::io::Error),
    #[error("{0}")]
    NotFound(String),
    /// The API server or a safety check rejected the request, so it had no effect.
    #[error("{0}")]
    Rejected(String),
    /// The request may have taken effect.
    #[error("kubectl failed: {0}")]
    Unknown(String),
}

/// `NAMESPACE/STATEFULSET`. Both parts are safe to use in a URL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatefulSetName {
    namespace: String,
    name: String,
}

impl FromStr for StatefulSetName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let is_label = |part: &str| (1..=63).contains(&part.len()) && part.chars().all(is_allowed);
        match text.trim().split_once('/') {
            Some((namespace, name)) if is_label(namespace) && is_label(name) => Ok(Self {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            }),
            _ => Err("expected NAMESPACE/STATEFULSET, each with 1 to 63 of a-z, 0-9 and -"),
        }
    }
}

impl fmt::Display for StatefulSetName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubernetesTarget {
    kubectl: Kubectl,
    pub set: StatefulSetName,
    /// The UID of the StatefulSet. Pods of another owner are never touched.
    uid: String,
    /// Pod names by node ID.
    pods: BTreeMap<u64, String>,
}

impl KubernetesTarget {
    /// Uses the current kubeconfig context. Faults also require [`KubernetesTarget::match_pods`].
    pub fn new(set: &StatefulSetName) -> Result<Self, KubernetesError> {
        Ok(Self {
            kubectl: Kubectl::from_environment()?,
            set: set.clone(),
            uid: String::new(),
            pods: BTreeMap::new(),
        })
    }

    fn stateful_set(&self) -> Result<StatefulSetObject, KubernetesError> {
        let StatefulSetName { namespace, name } = &self.set;
        self.kubectl
            .get(&format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}"))
    }

    /// False if the StatefulSet was deleted, or scaled down below this pod.
    fn will_replace(&self, pod: &str) -> Result<bool, KubernetesError> {
        match self.stateful_set() {
            Err(KubernetesError::NotFound(_)) => Ok(false),
            set => Ok(set?.pod_names().any(|name| name == pod)),
        }
    }

    fn pod_path(&self, pod: &str) -> String {
        format!("/api/v1/namespaces/{}/pods/{pod}", self.set.namespace)
    }

    fn pod(&self, name: &str) -> Result<PodObject, KubernetesError> {
        let pod: PodObject = self.kubectl.get(&self.pod_path(name))?;
        if pod.metadata.owner_references.iter().any(|owner| owner.uid == self.uid) {
            Ok(pod)
        } else {
            Err(KubernetesError::Rejected(format!(
                "pod {name} does not belong to StatefulSet {}",
                self.set
            )))
        }
    }
}

impl From<KubernetesError> for CliError {
    fn from(error: KubernetesError) -> Self {
        let (exit, advice) = match error {
            KubernetesError::NotStarted(_) => (Exit::Unavailable, "install kubectl in PATH"),
            KubernetesError::Unknown(_) => (Exit::Unavailable, "check KUBECONFIG and its current context"),
            KubernetesError::NotFound(_) | KubernetesError::Rejected(_) => (
                Exit::BadInput,
                "check --kubernetes, the current context and the Role; see docs/testing/kubernetes.md",
            ),
        };
        Self::new(exit, "failed to use the Kubernetes target")
            .because(error)
            .advise(advice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_change_the_request_path() {
        assert_eq!(
            " iot/hf-2\r".parse::<StatefulSetName>().unwrap().to_string(),
            "iot/hf-2"
        );
        for text in ["holdfast", "a/", "/b", "a/b/c", "a/..", "a/b?x=1", "A/b"] {
            assert!(text.parse::<StatefulSetName>().is_err(), "{text}");
        }
    }
}
