"""Logins with passwords, in production mode. Usage: passwords.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import base64
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from edge_site import NAME as EDGE
from edge_site import Site
from polling import eventually
from raw_clients import RawMqtt, dial, with_tls
from secure_cluster import append, assert_secrets_are_hidden, config, files_with, restart, run_node
from stamp_cluster import Stamp, run_scenario

# Connections from this address start with a PROXY header, so that a test can be any remote client.
PROXY = "127.0.1.1"
PROXY_SECTION = f'[proxy]\nprotocol_networks = ["{PROXY}"]'
SECRET = "correct-horse-battery-staple"
ACCEPTED, LIMITED, REFUSED = 0, 3, 5
LOOKALIKES = [
    "x",
    ' pä ss:wörd 密码 "$%',
    base64.b64encode(bytes(32)).decode(),
    "SharedAccessSignature nonsense",
    "SharedAccessSignature sr=devices%2Fother&sig=aGk%3D&se=4102444800",
    "SharedAccessSignature sr=devices%2Fplug&sig=aGk%3D&se=1",
    "SharedAccessSignature sr=devices%2Fplug&sig=aGk%3D&se=4102444800&skn=device",
    f"hft-{'0' * 16}-{'0' * 64}",
    "y" * 1024,
]


def start_in_production(cluster: Stamp, shards: int = 1) -> None:
    cluster.create(shards=shards)
    append(config(cluster), PROXY_SECTION)
    restart(cluster, security_mode="production", devices_auto_register="false")


def allow_plaintext(cluster: Stamp, *networks: str) -> None:
    file = config(cluster)
    lines = [line for line in file.read_text().splitlines() if not line.startswith("plaintext_networks")]
    lines.insert(lines.index("[listen]") + 1, f"plaintext_networks = {json.dumps(networks)}")
    file.write_text("\n".join(lines) + "\n")
    cluster.run("cluster", "reload")


def stream(cluster: Stamp, listener: str, client: str = "") -> Any:
    """A connection from the remote address `client`, or else from this machine."""
    connection = dial(cluster.file()["nodes"][0][listener], PROXY if client else "127.0.0.1")
    if client:
        family, server = ("TCP6", "::1") if ":" in client else ("TCP4", "127.0.0.1")
        connection.sendall(f"PROXY {family} {client} {server} 1000 1000\r\n".encode())
    return with_tls(connection, cluster.file()["ca"]) if listener.endswith("s") else connection


def login(cluster: Stamp, device: str, password: str, user: str = "", client: str = "", over: str = "mqtt") -> int:
    with stream(cluster, over, client) as connection:
        return RawMqtt(connection).connect(device, password, user)


def refusals(cluster: Stamp, tenant: str = "") -> list[Any]:
    return list(cluster.request("GET", "/api/v1/audit?kind=refused&limit=1000", tenant=tenant)["items"])


def await_refusal(cluster: Stamp, client: str, text: str, tenant: str = "") -> None:
    def is_recorded() -> bool:
        return any(it["from"] == client and text in str(it["after"]) for it in refusals(cluster, tenant))

    eventually(f"{client} is audited with {text}", is_recorded)


def set_password(cluster: Stamp, device: str, password: str) -> None:
    cluster.request("PUT", f"/api/v1/devices/{device}", {"password": password})


def any_password_with_any_user_name(cluster: Stamp) -> None:
    for password in LOOKALIKES:
        set_password(cluster, "plug", password)
        assert login(cluster, "plug", password) == ACCEPTED, password
        assert login(cluster, "plug", password + "x") == login(cluster, "plug", "") == REFUSED, password
    set_password(cluster, "plug", "x")
    for user in ("DVES_USER", "me@example.com", "plug@example.com", "plug@default", "home/plug", "ü ser"):
        assert login(cluster, "plug", "x", user) == ACCEPTED, user
    cluster.run("tenant", "create", "acme")
    cluster.request("PUT", "/api/v1/devices/plug", {"password": "other"}, "acme")
    assert [login(cluster, "plug", it, "plug@acme") for it in ("other", "x")] == [ACCEPTED, REFUSED]
    cluster.run("tenant", "update", "acme", "--disable")
    assert login(cluster, "plug", "x", "plug@acme") == REFUSED


def password_files(cluster: Stamp) -> None:
    for encoding, end in (("utf-8", ""), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n\r\n")):
        file = cluster.scratch("password", f"grün {encoding}{end}", encoding)
        cluster.run("device", "create", encoding, "--password-file", file)
        assert login(cluster, encoding, f"grün {encoding}") == ACCEPTED
    for text, problem in (("\n", "is empty"), ("user\npassword\n", "line break")):
        file = cluster.scratch("password", text)
        assert problem in cluster.run("device", "create", "never", "--password-file", file, code=65)
    command = [cluster.binary, "device", "update", "plug", "--password-file", "-", "--dir", str(cluster.directory)]
    subprocess.run(command, input=f"{SECRET}\n", text=True, check=True, capture_output=True, env=cluster.environment)
    assert cluster.request("GET", "/api/v1/devices/plug/credentials") == {"type": "password"}
    token = cluster.request("POST", "/api/v1/tokens", {"name": "ci", "role": "owner", "scopes": ["devices:write"]})
    assert cluster.send("PATCH", "/api/v1/devices/plug", {"password": "mine"}, token["token"]).status == 403


def only_a_change_ends_the_session(cluster: Stamp) -> None:
    device = RawMqtt(stream(cluster, "mqtt"))
    assert device.connect("plug", SECRET) == ACCEPTED
    set_password(cluster, "plug", SECRET)
    file = cluster.scratch("same.csv", f"id,password\nplug,{SECRET}\n")
    cluster.run("device", "import", file, "--if-exists", "update")
    device.publish("devices/plug/telemetry")
    set_password(cluster, "plug", "short")
    assert not device.stream.recv(1)
    assert [login(cluster, "plug", it) for it in (SECRET, "short")] == [REFUSED, ACCEPTED]


def failures_are_limited(cluster: Stamp) -> None:
    home, stranger = "198.51.100.1", "203.0.113.9"
    set_password(cluster, "neighbour", "short")

    def attempt(device: str, password: str, client: str) -> int:
        return login(cluster, device, password, client=client, over="mqtts")

    for device, client in (("plug", stranger), ("nobody", stranger), ("utf-8", home)):
        codes = [attempt(device, f"guess-{number}", client) for number in range(10)]
        assert codes == [REFUSED] * 10, codes
        assert any(attempt(device, f"more-{number}", client) == LIMITED for number in range(100))
    assert attempt("plug", "short", home) == attempt("neighbour", "short", home) == ACCEPTED
    assert cluster.metric('holdfast_password_logins_total{result="limited"}') == 3
    await_refusal(cluster, stranger, "too-many-failures")
    set_password(cluster, "utf-8", "corrected")
    assert attempt("utf-8", "corrected", home) == ACCEPTED


def plaintext_needs_a_listed_network(cluster: Stamp) -> None:
    cluster.run("device", "create", "lamp")
    key = cluster.request("PUT", "/api/v1/devices/lamp/credentials", {"type": "keys"})["primary_key"]
    token = cluster.run("device", "token", "lamp").strip()

    def codes(client: str) -> list[int]:
        secrets = [("plug", "short"), ("lamp", key), ("lamp", token)]
        return [login(cluster, device, secret, client=client) for device, secret in secrets]

    assert codes("192.168.1.7") == [REFUSED, REFUSED, ACCEPTED]
    await_refusal(cluster, "192.168.1.7", "listen.plaintext_networks")
    allow_plaintext(cluster, "192.168.1.0/24", "fd00::/64")
    for client in ("192.168.1.7", "::ffff:192.168.1.8", "fd00::7", ""):
        assert codes(client) == [ACCEPTED] * 3, client
    assert codes("192.168.2.7") == codes("fd00:1::7") == [REFUSED] * 3
    assert login(cluster, "plug", "short", client="192.168.2.7", over="mqtts") == ACCEPTED


def logins(cluster: Stamp, _: Stamp) -> None:
    start_in_production(cluster)
    cluster.run("log", "level", "--filter", "debug", "--for", "10m")
    any_password_with_any_user_name(cluster)
    password_files(cluster)
    only_a_change_ends_the_session(cluster)
    failures_are_limited(cluster)
    plaintext_needs_a_listed_network(cluster)

    file = str(cluster.directory.parent / "devices.csv")
    cluster.run("device", "import", cluster.scratch("new.csv", f"id;Password\nmeter;{SECRET}\npin;0042\n"))
    cluster.run("device", "export", file, "--credentials")
    for device in ("meter", "pin"):
        cluster.run("device", "delete", device)
    cluster.run("device", "import", file)
    assert login(cluster, "meter", SECRET) == login(cluster, "pin", "0042") == ACCEPTED
    exported = Path(file).read_text(encoding="utf-8")
    assert SECRET not in exported and not files_with(SECRET, cluster.directory)
    hashes = [line.split("$")[-1].split(",")[0] for line in exported.splitlines() if "$pbkdf2" in line]
    assert_secrets_are_hidden(cluster, SECRET, *hashes)


def edge(cloud: Stamp, spare: Stamp) -> None:
    start_in_production(cloud)
    cloud.run("tenant", "create", "acme")
    site = Site(cloud, spare, "acme")
    site.api("PUT", "devices/plug", {"gateway": EDGE, "password": "old"})
    eventually("the edge has the device", lambda: site.has("plug"))
    device = RawMqtt(stream(spare, "mqtt"))
    assert device.connect("plug", "old", "plug@acme") == ACCEPTED
    site.api("PATCH", "devices/plug", {"password": SECRET})
    assert not device.stream.recv(1)
    assert login(cloud, "plug", SECRET, "plug@acme") == REFUSED

    site.unplug()
    append(site.config, PROXY_SECTION)
    restart(spare)
    assert login(spare, "plug", SECRET, client="192.168.1.7") == REFUSED
    allow_plaintext(spare, "192.168.1.0/24")
    assert [login(spare, "plug", it, client="192.168.1.7") for it in (SECRET, "old")] == [ACCEPTED, REFUSED]
    assert spare.send("PATCH", "/api/v1/devices/plug", {"password": "local"}).status == 409


def console(cluster: Stamp, _: Stamp) -> None:
    cluster.create(shards=1)
    run_node("console_passwords.js", "passwords", cluster)
    assert [login(cluster, *it) for it in (("plug", " grün "), ("lamp", "second"), ("lamp", "first"))] == [0, 0, 5]


def released_edge(cloud: Stamp, spare: Stamp) -> None:
    """An edge of the previous release admits nobody as a device with a password, and serves its other devices."""
    cloud.create(shards=1)
    spare.binary = os.environ["HOLDFAST_RELEASED_BIN"]
    site = Site(cloud, spare)
    key = site.add("plug")
    site.api("PATCH", "devices/plug", {"password": SECRET})
    assert login(spare, "lamp", site.add("lamp")) == ACCEPTED
    eventually("the old key is revoked", lambda: login(spare, "plug", key) != ACCEPTED)
    eventually("the status names the device", lambda: "login, such as plug" in str(site.status()["problems"]))
    spare.down()
    spare.binary = cloud.binary
    spare.up()
    eventually("the upgraded edge has the password", lambda: login(spare, "plug", SECRET) == ACCEPTED)
    eventually("the problem has ended", lambda: "such as plug" not in str(site.status()["problems"]))


if __name__ == "__main__":
    run_scenario([logins, edge, console, released_edge], sys.argv[1:])
