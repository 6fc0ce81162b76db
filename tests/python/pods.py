"""Runs the pods of deploy/kubernetes/holdfast.yaml on this machine, without Kubernetes.

Usage: unshare --net --mount pods.py MANIFEST HOLDFAST     (as root)

Each pod gets its command, environment, configuration, secrets, volume, user, hooks and probes from the
manifest. A hosts file resolves pod names to their current addresses. The pods then restart with new
addresses: one after a kill, and all together after a power failure. Finally a fourth pod joins.
Exits with code 0 if no acknowledged data was lost and every pod became ready again.
"""

import base64
import os
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import time

import yaml

TIMEOUT = 120
BRIDGE = "pods"


def run(*command, **options):
    return subprocess.run(command, check=True, **options)


class Pod:
    """One pod of the StatefulSet. It gets a new address on every restart."""

    def __init__(self, world, ordinal):
        self.world, self.ordinal = world, ordinal
        self.name = f"holdfast-{ordinal}"
        self.dir = os.path.join(world.dir, self.name)
        self.process = self.address = None
        self.is_known = False
        os.makedirs(os.path.join(self.dir, "data"))
        os.chmod(self.dir, 0o755)
        shutil.copytree("/etc", os.path.join(self.dir, "etc"), symlinks=True, ignore_dangling_symlinks=True)
        etc = os.path.join(self.dir, "etc", "holdfast")
        os.makedirs(etc, exist_ok=True)
        for name, text in world.config.items():
            with open(os.path.join(etc, name), "w", encoding="utf-8") as file:
                file.write(text)
        os.chown(os.path.join(self.dir, "data"), world.user, world.user)

    def start(self):
        self.address = self.world.next_address()
        space, near = self.name, f"v{self.ordinal}"
        run("ip", "netns", "add", space)
        run("ip", "link", "add", near, "type", "veth", "peer", "name", "eth0", "netns", space)
        run("ip", "link", "set", near, "master", BRIDGE, "up")
        run("ip", "-n", space, "address", "add", self.address + "/16", "dev", "eth0")
        run("ip", "-n", space, "link", "set", "eth0", "up")
        run("ip", "-n", space, "link", "set", "lo", "up")
        for container in self.world.first:
            run(*container["command"], env={"PATH": self.world.bin}, stdout=subprocess.DEVNULL)
        # Otherwise the kubelet withholds the address until the postStart hook finishes, which waits for other pods.
        self.is_known = bool(self.world.first)
        self.world.write_hosts()
        user = self.world.user
        script = "\n".join(
            [
                "set -e",
                "mount --make-rprivate /",
                f"mount --bind {self.dir}/etc /etc",
                f"mount --bind {self.world.hosts} /etc/hosts",
                "mount -t tmpfs tmpfs /run",
                "mkdir -p /run/secrets",
                f"mount --bind {self.world.secrets} /run/secrets",
                "mount -t tmpfs tmpfs /var/lib",
                "mkdir /var/lib/holdfast",
                f"mount --bind {self.dir}/data /var/lib/holdfast",
                f"echo $$ > {self.dir}/pid",
                f'exec setpriv --reuid {user} --regid {user} --clear-groups --no-new-privs -- "$@"',
            ]
        )
        container = self.world.container
        command = ["ip", "netns", "exec", space, "unshare", "--mount", "sh", "-c", script, "pod"]
        command += container["command"] + container["args"]
        with open(os.path.join(self.dir, "log"), "a", encoding="utf-8") as log:
            self.process = subprocess.Popen(command, env=self.environment(), stdout=log, stderr=log)

    def environment(self):
        env = {"PATH": self.world.bin + ":/usr/sbin:/usr/bin:/sbin:/bin"}
        for entry in self.world.container["env"]:
            if "value" in entry:
                env[entry["name"]] = entry["value"]
            elif "fieldRef" in entry["valueFrom"]:
                path = entry["valueFrom"]["fieldRef"]["fieldPath"]
                # As on hosts without a zone, the pod has no zone label.
                fields = {"metadata.name": self.name, "metadata.labels['topology.kubernetes.io/zone']": ""}
                env[entry["name"]] = fields[path]
            else:
                wanted = entry["valueFrom"]["secretKeyRef"]
                with open(os.path.join(self.world.secrets, wanted["name"], wanted["key"]), encoding="utf-8") as file:
                    env[entry["name"]] = file.read().strip()
        return env

    def inside(self, command):
        """Runs a command like `kubectl exec` and returns its exit code and output."""
        with open(os.path.join(self.dir, "pid"), encoding="utf-8") as file:
            pid = file.read().strip()
        enter = ["nsenter", "--target", pid, "--net", "--mount", "--"]
        ended = subprocess.run(enter + command, env=self.environment(), capture_output=True, text=True, check=False)
        return ended.returncode, ended.stdout + ended.stderr

    def hook(self, name):
        code, printed = self.inside(self.world.container["lifecycle"][name]["exec"]["command"])
        assert code == 0, f"{name} of {self.name}: {printed}"

    def wait_ready(self):
        probe = self.world.container["readinessProbe"]["exec"]["command"]
        end = time.monotonic() + TIMEOUT
        printed = ""
        while time.monotonic() < end:
            assert self.process.poll() is None, f"{self.name} ended with {self.process.returncode}"
            if os.path.exists(os.path.join(self.dir, "pid")):
                code, printed = self.inside(probe)
                if code == 0:
                    return
            time.sleep(0.2)
        raise AssertionError(f"{self.name} is not ready: {printed}")

    def kill(self):
        """Kills the pod and removes its network at the same time."""
        self.process.kill()
        self.process.wait()
        os.remove(os.path.join(self.dir, "pid"))
        run("ip", "netns", "delete", self.name)
        self.address = None
        self.world.write_hosts()


