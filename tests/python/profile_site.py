"""A cluster and an edge in production mode, for devices with a profile. Uses only the standard library."""

import json
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from edge_site import NAME, Site
from polling import eventually
from stamp_cluster import Stamp

PRODUCTION = {"HOLDFAST_SECURITY_MODE": "production", "HOLDFAST_DEVICES_AUTO_REGISTER": "false"}
HOT = 90.5


@dataclass
class Registered:
    """A device, as the operator of the cluster sees it."""

    cloud: Stamp
    id: str
    secret: str = ""

    def api(self, method: str, path: str = "", body: object = None) -> Any:
        return self.cloud.request(method, f"/api/v1/devices/{quote(self.id, safe='')}{path}", body)

    def exists(self) -> bool:
        return self.cloud.send("GET", f"/api/v1/devices/{quote(self.id, safe='')}").status == 200

    def stored(self, stream: str) -> list[Any]:
        items = self.api("GET", "/telemetry?limit=1000")["items"] if self.exists() else []
        return [item for item in items if item.get("stream", "") == stream]

    def await_stored(self, stream: str, count: int = 1) -> list[Any]:
        eventually(f"{self.id} has {count} in {stream!r}", lambda: len(self.stored(stream)) >= count)
        items = self.stored(stream)
        assert len(items) == count, items
        return items

    def await_reported(self, key: str, value: object) -> None:
        eventually(f"{self.id} reports {key}", lambda: self.api("GET", "/twin")["reported"].get(key) == value)

    def await_connected(self, connected: bool) -> None:
        state = "connected" if connected else "disconnected"
        eventually(f"{self.id} is {state}", lambda: self.api("GET")["connection"]["state"] == state)

    def await_alarm(self) -> None:
        eventually(
            f"{self.id} has an alarm", lambda: f"'{self.id}'" in str(self.cloud.request("GET", "/api/v1/alarms"))
        )

    def desire(self, **patch: object) -> None:
        self.api("PATCH", "/twin", {"desired": patch})

    def send(self, name: str, payload: str) -> None:
        self.cloud.run("device", "send", self.id, "--payload", payload, *(["--name", name] if name else []))

    def send_twice(self, name: str, payload: str, count_received: Callable[[], int]) -> None:
        for _ in range(2):
            self.send(name, payload)
        eventually(f"{self.id} receives both commands", lambda: count_received() >= 2)
        assert count_received() == 2


@dataclass
class Place:
    """Where devices connect: the cluster or its edge."""

    cloud: Stamp
    node: Stamp

    @property
    def port(self) -> int:
        return int(self.node.file()["nodes"][0]["mqtts"].split(":")[1])

    @property
    def ca(self) -> str:
        return str(self.node.file()["ca"])

    def register(self, profile: str, *options: str, secret_option: str = "--password-file") -> Registered:
        device = Registered(self.cloud, f"{profile}-{secrets.token_hex(3)}", secrets.token_hex(16))
        secret = [secret_option, self.cloud.scratch(device.id, device.secret + "\r\n")] if secret_option else []
        self.cloud.run("device", "create", device.id, "--profile", profile, *secret)
        if options:
            self.cloud.run("device", "keys", device.id, *options)
        if self.node is not self.cloud:
            self.cloud.run("device", "update", device.id, "--gateway", NAME)
            path = f"/api/v1/devices/{device.id}"
            eventually(f"the edge has {device.id}", lambda: self.node.send("GET", path).status == 200)
        return device


def places(cloud: Stamp, edge: Stamp) -> list[Place]:
    """The cluster raises an alarm for a reading of `HOT`."""
    cloud.environment |= PRODUCTION
    edge.environment |= PRODUCTION
    cloud.create(shards=2)
    Site(cloud, edge)
    rule = {"raise": f"coalesce(body.temperature, body.value) = {HOT}"}
    cloud.run("rule", "put", cloud.scratch("hot.json", json.dumps(rule)))
    return [Place(cloud, cloud), Place(cloud, edge)]
