"""Follows docs/operate/kubernetes.md against a real API server, and runs the pods while a device publishes.

Usage: helm_chart.py HOLDFAST DEBIAN DIRECTORY KUBECONFIG SCENARIO
"""

import itertools
import json
import os
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import helm_addons
from kubelet import ApiServer, Kubelet, Pod
from namespaces import REPOSITORY, Machine, Network, attempt, checked, documented, progress, run
from polling import poll

UPGRADE = ["helm", "upgrade", "-n", "holdfast", "holdfast", "deploy/helm/holdfast", "--reset-then-reuse-values"]
# A short delay also leaves it to the readiness probe to protect the majority.
FAST = "minReadySeconds=0"


def follow(heading: str, helm_options: str = "") -> None:
    commands = documented("operate/kubernetes.md", heading)
    run("bash", "-ec", "\n".join(f"{line} {helm_options}" if line.startswith("helm ") else line for line in commands))


class Deployment:
    def __init__(self, kubelet: Kubelet) -> None:
        self.kubelet, self.api, self.pods = kubelet, kubelet.api, kubelet.pods
        self.client = Machine(kubelet.network)
        self.acknowledged: list[int] = []
        self.tls_options: list[str] = []
        self.failures: list[threading.ExceptHookArgs] = []
        threading.excepthook = self.failures.append

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        def check() -> object:
            assert not self.failures, self.failures
            self.kubelet.sync()
            return condition()

        poll(what, check, 180)
        progress(what)

    def await_pods(self, count: int, replaced: list[Pod], ready_min: int = 0) -> None:
        def are_ready() -> bool:
            ready = [pod for pod in self.pods.values() if pod.ready]
            assert len(ready) >= ready_min, f"only {[pod.name for pod in ready]} are ready"
            return len([pod for pod in ready if pod not in replaced]) == count

        self.wait(f"{count} pods are ready, of which {len(replaced)} were replaced", are_ready)
        self.await_controller(count)
        self.wait("the catalog has the zones of the pods", self.has_zones)

    def has_zones(self) -> bool:
        status = self.pods["holdfast-1"].exec("holdfast", "status", "--output", "json")
        zones = {node["zone"] for node in json.loads(status.stdout or "{}").get("nodes", [])}
        return zones == {self.pods[f"holdfast-{n}"].zone or f"zone-{n + 1}" for n in range(len(self.pods))}

    def await_controller(self, ready: int) -> None:
        get = ["kubectl", "-n", "holdfast", "get", "statefulset/holdfast", "-o", "jsonpath={.status.readyReplicas}"]
        poll("the StatefulSet counts its ready pods", lambda: run(*get) == str(ready), 60)

    def cli(self, arguments: str) -> str:
        return checked(self.pods["holdfast-1"].exec("holdfast", *arguments.split()))

    def record_formation(self) -> None:
        def warns() -> bool:
            return "host file" in self.pods["holdfast-1"].exec("holdfast", "status").stdout

        self.wait("the status asks for the host file", warns)
        follow("Record that the cluster has formed")
        for pod in self.pods.values():
            pod.project_volumes()
        self.wait("the pods have the host file", lambda: not warns())

    def use_tls(self, ca: str) -> None:
        (self.client.root / "ca.crt").write_text(ca)
        self.tls_options = ["-p", "8883", "--cafile", "/ca.crt"]

    def start_device(self) -> None:
        self.cli("device create lamp")
        self.cli("device keys lamp --generate")
        command = [*self.client.in_network, "chroot", self.client.root, "timeout", 3, "mosquitto_pub", "-h", "holdfast"]
        command += ["-i", "lamp", "-u", "lamp", "-P", self.cli("device token lamp").strip(), "-q", 1]

        def publish() -> None:
            for number in itertools.count():
                result = attempt(*command, *self.tls_options, "-t", "devices/lamp/telemetry", "-m", number)
                if result.returncode == 0 and not result.stderr:
                    self.acknowledged.append(number)
                time.sleep(0.2)

        threading.Thread(target=publish, daemon=True).start()
        self.verify_messages()

    def verify_messages(self) -> None:
        before = len(self.acknowledged)
        self.wait(f"the device publishes after {before} messages", lambda: len(self.acknowledged) >= before + 3)
        missing, after = set(self.acknowledged), 0
        while after is not None:
            page = json.loads(self.cli(f"device telemetry lamp --after-seq {after} --limit 1000 --output json"))
            missing -= {item["body"] for item in page["items"]}
            after = page["next"]
        assert not missing, f"acknowledged messages are lost: {missing}"

    def lose_volume(self) -> None:
        lost = self.pods["holdfast-1"]
        lost.kill()
        self.await_controller(len(self.pods) - 1)
        if self.api.secret("sh.helm.release.v1.holdfast.v1"):
            refuse_upgrade("image.tag=next", "allowUnreadyPods")
        follow("Lost volumes")
        self.await_pods(len(self.pods), [lost])
        nodes = [node["id"] for node in json.loads(self.cli("status --output json"))["nodes"]]
        assert max(nodes) > len(self.pods), f"the pod must have a new node id: {nodes}"
        self.verify_messages()

    def roll(self, values: str, count: int) -> None:
        old = list(self.pods.values())
        notes = run(*UPGRADE, "--set", values)
        assert ("counts as a zone" in notes) == (count > 3), notes
        helm_addons.issue_certificates(self.api)
        self.await_pods(count, old, ready_min=len(old) - 1)
        self.verify_messages()


