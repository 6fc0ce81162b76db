"""Two fleets that both use `default` become each other's standby. Usage: state_rename.py pair BINARY DIRECTORY BASE_PORT

One fleet has every kind of state, and is renamed as docs/disaster-recovery.md describes.
"""

import contextlib
import http.client
import shutil
import socket
import ssl
import sys
from collections.abc import Iterator
from pathlib import Path

from certificates import EstClient, derived
from edge_site import NAME as EDGE
from polling import eventually
from secure_cluster import config, execute
from state_fixture import HOST, KEY, TENANT, Cluster, Fixture
from state_operations import compare, observe

OTHER_HOST = "other.example"
# Both fleets have a device with this id. Its certificate names no tenant.
SIGNED = "signed"


class DeviceCa:
    def __init__(self, cluster: Cluster, name: str) -> None:
        self.directory = cluster.directory.parent / name
        for command in (["init", "--cluster", name], ["issue", "--device", SIGNED]):
            execute(cluster.binary, "cert", *command, "--dir", str(self.directory))
        self.line = f"\ndevice_roots_file = '{self.directory}/ca.pem'"
        self.files = (self.directory / f"device-{SIGNED}.pem", self.directory / f"device-{SIGNED}.key")

    def configure(self, cluster: Cluster) -> None:
        config(cluster).write_text(config(cluster).read_text().replace("[tls]", f"[tls]{self.line}"))

    def remove(self, cluster: Cluster) -> None:
        config(cluster).write_text(config(cluster).read_text().replace(self.line, ""))
        cluster.run("cluster", "reload")


def register_signed(cluster: Cluster) -> None:
    cluster.api("PUT", f"devices/{SIGNED}", {})
    cluster.api("PUT", f"devices/{SIGNED}/credentials", {"type": "authority"})


def connects(cluster: Cluster, device: str, files: tuple[Path, Path], host: str | None, user: str = "") -> bool:
    context = ssl.create_default_context(cafile=cluster.file()["ca"])
    context.check_hostname = False
    context.load_cert_chain(*files)
    address, port = cluster.file()["nodes"][0]["mqtts"].split(":")
    with context.wrap_socket(socket.create_connection((address, port), 60), server_hostname=host) as stream:
        names = b"".join(len(it).to_bytes(2, "big") + it.encode() for it in (device, user or device))
        packet = b"\0\4MQTT\4\x82\1\0" + names
        stream.sendall(bytes([0x10, len(packet)]) + packet)
        return stream.recv(4) == b"\x20\2\0\0"


def knows_edge(cluster: Cluster) -> bool:
    """An edge keeps sending the number of `default`."""
    connection = http.client.HTTPConnection(cluster.file()["nodes"][0]["http"], timeout=60)
    headers = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13"}
    headers["Sec-WebSocket-Key"] = "dGhlIHNhbXBsZSBub25jZQ=="
    connection.request("GET", f"/api/v1/link?edge={EDGE}&tenant=1", headers=headers)
    with contextlib.closing(connection):
        return connection.getresponse().status == 101


def rename(fixture: Fixture, home: Cluster, ca: DeviceCa) -> Cluster:
    home.back_up()
    home.down()
    fixture.tenant = TENANT
    renamed = fixture.cluster("renamed", slot=0)
    options = ["--from", f"{home.directory}-backup", "--root-key-file", str(home.directory / "root_key")]
    renamed.run("backup", "restore", *options, "--rename-default", TENANT, "--nodes=1", f"--base-port={renamed.port}")
    for store in ("archive", "uploads"):
        shutil.copytree(f"{home.directory}-{store}", f"{renamed.directory}-{store}")
        Path(f"{renamed.directory}-{store}", "default").rename(f"{renamed.directory}-{store}/{TENANT}")
    fixture.add_destinations(renamed)
    ca.configure(renamed)
    renamed.up()
    renamed.await_active()
    renamed.run("backup", "resume")
    renamed.command("archive", "adopt")
    return renamed


def start_other_fleet(fixture: Fixture) -> tuple[Cluster, DeviceCa]:
    """It has a device of the first fleet's, with one archived and one recent message."""
    other = fixture.start("other")
    other.tenant = "default"
    other.run("tenant", "update", "default", "--host", OTHER_HOST)
    ca = DeviceCa(other, "other-ca")
    ca.configure(other)
    other.run("cluster", "reload")
    register_signed(other)
    other.register("pump-1")
    other.api("POST", "devices/pump-1/telemetry", {"other": 1})
    other.command("archive", "flush")
    other.api("POST", "devices/pump-1/telemetry", {"other": 2})
    return other, ca


