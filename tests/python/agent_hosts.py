"""Hosts in network namespaces for agents.py: three production-mode nodes, two load hosts and a controller."""

import contextlib
import json
import os
import signal
import struct
import subprocess
import tempfile
from pathlib import Path

from polling import poll

NODES = ["host-1", "host-2", "host-3"]
LOADS = ["load-1", "load-2"]
ADDRESSES = {name: f"10.77.0.{n}" for n, name in enumerate([*NODES, *LOADS, "controller"], 1)}
AGENTS = ["--agents", "agents/controller.toml"]
TARGET = ["--url", "https://10.77.0.1:8443", *AGENTS]
CLOCK_OFFSET_MS = 90_000
TIMEOUT_SECS = 180

# Stands in for systemd on host-3. It runs in the directory of the test.
SYSTEMCTL = """#!/bin/sh
echo "$1" >>systemctl.log
pid=$(cat plant/node-3/data/node.pid)
[ -e "/proc/$pid/fd/0" ] || pid=0
case $1 in
show) echo "$pid" ;;
stop) [ "$pid" = 0 ] || kill "$pid" ;;
start) [ "$pid" != 0 ] || setsid -f agents/host-3/start.sh >/dev/null 2>&1 ;;
esac
"""


def run(*command):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE).stdout


def succeeds(command):
    return subprocess.run(command, check=False, capture_output=True).returncode == 0


def on(host, *command):
    return ["nsenter", f"--net=/run/netns/{host}", *command]


def wait(description, condition):
    poll(description, condition, TIMEOUT_SECS)


def script(path, text):
    Path(path).write_text(text)
    Path(path).chmod(0o755)


def kill_tree(pid):
    """Kills a process and its descendants so that none of them can clean up."""
    tree = [pid]
    for member in tree:
        with contextlib.suppress(ProcessLookupError):
            os.kill(member, signal.SIGSTOP)
        children = subprocess.run(["ps", "-o", "pid=", "--ppid", str(member)], check=False, stdout=subprocess.PIPE)
        tree += map(int, children.stdout.split())
    for member in reversed(tree):
        with contextlib.suppress(ProcessLookupError):
            os.kill(member, signal.SIGKILL)


class Command:
    """A running holdfast command."""

    def __init__(self, host, *arguments, env=None):
        descriptor, self.log = tempfile.mkstemp(prefix=f"{host}-", suffix=".log", dir=".")
        self.process = subprocess.Popen(on(host, "holdfast", *arguments), stdout=descriptor, stderr=descriptor, env=env)
        os.close(descriptor)

    def output(self):
        return Path(self.log).read_text()

    def wait_for(self, text):
        wait(f"{text!r} is printed", lambda: self.process.poll() is not None or text in self.output())
        assert text in self.output(), self.output()
        return self

    def expect(self, code, *texts):
        found = self.process.wait(TIMEOUT_SECS)
        assert found == code and all(text in self.output() for text in texts), f"exit {found}:\n{self.output()}"
        return self.output()


