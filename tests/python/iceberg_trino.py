"""Runs a single Trino server on the loopback interface. TRINO_PREFIX is its conda environment."""

import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any


def write_properties(path: Path, properties: dict[str, str]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))


def request(url: str, body: bytes | None = None) -> Any:
    with urllib.request.urlopen(urllib.request.Request(url, body, {"X-Trino-User": "test"}), timeout=120) as response:
        return json.load(response)


def execute(url: str, query: str) -> list[Any]:
    page, rows = request(f"{url}/v1/statement", query.encode()), []
    while "nextUri" in page:
        page = request(page["nextUri"])
        rows += page.get("data", [])
    assert "error" not in page, (query, page["error"])
    return rows


def wait_until_ready(url: str, server: subprocess.Popen[bytes], log: Path) -> None:
    deadline = time.monotonic() + 400
    while server.poll() is None and time.monotonic() < deadline:
        with suppress(OSError):
            if not request(f"{url}/v1/info")["starting"]:
                return
        time.sleep(1)
    raise AssertionError(f"Trino failed to start: {log.read_text()[-5000:]}")


@contextmanager
def trino_server(directory: Path, port: int, catalog: dict[str, str]) -> Iterator[Callable[[str], list[Any]]]:
    """Yields a function that runs a query. The catalog is named `holdfast`."""
    prefix, url = Path(os.environ["TRINO_PREFIX"]), f"http://127.0.0.1:{port}"
    home, log = prefix / "opt/trino-server", directory / "server.log"
    config = {
        "node.environment": "test",
        "node.bind-ip": "127.0.0.1",
        "node.internal-address": "127.0.0.1",
        "http-server.http.port": str(port),
        "discovery.uri": url,
    }
    write_properties(directory / "etc/config.properties", config)
    write_properties(directory / "etc/catalog/holdfast.properties", catalog)
    (directory / "plugin").mkdir()
    (directory / "plugin/iceberg").symlink_to(home / "plugin/iceberg")
    options = ["-Xmx2G", "-XX:TieredStopAtLevel=1", "-Dconfig=etc/config.properties", "-cp", f"{home}/lib/*"]
    command = [str(prefix / "bin/java"), *options, "io.trino.server.TrinoServer"]
    with log.open("w") as output, subprocess.Popen(command, cwd=directory, stdout=output, stderr=output) as server:
        try:
            wait_until_ready(url, server, log)
            yield lambda query: execute(url, query)
        finally:
            server.kill()
