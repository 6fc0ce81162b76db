"""Local clusters that are linked as stamps. Uses only the standard library, so that every SDK's environment has it."""

import json
import os
import signal
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from email.message import Message
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster
from polling import poll


@dataclass
class Response:
    status: int
    headers: Message
    body: Any


class Stamp(LocalCluster):
    def __init__(self, binary: str, directory: Path, port: int) -> None:
        self.name = directory.name
        super().__init__(binary, directory, port, {"HOLDFAST_STAMP_NAME": self.name})

    def result(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "--output", "json"))

    def create(self, nodes: int = 1, shards: int = 4) -> None:
        self.up("--nodes", str(nodes), "--shards", str(shards), "--base-port", str(self.port))

    def signal(self, number: signal.Signals) -> None:
        for node in self.file()["nodes"]:
            os.kill(node["pid"], number)

    def scratch(self, name: str, text: str, encoding: str = "utf-8") -> str:
        path = self.directory.parent / name
        path.write_text(text, encoding)
        return str(path)

    def link(self, other: "Stamp") -> None:
        other.run("stamp", "link", "--invite-file", self.scratch("invite", self.run("stamp", "invite", other.name)))

    def replicate(self, tenant: str, to: "Stamp") -> None:
        self.run("tenant", "replicate", tenant, "--to", to.name, "--wait")

    def replication(self, tenant: str = "default") -> Any:
        return self.request("GET", f"/api/v1/tenants/{tenant}/replication")

    def send(self, method: str, path: str, body: object = None, token: str | None = None, tenant: str = "") -> Response:
        file = self.file()
        headers = {"Authorization": f"Bearer {token or file['token']}", "Content-Type": "application/json"}
        headers |= {"Holdfast-Tenant": tenant} if tenant else {}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{file['nodes'][0]['http']}{path}", data, headers, method=method)
        try:
            response = urllib.request.urlopen(request, timeout=60)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            text = response.read().decode()
            is_json = "json" in response.headers.get("Content-Type", "")
            return Response(response.status, response.headers, json.loads(text) if is_json else text)

    def request(self, method: str, path: str, body: object = None, tenant: str = "") -> Any:
        response = self.send(method, path, body, tenant=tenant)
        assert response.status < 300, (method, path, response.status, response.body)
        return response.body

    def is_ready(self, tenant: str) -> bool:
        try:
            return self.send("GET", f"/readyz?tenant={tenant}").status == 200
        except OSError:
            return False

    def await_leader(self) -> int:
        """The leader of the first shard."""
        return int(poll("a leader", lambda: self.request("GET", "/api/v1/cluster")["shards"][0]["leader"], 60))

    def metric(self, name: str) -> float:
        lines = self.request("GET", "/metrics").splitlines()
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith((f"{name} ", f"{name}{{")))

    def telemetry(self, device: str, tenant: str = "") -> list[Any]:
        items = self.request("GET", f"/api/v1/devices/{device}/telemetry?limit=1000", tenant=tenant)["items"]
        return [item["body"] for item in items]


def run_scenario(scenarios: Sequence[Callable[[Stamp, Stamp], None]], arguments: list[str]) -> None:
    """`arguments` are SCENARIO BINARY DIRECTORY BASE_PORT."""
    name, binary, directory, port = arguments
    eu, us = Stamp(binary, Path(directory, "eu"), int(port)), Stamp(binary, Path(directory, "us"), int(port) + 30)
    try:
        {scenario.__name__: scenario for scenario in scenarios}[name](eu, us)
    finally:
        eu.down()
        us.down()
