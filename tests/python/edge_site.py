"""An edge behind a proxy that can be unplugged. Uses only the standard library."""

import base64
import contextlib
import json
import select
import socket
import socketserver
import threading
from pathlib import Path
from typing import Any

from polling import eventually
from stamp_cluster import Stamp

NAME = "plant-7"


class Proxy:
    """A CONNECT proxy for loopback. With `port`, every connection goes there."""

    def __init__(self, credentials: str = "", port: int | None = None) -> None:
        self.is_plugged, self.downloaded = True, 0
        proxy = self

        class Handler(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                head = self.request.recv(4096)
                if base64.b64encode(credentials.encode()) not in head:
                    return self.request.sendall(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
                target = ("127.0.0.1", port or int(head.split()[1].split(b":")[1]))
                with contextlib.suppress(OSError), socket.create_connection(target) as node:
                    self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                    while proxy.is_plugged:
                        for source in select.select([node, self.request], [], [], 0.05)[0]:
                            if not (data := source.recv(65536)) or not proxy.is_plugged:
                                return
                            proxy.downloaded += len(data) if source is node else 0
                            (self.request if source is node else node).sendall(data)

        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
        server.daemon_threads = True
        self.port = server.server_address[1]
        threading.Thread(target=server.serve_forever, daemon=True).start()


class Site:
    """`cloud` must be running."""

    def __init__(
        self, cloud: Stamp, edge: Stamp, tenant: str = "default", others: tuple[Stamp, ...] = (), **settings: str
    ) -> None:
        self.cloud, self.edge, self.tenant, self.proxy = cloud, edge, tenant, Proxy("edge:p@ss")
        self.urls = ",".join(f"https://{node['https']}" for it in (cloud, *others) for node in it.file()["nodes"])
        self.token = self.run("edge", "create", NAME)
        self.init(
            self.token, "--base-port", str(edge.port), "--proxy", f"http://edge:p%40ss@127.0.0.1:{self.proxy.port}"
        )
        self.config = edge.directory / "node-1" / "node.toml"
        self.append("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        edge.up("--allow-drills")
        self.plug()

    def run(self, *arguments: str, code: int | None = 0) -> str:
        return self.cloud.run(*arguments, "--tenant", self.tenant, code=code)

    def api(self, method: str, path: str, body: object = None) -> Any:
        return self.cloud.request(method, f"/api/v1/{path}", body, self.tenant)

    def init(self, token: str, *options: str, code: int = 0) -> str:
        file = self.edge.scratch("edge-token", token, "utf-16")
        return self.edge.run("edge", "init", "--upstream", self.urls, "--token-file", file, *options, code=code)

    def append(self, text: str) -> None:
        self.config.write_text(self.config.read_text() + text)

    def status(self) -> Any:
        return self.api("GET", f"edges/{NAME}")

    def local(self) -> Any:
        return self.edge.request("GET", f"/api/v1/edges/{NAME}")

    def await_problem(self, text: str) -> None:
        eventually(f"the edge reports {text}", lambda: text in " ".join(self.local()["problems"]))

    def add(self, device: str, **twin: object) -> Any:
        """Returns the device's key."""
        self.api("PUT", f"devices/{device}", {})
        key = self.api("PUT", f"devices/{device}/credentials", {"type": "keys"})["primary_key"]
        if twin:
            self.api("PATCH", f"devices/{device}/twin", twin)
        self.run("device", "update", device, "--gateway", NAME)
        eventually(f"the edge has {device}", lambda: self.has(device))
        return key

    def has(self, device: str) -> bool:
        return self.edge.send("GET", f"/api/v1/devices/{device}").status == 200

    def unplug(self) -> None:
        self.proxy.is_plugged = False
        eventually("both sides notice", lambda: not self.local()["connected"] and not self.status()["connected"])

    def plug(self) -> None:
        self.proxy.is_plugged = True
        eventually(
            "the backlog is uploaded", lambda: (it := self.local())["connected"] and not it["backlog"]["messages"]
        )

    def store(self, device: str, bodies: list[Any], stream: str = "") -> int:
        """Sends telemetry to the edge, and returns the HTTP status."""
        items = [{"body": body, "stream": stream} for body in bodies]
        return self.edge.send("POST", f"/api/v1/devices/{device}/telemetry/batch?timeout_ms=5000", items).status

    def stored(self, device: str) -> list[Any]:
        return list(self.api("GET", f"devices/{device}/telemetry?limit=1000")["items"])

    def alarms(self) -> list[tuple[str, str]]:
        return sorted((alarm["rule"], alarm["device"]) for alarm in self.api("GET", "alarms")["items"])

    def start_job(self, device: str, action: object, **options: object) -> Any:
        return self.api("POST", "jobs", {"name": "test", "devices": [device], "do": action, **options})["id"]

    def await_job(self, job: str, state: str = "done") -> None:
        eventually("the job ends", lambda: self.api("GET", f"jobs/{job}")["state"] in ("ended", "stopped"))
        (execution,) = self.api("GET", f"jobs/{job}/devices")["items"]
        assert execution["state"] == state, execution

    def upload(self, file: Path) -> str:
        return self.run("artifact", "create", str(file)).strip()
