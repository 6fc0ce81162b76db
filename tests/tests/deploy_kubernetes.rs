#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Tests the manifests, the Role and the pod faults against a real Kubernetes API server. The test takes the place of
//! the kubelet: it reports the status of pods, and restarts a node when its pod was replaced.

use std::collections::BTreeSet;

use chaos::process::ChildGuard;
use holdfast_tests::clients::kubernetes::KubernetesControlPlane;
use holdfast_tests::clients::tls_cluster::TlsOnlyCluster;
use holdfast_tests::clients::{deploy, eventually, lab, wait_until};
use serde_json::{json, Value};

const DRILL: &str = r#"
name = "pods"
title = "A killed node"
teaches = "process.kill deletes the pod."
phases = { ramp = "1s", steady = "2s", faults = "4s" }
workload.fleet = [{ name = "lamp", profile = "constant", count = 9, rate = 45 }]
fault = [{ kind = "process.kill", on = "node:3", at = "0s", for = "2s" }]
"#;
const ISOLATE: &str = "inject pod.isolate --on node:3";

struct KubernetesFixture {
    cluster: TlsOnlyCluster,
    plane: KubernetesControlPlane,
}

/// One test, because the steps share a control plane and the last one evaluates the requests of all others.
#[test]
fn manifests_role_and_pod_faults_work_with_a_real_api_server() {
    if !lab::has(lab::KUBERNETES) {
        return;
    }
    let plane = KubernetesControlPlane::start();
    manifests_create_restricted_pods(&plane);
    let mut cluster = TlsOnlyCluster::start();
    plane.write_kubeconfig("drills", plane.kubectl("create token holdfast-drills").trim());
    cluster.environment = plane.environment("drills");
    let mut fixture = KubernetesFixture { cluster, plane };
    fixture.pods_of_another_cluster_are_refused();
    fixture.eviction_respects_the_disruption_budget();
    fixture.drill_kills_a_node_by_deleting_its_pod();
    fixture.isolation_counts_only_if_it_takes_effect();
    fixture.isolation_is_healed_after_a_crash();
    fixture.role_grants_only_what_was_used();
    fixture.fault_that_cannot_be_healed_is_refused();
}

fn manifests_create_restricted_pods(plane: &KubernetesControlPlane) {
    std::os::unix::fs::symlink(deploy::file("deploy/kubernetes"), plane.path("manifests")).unwrap();
    plane.kubectl("create namespace holdfast");
    plane.kubectl("label namespace holdfast pod-security.kubernetes.io/enforce=restricted");
    eventually("the controllers run", || {
        plane.try_kubectl("get serviceaccount default").ok()
    });
    let apply = |dir: &str| plane.kubectl(&format!("apply --validate=strict --warnings-as-errors -f {dir}"));
    assert!(!apply("manifests/").contains("drills"), "drills must be opt-in");
    apply("manifests/testing/");
    plane.kubectl("create job manual --from=cronjob/holdfast-drills");
    let count = |filter: &str| {
        plane
            .kubectl(&format!("get pods -o name{filter}"))
            .matches("pod/")
            .count()
    };
    wait_until("nodes, load agents and the drill have pods", || count("") == 6);
    assert_eq!(
        count(" -l app.kubernetes.io/name=holdfast"),
        3,
        "the Service must select only nodes"
    );
}

impl KubernetesFixture {
    fn arguments(&self, command: &str) -> String {
        let target = self.cluster.url_arguments(&self.cluster.token());
        format!("chaos {command} --kubernetes holdfast/holdfast {target}")
    }

    fn expect(&self, exit: i32, command: &str, expected: &str) {
        let output = self.cluster.expect(exit, &self.arguments(command));
        assert!(output.contains(expected), "{command}: {output}");
    }

