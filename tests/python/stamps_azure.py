"""Azure's unmodified SDK finds the active stamp. Usage: stamps_azure.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import base64
import hmac
import select
import socket
import socketserver
import sys
import threading
from pathlib import Path
from typing import Any

from azure.iot.device import IoTHubDeviceClient, ProvisioningDeviceClient, ProxyOptions
from polling import eventually
from stamp_cluster import Stamp, run_scenario

# The certificates of a local cluster have these two names.
TENANTS = {"localhost": "north", "127.0.0.1": "south"}
SCOPE = "0ne00000001"


def start_dns(stamps: list[Stamp]) -> ProxyOptions:
    """A CONNECT proxy that sends each host name to the stamp whose readiness check passes, as DNS failover would."""
    records: dict[str, Stamp] = {}

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            tenant = TENANTS[self.request.recv(4096).decode().split()[1].split(":")[0]]
            # Like a DNS cache, it answers once more with the old stamp after a change.
            cached = records.get(tenant)
            for stamp in stamps:
                if stamp.is_ready(tenant):
                    records[tenant] = stamp
            host, port = (cached or records[tenant]).file()["nodes"][0]["mqtts"].split(":")
            with socket.create_connection((host, int(port))) as node:
                self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                while data := (source := select.select([node, self.request], [], [])[0][0]).recv(65536):
                    (self.request if source is node else node).sendall(data)

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return ProxyOptions("HTTP", "127.0.0.1", server.server_address[1])


def allocation(eu: Stamp, us: Stamp) -> None:
    eu.create()
    us.create()
    eu.link(us)
    eu.run("tenant", "create", "north", "--host", "localhost", "--id-scope", SCOPE)
    us.run("tenant", "create", "south", "--host", "127.0.0.1")
    eu.replicate("north", us)
    us.replicate("south", eu)
    create = ["enrollment", "create", "meters", "--tenant", "north", "--desired", '{"interval": 60}']
    assert "no tenant" in eu.run(*create, "--target", "west", code=65)
    group = eu.result(*create, "--allocation", "hashed", "--target", "north=1", "--target", "south=1")
    body = {"primary_key": group["primary_key"], "secondary_key": group["secondary_key"]}
    owner = eu.result("token", "create", "--name", "app", "--role", "owner", "--tenant", "north")["token"]
    assert eu.send("PUT", "/api/v1/enrollments/other", {"allocation": group["allocation"]}, owner).status == 403
    authorities = "".join(Path(stamp.file()["ca"]).read_text() for stamp in (eu, us))
    options = {"server_verification_cert": authorities, "proxy_options": start_dns([eu, us])}

    def key(device: str) -> str:
        return base64.b64encode(hmac.digest(base64.b64decode(group["primary_key"]), device.encode(), "sha256")).decode()

    def register(device: str) -> Any:
        client = ProvisioningDeviceClient.create_from_symmetric_key("localhost", device, SCOPE, key(device), **options)
        return client.register().registration_state.assigned_hub

    def set_allocation(policy: str) -> None:
        eu.request(
            "PUT",
            "/api/v1/enrollments/meters",
            body | {"allocation": group["allocation"] | {"policy": policy}},
            "north",
        )

    hubs = {device: register(device) for device in (f"meter-{number}" for number in range(8))}
    assert set(hubs.values()) == set(TENANTS)
    for stamp, (host, tenant) in zip((eu, us), TENANTS.items(), strict=True):
        stored = [device["id"] for device in stamp.request("GET", "/api/v1/devices", tenant=tenant)["items"]]
        assert stored == [device for device, hub in hubs.items() if hub == host]
    remote = next(device for device, hub in hubs.items() if hub == "127.0.0.1")
    set_allocation("geolatency")
    assert register(remote) == "127.0.0.1"
    assert {register(f"near-{number}") for number in range(5)} == {"localhost"}

    device = IoTHubDeviceClient.create_from_symmetric_key(
        key(remote), hubs[remote], remote, connection_retry_interval=1, **options
    )
    assert device.get_twin()["desired"]["interval"] == 60
    device.send_message("1")
    path = f"/api/v1/devices/{remote}"
    before = us.request("GET", path, tenant="south")["connection"]
    us.run("tenant", "switchover", "south", "--to", "eu")
    eventually("the SDK has reconnected", lambda: eu.request("GET", path, tenant="south")["connection"] != before)
    eventually("the SDK is connected", lambda: device.connected)
    device.send_message("2")
    device.shutdown()
    assert eu.telemetry(remote, "south") == [1, 2]


if __name__ == "__main__":
    run_scenario([allocation], sys.argv[1:])