def refuse_upgrade(values: str, reason: str) -> None:
    result = attempt(*UPGRADE, "--set", values)
    assert result.returncode != 0 and reason in result.stderr, result


def released_manifest_is_upgraded_and_adopted() -> None:
    run("kubectl", "create", "namespace", "released")
    for manifest in (REPOSITORY / "tests/kubernetes/25e49866.yaml", "deploy/kubernetes"):
        run("kubectl", "-n", "released", "apply", "--warnings-as-errors", "-f", manifest)
    follow("Move from the manifest", "-n released")
    run(*UPGRADE, "-n", "released", "--set", "image.tag=next,tls.enabled=true")
    assert "peer CA" in attempt(*UPGRADE, "-n", "released", "--set", "certManager.enabled=true").stderr
    # A second release in the same namespace, with the options that the running pods do not use.
    options = REPOSITORY / "tests/kubernetes/values.yaml"
    run("helm", "install", "-n", "released", "other", "deploy/helm/holdfast", "-f", options)


def chart(site: Deployment) -> None:
    """The chart with cert-manager, through a lost volume, a rolling update with growth, and a renewal."""
    released_manifest_is_upgraded_and_adopted()
    site.kubelet.zones = {f"holdfast-{n}": f"eu-west-1{letter}" for n, letter in enumerate("cabc")}
    follow("Install the chart", f"--set cluster.shards=4,{FAST}")
    helm_addons.issue_certificates(site.api)
    site.await_pods(3, [])
    site.record_formation()
    site.use_tls(site.api.secret("holdfast-tls")["ca.crt"])
    site.start_device()
    plaintext = attempt(*site.client.in_network, "curl", f"http://{site.pods['holdfast-0'].address}:8080/livez")
    assert plaintext.returncode == 7, "the plaintext port must refuse connections"
    site.lose_volume()

    proxy = "proxy.protocolNetworks={192.0.2.0/24},proxy.protocolListeners={mqtts},proxy.forwardedNetworks={fd00::/8}"
    site.roll(f"replicas=4,serviceMonitor.enabled=true,extraListeners.amqps=5671,{proxy}", 4)
    assert "formed" in site.api.call("configmaps/holdfast")["data"]
    site.cli("cluster rebalance")
    refuse_upgrade("replicas=3", "confirmScaleDownTo=3")
    refuse_upgrade("cluster.shards=8", "cannot change")
    refuse_upgrade("cluster.id=other", "cannot change")
    token = json.loads(site.cli("token create --name prometheus --role viewer --scope metrics:read --output json"))
    site.api.call(
        "secrets", "POST", {"metadata": {"name": "holdfast-metrics"}, "stringData": {"token": token["token"]}}
    )
    assert all("holdfast_certificate_expiry_days" in text for text in helm_addons.scrape(site.kubelet, site.client))

    helm_addons.issue_certificates(site.api)
    renewed = site.api.secret("holdfast-tls")["tls.crt"]
    for pod in site.pods.values():
        pod.project_volumes()
    connect = [*site.client.in_network, "openssl", "s_client", "-connect"]
    site.wait(
        "the pods serve the renewed certificate",
        lambda: all(renewed in attempt(*connect, f"{pod.address}:8883").stdout for pod in site.pods.values()),
    )
    site.verify_messages()


def manifest(site: Deployment) -> None:
    """The plain manifest, through a lost volume, a power failure of all pods, and the move to the chart and to TLS."""
    follow("Certificates without cert-manager")
    follow("Install without Helm")
    site.await_pods(3, [])
    site.record_formation()
    site.start_device()
    site.lose_volume()
    old = list(site.pods.values())
    for pod in old:
        pod.kill()
        site.api.call(f"pods/{pod.name}", "DELETE")
    site.await_pods(3, old)
    site.verify_messages()
    follow("Move from the manifest")
    run("holdfast", "cert", "issue", "--dir", "ca", "--out", ".", "--node", 9, "--name", "holdfast")
    run("kubectl", "-n", "holdfast", "create", "secret", "tls", "holdfast-tls", "--cert=node-9.pem", "--key=node-9.key")
    site.roll(f"tls.enabled=true,tls.allowPlaintext=true,{FAST}", 3)
    site.use_tls(Path("ca/ca.pem").read_text())
    site.verify_messages()


def main(binary: Path, debian: Path, directory: Path, kubeconfig: Path, scenario: Path) -> None:
    os.chdir(directory)
    os.environ.update(KUBECONFIG=str(kubeconfig), HOME=str(directory), PATH=f"{binary.parent}:{os.environ['PATH']}")
    Path("deploy").symlink_to(REPOSITORY / "deploy")
    site = Deployment(Kubelet(ApiServer(kubeconfig), Network(debian, directory), binary))
    helm_addons.define_resources()
    follow("Create the secrets")
    run("kubectl", "label", "namespace", "holdfast", "pod-security.kubernetes.io/enforce=restricted")
    try:
        {"chart": chart, "manifest": manifest}[scenario.name](site)
    except AssertionError:
        for pod in site.pods.values():
            print(f"--- {pod.name}", *pod.log.read_text().splitlines()[-15:], sep="\n")
        raise


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