@contextlib.contextmanager
def as_tenant(cluster: Cluster, tenant: str) -> Iterator[Cluster]:
    own, cluster.tenant = cluster.tenant, tenant
    yield cluster
    cluster.tenant = own


def check_both_fleets(cluster: Cluster, cas: dict[str, DeviceCa]) -> None:
    """Each fleet's CA is trusted in that fleet only, and the second fleet has its history."""
    for host in cas:
        for issuer, ca in cas.items():
            for user in (SIGNED, f"{SIGNED}@default"):
                assert connects(cluster, SIGNED, ca.files, host, user) == (host == issuer), (host, issuer, user)
    assert cluster.telemetry("pump-1", "default") == [{"other": 1}, {"other": 2}]
    query = {"query": "SELECT device FROM telemetry"}
    assert cluster.request("POST", "/api/v1/sql", query, "default")["rows"] == [["pump-1"]] * 2


def pair(fixture: Fixture) -> None:
    fixture.tenant = "default"
    home = fixture.start_home()
    fixture.populate(home)
    ca = DeviceCa(home, "home-ca")
    register_signed(home)
    est = EstClient(home)
    issued = est.request(derived(KEY, "old-meter"))
    key = Path(shutil.copy(est.key, fixture.directory / "old-meter.key"))
    issued = Path(shutil.copy(issued, fixture.directory / "old-meter.pem"))
    other, other_ca = start_other_fleet(fixture)
    cas = {HOST: ca, OTHER_HOST: other_ca}
    home.link(other)
    assert "--rename-default" in home.run("tenant", "replicate", "default", "--to", other.name, code=65)
    other.run("stamp", "unlink", home.name)

    expected = observe(fixture, home)
    renamed = rename(fixture, home, ca)
    compare("rename", fixture, renamed, expected)
    assert renamed.request("GET", "/api/v1/devices", tenant="default")["items"] == []
    # Clients that name no tenant, or know only the old name, are not affected.
    assert renamed.request("GET", "/api/v1/devices/pump-1")["id"] == "pump-1"
    assert renamed.send("GET", "/api/v1/devices/pump-1", token=fixture.token, tenant="default").status == 200
    assert connects(renamed, SIGNED, ca.files, None) and connects(renamed, "old-meter", (issued, key), None)
    assert knows_edge(renamed)

    config(other).write_text(config(other).read_text().replace('["default"]', f'["{TENANT}"]'))
    other.run("cluster", "reload")
    renamed.link(other)
    expected = observe(fixture, renamed)
    renamed.synchronize(other)
    other.synchronize(renamed)
    for stamp in (renamed, other):
        stamp.run("tenant", "replicate", stamp.tenant, "--verify")

    renamed.down()
    with as_tenant(other, TENANT):
        other.fail_over()
        compare("failover", fixture, other, expected)
        check_both_fleets(other, cas)
        assert knows_edge(other) and connects(other, "old-meter", (issued, key), HOST)
        other.recover(renamed)
        other.switch_over(renamed)

    ca.remove(renamed)
    eventually("the CA is removed on both stamps", lambda: not other.result("tenant", "roots", TENANT)["items"])
    ca.configure(renamed)
    renamed.run("cluster", "reload")

    other.synchronize(renamed)
    other.down()
    with as_tenant(renamed, "default"):
        renamed.fail_over()
    check_both_fleets(renamed, cas)

    # The CA of a lost stamp stays until the operator removes it.
    forget = ("tenant", "roots", "default", "--forget", other.name)
    assert "--stop" in renamed.run(*forget, code=65)
    renamed.run("tenant", "replicate", "default", "--stop", "--force")
    assert connects(renamed, SIGNED, other_ca.files, OTHER_HOST)
    renamed.run(*forget)
    eventually("the CA is not trusted", lambda: not connects(renamed, SIGNED, other_ca.files, OTHER_HOST))


def main() -> None:
    name, binary, directory, port = sys.argv[1:]
    with Fixture(binary, Path(directory), int(port)) as fixture:
        {"pair": pair}[name](fixture)


if __name__ == "__main__":
    main()