class PodEnvironment:
    def __init__(self, manifest, program, directory):
        self.dir, self.last, self.pods = directory, 1, []
        with open(manifest, encoding="utf-8") as file:
            text = file.read()
        documents = {(d["kind"], d["metadata"]["name"]): d for d in yaml.safe_load_all(text)}
        self.config = documents["ConfigMap", "holdfast"]["data"]
        spec = documents["StatefulSet", "holdfast"]["spec"]["template"]["spec"]
        [self.container] = spec["containers"]
        self.first = spec.get("initContainers", [])
        self.user = spec["securityContext"]["runAsUser"]
        self.peers = documents["StatefulSet", "holdfast"]["spec"]["serviceName"]
        os.chmod(directory, 0o755)
        self.bin = os.path.join(directory, "bin")
        os.makedirs(self.bin)
        shutil.copy(program, os.path.join(self.bin, "holdfast"))
        self.hosts = os.path.join(directory, "hosts")
        self.write_hosts()
        self.make_secrets(text)
        # Network namespaces are stored here, and disappear with this process's mount namespace.
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", BRIDGE, "type", "bridge")
        run("ip", "link", "set", BRIDGE, "up")

    def make_secrets(self, text):
        """Creates the secrets with the commands in the manifest's header."""
        self.secrets = os.path.join(self.dir, "secrets")
        own = os.path.join(self.secrets, "holdfast")
        os.makedirs(own)
        random = {
            "operator-token": secrets.token_hex(24),
            "cluster-secret": secrets.token_hex(32),
            "root-key": base64.b64encode(secrets.token_bytes(32)).decode(),
        }
        assert all(f"--from-literal={key}=" in text for key in random)
        for key, value in random.items():
            with open(os.path.join(own, key), "w", encoding="utf-8") as file:
                file.write(value)
        lines = [line.lstrip("# ") for line in text.splitlines() if line.startswith("#")]
        made = [re.sub(r"\s# .*", "", line) for line in lines if line.startswith(("holdfast cert", "for n in"))]
        assert len(made) == 2, made
        env = {"PATH": self.bin + ":/usr/bin:/bin"}
        script = "set -e\n" + "\n".join(made).replace("1 2 3;", "1 2 3 4;")
        run("sh", "-c", script, cwd=self.dir, env=env, stdout=subprocess.DEVNULL)
        shutil.copytree(os.path.join(self.dir, "ca"), os.path.join(self.secrets, "holdfast-peers"))
        for below, _, files in os.walk(self.secrets):
            os.chmod(below, 0o755)
            for name in files:
                os.chown(os.path.join(below, name), 0, self.user)
                os.chmod(os.path.join(below, name), 0o440)

    def next_address(self):
        self.last += 1
        return f"10.77.0.{self.last}"

    def write_hosts(self):
        """Simulates the cluster's DNS. The hosts file is written in place because pods have it mounted."""
        there = [pod for pod in self.pods if pod.address and pod.is_known]
        lines = ["127.0.0.1 localhost"]
        lines += [f"{pod.address} {pod.name}.{self.peers}" for pod in there]
        lines += [f"{pod.address} holdfast" for pod in there]
        with open(self.hosts, "w", encoding="utf-8") as file:
            file.write("\n".join(lines) + "\n")

    def start(self, pods):
        for pod in pods:
            pod.start()
        for pod in pods:
            pod.wait_ready()
            pod.hook("postStart")


def send(pod, device, count):
    """Queues messages through a pod until each is acknowledged."""
    for number in range(count):
        message = ["holdfast", "device", "send", device, "--payload", str(number), "--message-id", f"m-{number}"]
        end = time.monotonic() + TIMEOUT
        while True:
            code, printed = pod.inside(message)
            if code == 0:
                break
            assert time.monotonic() < end, printed


def main(manifest, program):
    with tempfile.TemporaryDirectory(prefix="holdfast-pods-") as directory:
        world = PodEnvironment(manifest, program, directory)
        world.pods = [Pod(world, ordinal) for ordinal in range(3)]
        try:
            drive(world)
        except BaseException:
            for pod in world.pods:
                with open(os.path.join(pod.dir, "log"), encoding="utf-8") as log:
                    print("--- {}\n{}".format(pod.name, "".join(log.readlines()[-25:])), file=sys.stderr)
            raise
        finally:
            for pod in world.pods:
                if pod.address:
                    pod.kill()


def drive(world):
    began = time.monotonic()

    def progress(what):
        print(f"{time.monotonic() - began:5.1f} s  {what}", flush=True)

    first, second, third = world.pods
    world.start(world.pods)
    progress("three pods are ready")
    code, printed = first.inside(["holdfast", "device", "create", "lamp"])
    assert code == 0, printed
    send(second, "lamp", 5)

    third.kill()
    world.start([third])
    progress("one restarted at another address")
    send(third, "lamp", 6)

    for pod in world.pods:
        pod.kill()
    world.start(world.pods)
    progress("all restarted at other addresses")
    code, printed = second.inside(["holdfast", "device", "messages", "lamp", "list", "--output", "json"])
    assert code == 0 and all(f'"m-{n}"' in printed for n in range(6)), printed

    fourth = Pod(world, 3)
    world.pods.append(fourth)
    world.start([fourth])
    progress("a fourth joined")
    code, printed = fourth.inside(["holdfast", "cluster", "rebalance"])
    assert code == 0, printed
    first.hook("preStop")
    progress("replicas moved to it, and a node was drained")


if __name__ == "__main__":
    main(*sys.argv[1:])