    fn report_status(&self, ordinal: u16, ip: &str, ready: &str) {
        let conditions = json!([{"type": "Ready", "status": ready}]);
        let patch =
            json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}], "conditions": conditions}});
        self.plane.kubectl(&format!(
            "patch pod holdfast-{ordinal} --subresource=status --type=merge -p {patch}"
        ));
    }

    fn await_budget(&self, healthy: u64) {
        let status = || self.plane.get("pdb/holdfast")["status"].clone();
        wait_until("the budget is updated", || status()["currentHealthy"] == healthy);
    }

    /// Starts a command and waits until it has made the StatefulSet replace the pod of node 3.
    fn replace_pod(&self, command: &str) -> ChildGuard {
        let uid = || {
            self.plane
                .try_kubectl("get pod holdfast-2 -o jsonpath={.metadata.uid}")
                .ok()
        };
        let (before, child) = (uid().unwrap(), self.cluster.spawn(&self.arguments(command)));
        eventually("the pod is replaced", || uid().filter(|uid| *uid != before));
        child
    }

    fn await_policies(&self, count: usize) -> Vec<Value> {
        let list = || self.plane.get("networkpolicies")["items"].as_array().cloned();
        eventually("the number of policies changes", || {
            list().filter(|all| all.len() == count)
        })
    }

    fn pods_of_another_cluster_are_refused(&self) {
        (0..3).for_each(|ordinal| self.report_status(ordinal, "127.0.0.77", "True"));
        self.expect(65, "inject pod.delete", "may run another cluster");
        (0..3).for_each(|ordinal| self.report_status(ordinal, "127.0.0.1", "True"));
        self.plane
            .kubectl("annotate statefulset holdfast holdfast/cluster-id=other");
        self.expect(65, "inject pod.delete", "runs cluster other");
        self.plane.kubectl("annotate statefulset holdfast holdfast/cluster-id-");
    }

    fn eviction_respects_the_disruption_budget(&self) {
        self.await_budget(3);
        let mut first = self.replace_pod("inject pod.evict --on node:3 --for 1s");
        self.report_status(2, "127.0.0.1", "False");
        self.await_budget(2);
        self.expect(69, "inject pod.evict --on node:1 --for 1s", "disruption budget");
        assert!(first.0.try_wait().unwrap().is_none(), "healed before the pod was ready");
        self.report_status(2, "127.0.0.1", "True");
        assert!(first.0.wait().unwrap().success());
    }

    fn drill_kills_a_node_by_deleting_its_pod(&mut self) {
        std::fs::write(self.cluster.path("drill.toml"), DRILL).unwrap();
        let mut drill = self.replace_pod("run drill.toml --out drill");
        self.cluster.kill_node(3);
        self.cluster.start_node(3);
        self.report_status(2, "127.0.0.1", "True");
        let result = || std::fs::read_to_string(self.cluster.path("drill/result.json"));
        assert!(drill.0.wait().unwrap().success(), "{:?}", result());
        let requests = self.plane.audited_requests();
        let deletion = requests.iter().find(|event| event["verb"] == "delete").unwrap();
        assert_eq!(deletion["requestObject"]["gracePeriodSeconds"], 1, "{deletion}");
    }

    fn isolation_counts_only_if_it_takes_effect(&mut self) {
        // No network plugin enforces the policy.
        self.expect(0, &format!("{ISOLATE} --for 3s"), "never triggered");
        self.cluster.kill_node(3);
        wait_until("the fault counts while the peers report the node as down", || {
            let output = self.cluster.expect(0, &self.arguments(&format!("{ISOLATE} --for 3s")));
            !output.contains("never triggered")
        });
        self.cluster.start_node(3);
        self.await_policies(0);
    }

    fn isolation_is_healed_after_a_crash(&self) {
        let injection = self.cluster.spawn(&self.arguments(&format!("{ISOLATE} --for 5m")));
        let mut policy = self.await_policies(1).remove(0);
        let selector = json!({"matchLabels": {"statefulset.kubernetes.io/pod-name": "holdfast-2"}});
        assert_eq!(
            policy["spec"],
            json!({"podSelector": selector, "policyTypes": ["Ingress", "Egress"]})
        );
        // The cleanup must not depend on the current context.
        self.plane.kubectl("--kubeconfig=drills config unset current-context");
        drop(injection);
        self.await_policies(0);
        self.plane.kubectl("--kubeconfig=drills config use-context test");

        // The same policy without a journal, and a policy of the user.
        policy["metadata"] = json!({"name": "leftover", "labels": policy["metadata"]["labels"]});
        self.plane.write("leftover.json", &policy.to_string());
        policy["metadata"] = json!({"name": "allow-all"});
        policy["spec"] = json!({"podSelector": {}, "ingress": [{}]});
        self.plane.write("user.json", &policy.to_string());
        self.plane.kubectl("create -f leftover.json -f user.json");
        self.expect(0, "status", "NetworkPolicy leftover");
        self.cluster.expect(0, "chaos heal --kubernetes holdfast/holdfast");
        self.expect(69, ISOLATE, "allow-all allows traffic");
        assert_eq!(self.await_policies(1)[0]["metadata"]["name"], "allow-all");
    }

    fn role_grants_only_what_was_used(&self) {
        let strings = |list: &Value| serde_json::from_value::<Vec<String>>(list.clone()).unwrap();
        // Every authenticated user has this permission.
        let mut granted = BTreeSet::from(["create selfsubjectaccessreviews".to_owned()]);
        for rule in self.plane.get("role/holdfast-drills")["rules"].as_array().unwrap() {
            for resource in strings(&rule["resources"]) {
                assert!(
                    resource == "networkpolicies" || rule["resourceNames"].is_array(),
                    "{rule}"
                );
                granted.extend(strings(&rule["verbs"]).iter().map(|verb| format!("{verb} {resource}")));
            }
        }
        let permission = |event: &Value| {
            let object = &event["objectRef"];
            let suffix = object["subresource"].as_str().map(|name| format!("/{name}"));
            let (verb, resource) = (event["verb"].as_str()?, object["resource"].as_str()?);
            Some(format!("{verb} {resource}{}", suffix.unwrap_or_default()))
        };
        let used: BTreeSet<String> = self.plane.audited_requests().iter().filter_map(permission).collect();
        assert_eq!(used, granted);
    }

    fn fault_that_cannot_be_healed_is_refused(&self) {
        let patch = json!([{"op": "replace", "path": "/rules/3/verbs", "value": ["list", "create"]}]);
        self.plane
            .kubectl(&format!("patch role holdfast-drills --type=json -p {patch}"));
        let can_delete = || {
            self.plane
                .try_kubectl("--kubeconfig=drills auth can-i delete networkpolicies")
        };
        eventually("the permission is revoked", || can_delete().err());
        self.expect(65, ISOLATE, "missing permissions: delete networkpolicies");
    }
}
