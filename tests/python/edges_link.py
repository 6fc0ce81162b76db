"""The uplink of edges: its traffic, copies, earlier releases and many sites.

Usage: edges_link.py SCENARIO BINARY DIRECTORY BASE_PORT
"""

import contextlib
import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from edges import Device
from polling import eventually, poll
from stamp_cluster import Stamp, run_scenario

IDLE_BYTES_PER_DAY_MAX = 3_000_000
# IPv4 and TCP with timestamps.
HEADER_BYTES = 52
SEGMENT_BYTES = 1400


class MeteredRelay:
    """Counts bytes as a carrier would, with one ACK per segment. Like a proxy, it closes idle connections."""

    def __init__(self, target: int) -> None:
        self.target, self.is_plugged, self.dials = target, True, 0
        self.charges: list[tuple[float, int]] = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"https://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.relay, args=(self.listener.accept()[0],), daemon=True).start()

    def charge(self, payload: int, packets: int) -> None:
        self.charges.append((time.monotonic(), payload + packets * HEADER_BYTES))

    def relay(self, near: socket.socket) -> None:
        self.dials += 1
        self.charge(0, 3)
        with contextlib.suppress(OSError), near, socket.create_connection(("127.0.0.1", self.target)) as far:
            while self.is_plugged and time.monotonic() - self.charges[-1][0] < 60:
                for source in select.select([near, far], [], [], 0.1)[0]:
                    if not (data := source.recv(65536)):
                        raise ConnectionResetError
                    self.charge(len(data), 2 * -(-len(data) // SEGMENT_BYTES))
                    (far if source is near else near).sendall(data)
        self.charge(0, 4)

    def bytes_since(self, start: float, secs: float = float("inf")) -> int:
        return sum(size for at, size in self.charges if start <= at < start + secs)

    def worst_minute_since(self, start: float) -> int:
        return max((self.bytes_since(at, 60) for at, _ in self.charges if at >= start), default=0)


class Edge(Stamp):
    def __init__(self, cloud: Stamp, name: str, port: int, binary: str = "") -> None:
        super().__init__(binary or cloud.binary, cloud.directory.with_name(name), port)
        self.cloud, self.config = cloud, self.directory / "node-1" / "node.toml"
        self.path = f"/api/v1/edges/{name}"

    def enroll(self, urls: list[str], *options: str) -> None:
        token = self.scratch(f"{self.name}.token", self.cloud.run("edge", "create", self.name, "--replace"))
        self.run("edge", "init", "--upstream", ",".join(urls), "--token-file", token, *options)

    def start(self, urls: list[str], settings: str = "") -> None:
        self.enroll(urls, "--base-port", str(self.port))
        self.config.write_text(self.config.read_text() + settings)
        self.up()

    def add(self, device: str) -> Any:
        """Returns the device's key."""
        self.cloud.request("PUT", f"/api/v1/devices/{device}", {})
        key = self.cloud.request("PUT", f"/api/v1/devices/{device}/credentials", {"type": "keys"})["primary_key"]
        self.cloud.request("PATCH", f"/api/v1/devices/{device}", {"gateway": self.name})
        eventually(f"the edge has {device}", lambda: self.send("GET", f"/api/v1/devices/{device}").status == 200)
        return key

    def local(self) -> Any:
        return self.request("GET", self.path)

    def upstream(self) -> Any:
        return self.cloud.request("GET", self.path)

    def settle(self, timeout: float = 120) -> None:
        def is_settled() -> bool:
            status = self.local()
            return bool(status["connected"] and status["synchronized"] and not status["backlog"]["messages"])

        poll(f"{self.name} catches up", is_settled, timeout)

    def store(self, device: str, bodies: list[Any]) -> None:
        for first in range(0, len(bodies), 100):
            items = [{"body": body} for body in bodies[first : first + 100]]
            self.request("POST", f"/api/v1/devices/{device}/telemetry/batch?timeout_ms=30000", items)

    def resident_mib(self) -> float:
        pages = Path(f"/proc/{self.file()['nodes'][0]['pid']}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE") / (1 << 20)


@contextlib.contextmanager
def running(*edges: Edge) -> Iterator[None]:
    try:
        yield
    finally:
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(Edge.down, edges))


def urls_of(cloud: Stamp) -> list[str]:
    return [f"https://{node['https']}" for node in cloud.file()["nodes"]]


def relay_to(cloud: Stamp, node: int = 0) -> MeteredRelay:
    return MeteredRelay(int(urls_of(cloud)[node].rsplit(":", 1)[1]))


def history(cloud: Stamp, device: str) -> list[Any]:
    items: list[Any] = []
    while True:
        after = items[-1]["seq"] if items else 0
        page = cloud.request("GET", f"/api/v1/devices/{device}/telemetry?limit=1000&after_seq={after}")["items"]
        if not page:
            return [item["body"] for item in items]
        items += page


def can_call(cloud: Stamp, device: str) -> bool:
    return cloud.send("POST", f"/api/v1/devices/{device}/methods/echo", {"payload": 1}).status == 200


def metered(cloud: Stamp, spare: Stamp) -> None:
    cloud.create()
    edge, relay = Edge(cloud, "plant", spare.port), relay_to(cloud)
    with running(edge):
        edge.start([relay.url])
        edge.add("pump")
        relay.is_plugged = False
        eventually("both sides notice", lambda: not edge.local()["connected"] and not edge.upstream()["connected"])
        readings = [{"n": n, "temperature": 20 + n % 7, "state": "running normally " * 20} for n in range(1000)]
        edge.store("pump", readings)
        relay.is_plugged, plugged_at = True, time.monotonic()
        edge.settle()
        assert history(cloud, "pump") == readings
        assert relay.bytes_since(plugged_at) < len(json.dumps(readings)) / 4

        # Each comparison offers the parked records of a former device, but only the first.
        edge.add("retired")
        relay.is_plugged = False
        eventually("the edge notices", lambda: not edge.local()["connected"])
        edge.store("retired", [os.urandom(300).hex() for _ in range(1000)])
        cloud.request("DELETE", "/api/v1/devices/retired")
        relay.is_plugged = True
        eventually("the records are parked", lambda: edge.local()["parked"] == 1000)
        cloud.run("edge", "replay", "plant")
        offered_at = time.monotonic()
        cloud.run("edge", "replay", "plant")
        assert relay.bytes_since(offered_at) < 20_000
        cloud.run("edge", "replay", "plant", "--discard")

        # A refused edge waits on its connection, and returns without an operator on site.
        cloud.request("PATCH", "/api/v1/devices/plant", {"status": "disabled"})
        eventually("the edge is denied", lambda: edge.local()["state"] == "denied")
        dials = relay.dials
        cloud.request("PATCH", "/api/v1/devices/plant", {"status": "enabled"})
        edge.settle()
        assert relay.dials == dials
        cloud.run("edge", "revoke", "plant")
        eventually("the edge is denied", lambda: edge.local()["state"] == "denied")
        edge.enroll([relay.url])
        cloud.run("edge", "status", "--wait", "60s")


def clone(original: Edge, port: int, url: str) -> Edge:
    """Another machine with a copy of the stopped edge's disk."""
    copy = Edge(original.cloud, "copy", port)
    copy.path = original.path
    shutil.copytree(original.directory, copy.directory, ignore=shutil.ignore_patterns("*reserve*"))

    def moved(found: re.Match[str]) -> str:
        offset = int(found[0]) - original.port
        return str(port + offset) if 0 <= offset < 10 else found[0]

    for file in (copy.config, copy.directory / "cluster.json"):
        text = file.read_text().replace(str(original.directory), str(copy.directory))
        text = re.sub(r"(?m)^upstream = .*", f'upstream = "{url}"', text)
        file.write_text(re.sub(r"\b\d{5}\b", moved, text))
    return copy


def cloned_card(cloud: Stamp, spare: Stamp) -> None:
    cloud.create(nodes=3)
    edge, relay = Edge(cloud, "plant", spare.port), relay_to(cloud, 1)
    with running(edge):
        edge.start([relay.url])
        key = edge.add("pump")
        edge.down()
        copy = clone(edge, spare.port + 10, urls_of(cloud)[0])
        with running(copy):
            edge.up()
            edge.settle()
            edge.signal(signal.SIGKILL)
            edge.up()
            edge.settle()
            assert edge.upstream()["problems"] == []
            Device(edge, "pump", key)
            eventually("methods work", lambda: can_call(cloud, "pump"))

            copy.up()
            copy.store("pump", ["copy"])
            edge.store("pump", ["original"])
            eventually("upstream reports the copy", lambda: "cloned card" in str(edge.upstream()["problems"]))
            eventually("the metric shows it", lambda: cloud.metric("holdfast_edge_copy_polls_total"))
            assert copy.local()["state"] == "denied" and "cloned card" in str(copy.local()["problems"])
            assert all(can_call(cloud, "pump") for _ in range(16))
            edge.settle()
            assert history(cloud, "pump") == ["original"]

            edge.down()
            copy.settle()
            assert history(cloud, "pump") == ["original", "copy"]
            edge.up()
            edge.settle()
            eventually("the original prevails", lambda: copy.local()["state"] == "denied")
            edge.enroll([relay.url])
            eventually("a new key ends the problem", lambda: edge.upstream()["problems"] == [])


def idle(cloud: Stamp, spare: Stamp) -> None:
    """Measures each minute after the first. IDLE_MINUTES=17 includes the periodic comparisons with upstream."""
    cloud.create(shards=2)
    names = ("idle", "agent", "problem", "revoked", "disabled", "deleted")
    first_port = int(os.environ.get("EDGE_PORTS", spare.port))
    edges = {name: Edge(cloud, name, first_port + 10 * number) for number, name in enumerate(names)}
    relays = {name: relay_to(cloud) for name in names}
    with running(*edges.values()), contextlib.ExitStack() as processes:
        cloud.request("PUT", "/api/v1/rules/hot", {"run_at": "edge", "raise": "body.t > 80"})
        for name, edge in edges.items():
            edge.start([relays[name].url], "[artifacts]\nbytes_max = 1000000\n" * (name == "problem"))
            edge.settle()
        Device(edges["idle"], "pump", edges["idle"].add("pump"))
        image = cloud.directory.with_name("image.bin")
        image.write_bytes(os.urandom(2 << 20))
        too_large = {"sha256": cloud.run("artifact", "create", str(image)).strip().removeprefix("sha256:")}
        cloud.request("PATCH", "/api/v1/devices/problem/twin", {"desired": {"model_file": too_large}})
        eventually("the download fails", lambda: edges["problem"].upstream()["problems"])
        agent = subprocess.Popen([cloud.binary, "edge", "agent", "--same-user", "--dir", edges["agent"].directory])
        processes.callback(agent.wait)
        processes.callback(agent.terminate)
        cloud.request("PATCH", "/api/v1/devices/agent/twin", {"desired": {"modules": {"unsigned": {}}}})
        cloud.request("PATCH", "/api/v1/devices/disabled", {"status": "disabled"})
        for command, name in (("revoke", "revoked"), ("revoke", "deleted"), ("delete", "deleted")):
            cloud.run("edge", command, name)

        start = time.monotonic() + 60
        time.sleep(60 * int(os.environ.get("IDLE_MINUTES", "3")))
        per_day = {name: relay.worst_minute_since(start) * 1440 for name, relay in relays.items()}
        for name, edge in edges.items():
            print(f"{name}: {per_day[name] / 1e6:.2f} MB a day in the worst minute, {edge.resident_mib():.1f} MiB")
        assert max(per_day.values()) <= IDLE_BYTES_PER_DAY_MAX
        assert relays["idle"].dials <= 2

        # None of these waits for the end of a poll.
        assert can_call(cloud, "pump")
        cloud.run("edge", "status", "agent", "--wait", "5s")
        edges["idle"].run("edge", "status", "--wait", "5s")
        cloud.request("PATCH", "/api/v1/devices/disabled", {"status": "enabled"})
        edges["disabled"].settle(10)
        for name in ("revoked", "deleted"):
            edges[name].enroll([relays[name].url])
            edges[name].settle(10)


def fleet(cloud: Stamp, spare: Stamp) -> None:
    """EDGES sites reconnect at once with BACKLOG messages each, and one of three nodes is killed meanwhile."""
    count, backlog = int(os.environ.get("EDGES", "3")), int(os.environ.get("BACKLOG", "2000"))
    cloud.create(nodes=3)
    first_port, urls = int(os.environ.get("EDGE_PORTS", spare.port)), urls_of(cloud)
    edges = [Edge(cloud, f"site-{number}", first_port + 10 * number) for number in range(count)]
    readings = [{"n": number, "log": f"{number:064}"} for number in range(backlog // 4)]
    devices = {edge: [f"{edge.name}-{number}" for number in range(4)] for edge in edges}

    def start(number: int, edge: Edge) -> None:
        # The rate makes each upload last about 10 s.
        edge.start(urls[number % 3 :] + urls[: number % 3], f'rate_bytes = "{max(backlog * 12, 1024)}B"\n')
        for device in devices[edge]:
            edge.add(device)

    def fill(edge: Edge) -> None:
        for device in devices[edge]:
            edge.store(device, readings)

    with running(*edges), ThreadPoolExecutor(4) as pool:
        list(pool.map(start, range(count), edges))
        cloud.down()
        list(pool.map(fill, edges))
        for edge in edges:
            edge.signal(signal.SIGSTOP)
        try:
            cloud.up()
        finally:
            for edge in edges:
                edge.signal(signal.SIGCONT)
        started = time.monotonic()
        # Every third edge prefers the node that is killed.
        eventually("uploads are under way", lambda: any(edge.local()["uploaded"] for edge in edges[1::3]))
        os.kill(cloud.file()["nodes"][1]["pid"], signal.SIGKILL)
        unsent = sum(edge.local()["backlog"]["messages"] for edge in edges)
        assert unsent, "the node was killed too late"
        for edge in edges:
            edge.settle(600)
        secs = time.monotonic() - started
        for edge in edges:
            status = edge.upstream()
            assert (status["dropped"], status["rejected"]) == (0, 0) and "cloned" not in str(status["problems"])
            for device in devices[edge]:
                assert history(cloud, device) == readings, device
        print(f"{count} edges uploaded {count * 4 * len(readings)} messages in {secs:.0f} s; {unsent} after the kill")


def released_edge(cloud: Stamp, spare: Stamp) -> None:
    """An edge of the previous release works with this upstream, and keeps its backlog when it is upgraded."""
    cloud.create()
    edge, relay = Edge(cloud, "plant", spare.port, os.environ["HOLDFAST_RELEASED_BIN"]), relay_to(cloud)
    with running(edge):
        edge.start([relay.url])
        action = {"twin": {"desired": {"valve": "closed"}}}
        cloud.request("PUT", "/api/v1/rules/hot", {"run_at": "edge", "raise": "body.t > 80", "then": [action]})
        key = edge.add("pump")
        pump = Device(edge, "pump", key)
        eventually("methods work", lambda: can_call(cloud, "pump"))
        cloud.request("PATCH", "/api/v1/devices/pump/twin", {"desired": {"rpm": 2}})
        cloud.request("POST", "/api/v1/devices/pump/messages", {"payload": 7})
        eventually("changes arrive", lambda: pump.of("twin") and pump.of("messages") == [7])
        pump.publish("twin/reported/1", {"rpm": 2})
        edge.store("pump", list(range(200)))
        edge.signal(signal.SIGKILL)
        edge.up()
        cloud.run("edge", "status", "--wait", "60s")
        assert history(cloud, "pump") == list(range(200))

        relay.is_plugged = False
        eventually("the edge notices", lambda: not edge.local()["connected"])
        edge.store("pump", [*range(200, 400), {"t": 90}])
        eventually("the rule acts", lambda: edge.request("GET", "/api/v1/devices/pump/twin")["desired"].get("valve"))
        edge.signal(signal.SIGKILL)
        edge.binary = cloud.binary
        edge.up()
        edge.store("pump", [400])
        relay.is_plugged = True
        cloud.run("edge", "status", "--wait", "60s")
        assert history(cloud, "pump") == [*range(400), {"t": 90}, 400]
        twin, status = cloud.request("GET", "/api/v1/devices/pump/twin"), edge.upstream()
        assert (twin["desired"], twin["reported"]) == ({"rpm": 2, "valve": "closed"}, {"rpm": 2})
        assert status["rejected"] == 0 and "cloned" not in str(status["problems"])
        assert Device(edge, "pump", key).is_accepted

        # A rollback and a second upgrade are not a copy.
        for binary in (os.environ["HOLDFAST_RELEASED_BIN"], cloud.binary):
            edge.down()
            edge.binary = binary
            edge.up()
            edge.settle()
        assert "cloned" not in str(edge.upstream()["problems"])

        # A refused record does not stop its queue while the upgrade is unfinished.
        edge.add("retired")
        relay.is_plugged = False
        eventually("the edge notices", lambda: not edge.local()["connected"])
        edge.store("retired", [1])
        cloud.request("DELETE", "/api/v1/devices/retired")
        relay.is_plugged = True
        eventually("the record is parked", lambda: edge.local()["parked"] == 1)
        edge.settle()


def released_upstream(cloud: Stamp, spare: Stamp) -> None:
    """An edge that was upgraded too early works with the previous release, and while that is being upgraded."""
    edge = Edge(cloud, "plant", spare.port)
    cloud.binary = os.environ["HOLDFAST_RELEASED_BIN"]
    cloud.create()

    def check(count: int) -> None:
        edge.store("pump", list(range(count - 100, count)))
        cloud.run("edge", "status", "--wait", "60s")
        assert history(cloud, "pump") == list(range(count))
        eventually("methods work", lambda: can_call(cloud, "pump"))

    with running(edge):
        edge.start(urls_of(cloud))
        Device(edge, "pump", edge.add("pump"))
        check(100)
        cloud.down()
        cloud.binary = edge.binary
        cloud.up()
        check(200)
        eventually("the upgrade", lambda: cloud.send("POST", "/api/v1/cluster/level").body.get("level", 0) >= 3)
        check(300)


def upgrade_in_outage(cloud: Stamp, spare: Stamp) -> None:
    """An edit does not undo the action of a rule that the previous release has sent."""
    binary, cloud.binary = cloud.binary, os.environ["HOLDFAST_RELEASED_BIN"]
    cloud.create()
    edge, relay, twin = Edge(cloud, "ship", spare.port), relay_to(cloud), "/api/v1/devices/pump/twin"

    def put_rule(**desired: str) -> None:
        rule = {"run_at": "edge", "raise": "body.t > 80", "then": [{"twin": {"desired": desired}}]}
        cloud.request("PUT", "/api/v1/rules/hot", rule)

    with running(edge):
        edge.start([relay.url])
        put_rule(valve="closed")
        edge.add("pump")
        edge.store("pump", [{"t": 20}])
        edge.settle()
        relay.is_plugged = False
        cloud.down()
        cloud.binary = binary
        cloud.up()
        version = cloud.request("GET", "/api/v1/devices/ship")["version"]
        eventually("the upgrade", lambda: cloud.send("POST", "/api/v1/cluster/level").body.get("level", 0) >= 3)
        eventually("the rules are recorded", lambda: cloud.request("GET", "/api/v1/devices/ship")["version"] > version)
        edge.store("pump", [{"t": 90}])
        eventually("the rule acts", lambda: edge.request("GET", twin)["desired"])
        put_rule(valve="closed", fan="on")
        relay.is_plugged = True
        edge.settle()
        assert cloud.request("GET", twin)["desired"] == edge.request("GET", twin)["desired"] == {"valve": "closed"}


if __name__ == "__main__":
    run_scenario([metered, cloned_card, idle, fleet, released_edge, released_upstream, upgrade_in_outage], sys.argv[1:])
