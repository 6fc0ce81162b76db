//! Checks before any fault that the pods run the cluster under test, and that the caller may inject and heal the
//! planned faults.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};

use serde_json::json;

use super::{KubernetesError, KubernetesTarget};
use crate::target_cluster::TargetCluster;

/// On a StatefulSet, declares the cluster that it runs. Needed if the nodes do not advertise pod addresses.
const CLUSTER_ANNOTATION: &str = "holdfast/cluster-id";
/// Every unedited deployment of the shipped manifest has this ID, so it identifies no cluster.
const MANIFEST_CLUSTER_ID: &str = "holdfast";
const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";

impl KubernetesTarget {
    /// Finds the pod of every node by its IP address. Names would not do, because deployments of one manifest in
    /// different namespaces have the same pod names and cluster ID.
    pub fn match_pods(&mut self, site: &TargetCluster) -> Result<(), KubernetesError> {
        let set = self.stateful_set()?;
        self.uid.clone_from(&set.metadata.uid);
        let declared = set.metadata.annotations.get(CLUSTER_ANNOTATION);
        if let Some(other) = declared.filter(|id| **id != site.cluster) {
            let reason = format!("{} runs cluster {other}, not cluster {}", self.set, site.cluster);
            return Err(KubernetesError::Rejected(reason));
        }
        let pods = set.pod_names().map(|name| self.pod(&name));
        let pods = pods.collect::<Result<Vec<_>, _>>()?;
        for node in &site.nodes {
            let resolved = node.mqtt.to_socket_addrs().into_iter().flatten();
            let addresses: Vec<IpAddr> = resolved.map(|address| address.ip()).collect();
            let has_address = |at: &usize| pods[*at].addresses().iter().any(|ip| addresses.contains(ip));
            let candidates: Vec<usize> = (0..pods.len()).filter(has_address).collect();
            let ordinal = node.id.saturating_sub(1) as usize;
            let pod = match candidates[..] {
                [only] => pods.get(only),
                _ if declared.is_some_and(|id| id != MANIFEST_CLUSTER_ID) || candidates.contains(&ordinal) => {
                    pods.get(ordinal)
                }
                _ => None,
            };
            let name = pod.map(|pod| pod.metadata.name.clone());
            let Some(name) = name.filter(|name| self.pods.values().all(|taken| taken != name)) else {
                return Err(KubernetesError::Rejected(format!(
                    "no pod of {} has the address of node {} ({}), so the StatefulSet may run another cluster",
                    self.set, node.id, node.mqtt
                )));
            };
            self.pods.insert(node.id, name);
        }
        Ok(())
    }

    /// # Errors
    /// Lists the permissions that faults of these kinds need and the caller lacks.
    pub fn check_permissions<'a>(&self, kinds: impl Iterator<Item = &'a str>) -> Result<(), KubernetesError> {
        let mut required = BTreeSet::new();
        for kind in kinds {
            let on_pods = |verb, resource| self.pods.values().map(move |pod| (verb, "", resource, pod.as_str()));
            let on_policies = |verb| (verb, "networking.k8s.io", "networkpolicies", "");
            match kind {
                "process.kill" | "process.stop" | "pod.delete" => required.extend(on_pods("delete", "pods")),
                "pod.evict" => required.extend(on_pods("create", "pods/eviction")),
                "pod.isolate" => required.extend(["list", "create", "delete"].map(on_policies)),
                _ => {}
            }
        }
        let mut missing = Vec::new();
        for (verb, group, path, name) in required {
            let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
            let review = json!({
                "apiVersion": "authorization.k8s.io/v1",
                "kind": "SelfSubjectAccessReview",
                "spec": { "resourceAttributes": {
                    "namespace": self.set.namespace, "verb": verb, "group": group,
                    "resource": resource, "subresource": subresource, "name": name,
                }},
            });
            if self.kubectl.create(ACCESS_REVIEWS, &review)?["status"]["allowed"] != true {
                missing.push(format!("{verb} {path} {name}").trim_end().to_owned());
            }
        }
        if missing.is_empty() {
            Ok(())
        } else {
            Err(KubernetesError::Rejected(format!(
                "missing permissions: {}",
                missing.join(", ")
            )))
        }
    }
}
