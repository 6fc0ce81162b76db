"""A local cluster with an archive, and an independent reader of that archive."""

import json
import urllib.request
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster

Message = tuple[str, int, bytes]


class ArchiveCluster(LocalCluster):
    def __init__(self, binary: str, directory: Path, port: int, environment: dict[str, str]) -> None:
        super().__init__(binary, directory, port, environment)
        self.acknowledged: list[Message] = []

    def create(self, nodes: int, *options: str) -> None:
        self.up("--nodes", str(nodes), "--shards", "4", "--base-port", str(self.port), *options)

    def request(self, method: str, path: str, body: bytes | None = None, node: int = 1, **headers: str) -> Any:
        file = self.file()
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers |= {"Authorization": f"Bearer {file['token']}", "Content-Type": "application/json"}
        url = f"http://{file['nodes'][node - 1]['http']}{path}"
        with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=90) as response:
            return json.load(response)

    def register(self, *devices: str) -> None:
        for device in devices:
            self.request("PUT", f"/api/v1/devices/{device}", b"{}")

    def send(self, device: str, payload: bytes, node: int = 1, **headers: str) -> None:
        response = self.request("POST", f"/api/v1/devices/{device}/telemetry", payload, node, **headers)
        self.acknowledged.append((device, response["seq"], payload))

    def status(self) -> Any:
        return self.request("GET", "/api/v1/archive")

    def sql(self, query: str) -> Any:
        return self.request("POST", "/api/v1/sql", json.dumps({"query": query}).encode())["rows"]

    def archived(self, properties: dict[str, str] | None = None) -> list[Message]:
        """Reads the files with PyIceberg."""
        location = self.request("GET", "/iceberg/v1/namespaces/default/tables/telemetry")["metadata-location"]
        from pyiceberg.table import StaticTable  # The import takes seconds, and most scenarios do not need it.

        rows = StaticTable.from_metadata(location, properties or {}).scan().to_arrow().to_pylist()
        return sorted((row["device"], row["seq"], row["payload"]) for row in rows)

    def assert_complete(self, properties: dict[str, str] | None = None) -> None:
        """SQL and the files both have each acknowledged message exactly once."""
        expected = sorted(self.acknowledged)
        assert self.sql("SELECT device, seq FROM telemetry ORDER BY 1, 2") == [[d, seq] for d, seq, _ in expected]
        self.run("archive", "flush")
        self.run("archive", "compact")
        assert self.archived(properties) == expected
        self.run("archive", "verify")
