//! Isolates a pod with a NetworkPolicy that allows no traffic.

use serde_json::json;

use super::objects::{NetworkPolicyList, PodObject};
use super::{KubernetesError, KubernetesTarget};
use crate::run::observe;
use crate::target_cluster::{NodeHttpClient, TargetCluster};

/// Marks the policies of drills. Its value is the name of the StatefulSet.
const POLICY_LABEL: &str = "holdfast/chaos-target";

impl KubernetesTarget {
    /// The names of the policies with which any drill has isolated pods of this StatefulSet.
    pub fn isolation_policies(&self) -> Result<Vec<String>, KubernetesError> {
        let path = format!(
            "{}?labelSelector={POLICY_LABEL}%3D{}",
            self.policies_path(),
            self.set.name
        );
        let list: NetworkPolicyList = self.kubectl.get(&path)?;
        Ok(list.items.into_iter().map(|policy| policy.metadata.name).collect())
    }

    pub fn delete_policy(&self, name: &str) -> Result<(), KubernetesError> {
        match self
            .kubectl
            .delete(&format!("{}/{name}", self.policies_path()), &json!({}))
        {
            Err(KubernetesError::NotFound(_)) => Ok(()),
            result => result,
        }
    }

    pub(super) fn isolate(&self, pod: &PodObject, policy: &str) -> Result<(), KubernetesError> {
        let pod = &pod.metadata;
        let existing: NetworkPolicyList = self.kubectl.get(&self.policies_path())?;
        if let Some(other) = existing
            .items
            .iter()
            .find(|other| other.spec.allows_traffic(&pod.labels))
        {
            return Err(KubernetesError::Rejected(format!(
                "NetworkPolicy {} allows traffic of pod {}, and policies are additive; use partition.isolate",
                other.metadata.name, pod.name
            )));
        }
        let body = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {
                "name": policy,
                "labels": { POLICY_LABEL: self.set.name },
                // Deleting the pod also ends its isolation.
                "ownerReferences": [{ "apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": pod.uid }],
            },
            "spec": {
                "podSelector": { "matchLabels": { "statefulset.kubernetes.io/pod-name": pod.name } },
                "policyTypes": ["Ingress", "Egress"],
            },
        });
        self.kubectl.create(&self.policies_path(), &body).map(drop)
    }

    fn policies_path(&self) -> String {
        format!(
            "/apis/networking.k8s.io/v1/namespaces/{}/networkpolicies",
            self.set.namespace
        )
    }
}

/// Whether the peers of `node` have lost contact with it. The API server accepts a policy even if the network plugin
/// ignores it or keeps established connections, so this is the only evidence of an isolation.
pub fn is_reported_down(site: &TargetCluster, node: u64) -> bool {
    let mut peers = site.current_nodes();
    peers.retain(|peer| peer.id != node);
    let view = NodeHttpClient::new(site).ok().and_then(|http| observe(&http, &peers));
    view.is_some_and(|view| view.offline_nodes().contains(&node))
}