class Hosts:
    def __init__(self, program):
        assert os.getpid() == 1 and len(run("ip", "-o", "address").splitlines()) == 0, "requires new namespaces"
        shim = (Path(__file__).resolve().parents[2] / "chaos/clock/shim.c").read_text()
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        os.makedirs("/run/test/bin")
        os.chdir("/run/test")
        os.symlink(program, "bin/holdfast")
        script("bin/systemctl", SYSTEMCTL)
        os.environ.clear()
        os.environ.update(PATH="/run/test/bin:/usr/sbin:/usr/bin:/sbin:/bin", HOME="/run/test", TMPDIR="/run/test")
        self.agents = {}
        self.create_network()
        self.start_cluster()
        # The drills' clock library, applied to the agent of load-2.
        Path("clock.c").write_text(shim.replace('"node"', '"agent"'))
        run("cc", "-shared", "-fPIC", "-w", "-o", "clock.so", "clock.c", "-ldl")
        Path("load-2").write_bytes(struct.pack("q", CLOCK_OFFSET_MS))
        for name in NODES + LOADS:
            self.start_agent(name)
        self.wait_until_healthy()

    def create_network(self):
        run("ip", "link", "add", "name", "switch", "up", "type", "bridge")
        for host, address in ADDRESSES.items():
            run("ip", "netns", "add", host)
            run("ip", "link", "add", "name", host, "type", "veth", "peer", "name", "eth0", "netns", host)
            run("ip", "link", "set", host, "master", "switch", "up")
            run("ip", "-n", host, "address", "add", f"{address}/24", "dev", "eth0")
            for interface in ("eth0", "lo"):
                run("ip", "-n", host, "link", "set", interface, "up")

    def start_cluster(self):
        members = [f"--node={ADDRESSES[name]}" for name in NODES]
        run("holdfast", "cluster", "init", "--production", "--dir", "plant", "--shards", "3", *members)
        run("holdfast", "agent", "init", "--dir", "agents", *[f"--name={n}={ADDRESSES[n]}" for n in NODES + LOADS])
        settings = dict.fromkeys(LOADS, f"load = true\nload_targets = {[ADDRESSES[name] for name in NODES]}")
        for n, name in enumerate(NODES, 1):
            home = f"/run/test/plant/node-{n}"
            os.mkdir(f"{home}/data")
            run("mount", "-t", "tmpfs", "-o", "size=900m,mode=700", "tmpfs", f"{home}/data")
            start = f"HOLDFAST_CHAOS_ALLOW_DRILLS={str(n == 3).lower()} holdfast node --config {home}/node.toml"
            script(f"agents/{name}/start.sh", f"#!/bin/sh\nexec env -i PATH=$PATH {start} >>{home}.log 2>&1\n")
            subprocess.Popen(on(name, f"agents/{name}/start.sh"))
            node = "unit = 'holdfast'" if n == 3 else f"pid_file = '{home}/data/node.pid', start = ['./start.sh']"
            settings[name] = f"node = {{ {node} }}\nfaults = {['process.*', 'packet.*'] + ['disk.fill'] * (n == 2)}"
        for name, text in settings.items():
            with open(f"agents/{name}/agent.toml", "a") as file:
                file.write(text)
        os.environ.update(HOLDFAST_CA="plant/ca/ca.pem", HOLDFAST_TOKEN=Path("plant/token").read_text().strip())

    def start_agent(self, name):
        env = {"PATH": os.environ["PATH"]}
        if name == "load-2":
            env.update(LD_PRELOAD="/run/test/clock.so", HOLDFAST_DRILL_CLOCKS="/run/test")
        if name in self.agents:
            self.agents[name].wait(TIMEOUT_SECS)
        agent = Command(name, "agent", "run", "--config", f"agents/{name}/agent.toml", env=env)
        self.agents[name] = agent.wait_for("listening").process

    def wait_until_healthy(self):
        for name in NODES:
            command = on("controller", "holdfast", "status", "--url", f"https://{ADDRESSES[name]}:8443")
            wait(f"{name} is healthy", lambda c=command: succeeds(c))

    def wait_until_idle(self):
        def is_idle():
            agents = json.loads(run(*on("controller", "holdfast", "agent", "status", *AGENTS, "--output", "json")))
            keys = ("load_running", "controllers", "active", "unhealed")
            return not any(agent["status"][key] for agent in agents["agents"] for key in keys)

        wait("all agents are idle", is_idle)


@contextlib.contextmanager
def cut_off(host):
    """Drops the host's packets without closing any connection."""
    run("ip", "link", "set", host, "nomaster")
    yield
    run("ip", "link", "set", host, "master", "switch")
    for other in ADDRESSES:
        run("ip", "-n", other, "neighbour", "flush", "all")


def node_state(n):
    pid = Path(f"plant/node-{n}/data/node.pid").read_text().strip()
    try:
        state = Path(f"/proc/{pid or 0}/stat").read_text().rsplit(")", 1)[1].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return "down"
    return {"T": "paused", "Z": "down"}.get(state, "running")


def device_connections(host):
    return len(run(*on(host, "ss", "-Htn", "state", "established", "dport", "8883")).splitlines())


def packet_rules(host):
    return run(*on(host, "nft", "list", "ruleset")) + run(*on(host, "tc", "-s", "class", "show", "dev", "eth0"))
