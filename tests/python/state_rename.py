"""Two fleets that both use `default` become each other's standby. Usage: state_rename.py pair BINARY DIRECTORY BASE_PORT

One fleet has every kind of state, and is renamed as docs/operate/region-failover.md describes.
"""

import contextlib
import http.client
import re
import shutil
import socket
import ssl
import sys
from collections.abc import Iterator
from pathlib import Path

import psycopg
from certificates import EstClient, derived
from edge_site import NAME as EDGE
from polling import eventually
from secure_cluster import config, execute
from stamp_cluster import Stamp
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


def connects(cluster: Stamp, device: str, files: tuple[Path, Path], host: str | None, user: str = "") -> bool:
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


@contextlib.contextmanager
def new_edge(fixture: Fixture, cloud: Cluster, name: str) -> Iterator[Stamp]:
    """It serves the device with a certificate."""
    edge = Stamp(fixture.binary, fixture.directory / name, fixture.port + 40)
    fixture.callback(edge.down)
    token = edge.scratch("edge-token", cloud.command("edge", "create", name, "--allow-direct"))
    url = f"http://{cloud.file()['nodes'][0]['http']}"
    edge.run("edge", "init", "--upstream", url, "--token-file", token, "--base-port", str(edge.port))
    edge.up()
    cloud.command("device", "update", SIGNED, "--gateway", name)
    eventually("the edge has the device", lambda: edge.send("GET", f"/api/v1/devices/{SIGNED}").status == 200)
    yield edge
    edge.down()


def check_namesake_edge(fixture: Fixture, cluster: Cluster) -> None:
    """The edge from before the rename is told from one of the stamp's own fleet, without a host name."""
    cluster.run("edge", "create", EDGE, "--tenant", "default")
    edge = Stamp(fixture.binary, fixture.directory / "edge", fixture.port + 40)
    fixture.callback(edge.down)
    upstream = f'upstream = "http://{cluster.file()["nodes"][0]["http"]}"'
    config(edge).write_text(
        re.sub("(?m)^proxy = .*", "", re.sub("(?m)^upstream = .*", upstream, config(edge).read_text()))
    )
    edge.up()
    eventually("the edge connects", lambda: edge.request("GET", f"/api/v1/edges/{EDGE}")["connected"])
    edge.down()


def check_default_is_ambiguous(cluster: Cluster, token: str) -> None:
    assert cluster.send("GET", "/api/v1/devices/pump-1", token=token).status == 200
    assert cluster.send("GET", "/api/v1/devices", token=token, tenant="default").status == 403
    host, port = cluster.environment["HOLDFAST_LISTEN_POSTGRES"].split(":")
    try:
        psycopg.connect(host=host, port=port, dbname="default", user="bi", password=token).close()
    except psycopg.OperationalError as error:
        assert "has renamed its tenant default" in str(error), error
    else:
        raise AssertionError("a cluster-wide token has named default")


def by_host(cluster: Cluster, host: str, method: str, device: str) -> tuple[int, str | None]:
    """The status and the redirect of a request that selects its tenant only by the host name."""
    connection = http.client.HTTPConnection(cluster.file()["nodes"][0]["http"], timeout=60)
    headers = {"Host": host, "Authorization": f"Bearer {cluster.file()['token']}"}
    connection.request(method, f"/api/v1/devices/{device}", headers=headers)
    with contextlib.closing(connection):
        response = connection.getresponse()
        return response.status, response.getheader("Location")


def rename(fixture: Fixture, home: Cluster, ca: DeviceCa) -> Cluster:
    home.back_up()
    home.down()
    fixture.tenant = TENANT
    renamed = fixture.cluster("renamed", slot=0)
    options = ["--from", f"{home.directory}-backup", "--root-key-file", str(home.directory / "root_key")]
    renamed.run("backup", "restore", *options, "--rename-default", TENANT, "--nodes=1", f"--base-port={renamed.port}")
    assert not Path(f"{renamed.directory}-uploads", "default").exists()
    for store in ("archive", "uploads"):
        shutil.copytree(f"{home.directory}-{store}", f"{renamed.directory}-{store}")
        Path(f"{renamed.directory}-{store}", "default").rename(f"{renamed.directory}-{store}/{TENANT}")
    fixture.add_destinations(renamed)
    ca.configure(renamed)
    renamed.environment["HOLDFAST_LISTEN_POSTGRES"] = f"127.0.0.1:{renamed.port + 15}"
    renamed.up()
    renamed.await_active()
    renamed.run("backup", "resume")
    renamed.command("archive", "adopt")
    leftover = shutil.copytree(
        f"{home.directory}-archive/default", f"{renamed.directory}-archive/default", dirs_exist_ok=True
    )
    assert "before its rename" in renamed.run("archive", "adopt", "--tenant", "default", "--yes", code=65)
    shutil.rmtree(leftover)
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

    cluster_token = home.result("token", "create", "--name", "bi", "--role", "viewer")["token"]
    expected = observe(fixture, home)
    renamed = rename(fixture, home, ca)
    compare("rename", fixture, renamed, expected)
    assert renamed.request("GET", "/api/v1/devices", tenant="default")["items"] == []
    # Clients that name no tenant, or know only the old name, are not affected.
    assert renamed.request("GET", "/api/v1/devices/pump-1")["id"] == "pump-1"
    assert renamed.send("GET", "/api/v1/devices/pump-1", token=fixture.token, tenant="default").status == 200
    assert connects(renamed, SIGNED, ca.files, None) and connects(renamed, "old-meter", (issued, key), None)
    assert knows_edge(renamed)
    check_default_is_ambiguous(renamed, cluster_token)

    config(other).write_text(config(other).read_text().replace('["default"]', f'["{TENANT}"]'))
    other.run("cluster", "reload")
    renamed.link(other)
    expected = observe(fixture, renamed)
    renamed.synchronize(other)
    other.synchronize(renamed)
    for stamp in (renamed, other):
        stamp.run("tenant", "replicate", stamp.tenant, "--verify")

    assert by_host(other, HOST, "DELETE", "absent") == (421, None)

    renamed.down()
    with as_tenant(other, TENANT):
        other.fail_over()
        compare("failover", fixture, other, expected)
        check_both_fleets(other, cas)
        assert knows_edge(other) and connects(other, "old-meter", (issued, key), HOST)
        assert [by_host(other, host, "GET", "gauge")[0] for host in cas] == [200, 404]
        check_namesake_edge(fixture, other)
        other.recover(renamed)
        other.switch_over(renamed)

    # The record of the stamp's old link key must not keep the CA.
    renamed.down()
    (renamed.directory / "secret").write_text("ab" * 32)
    renamed.up()
    renamed.link(other)
    eventually("there is a new record", lambda: len(other.result("tenant", "roots", TENANT)["items"]) == 2)
    assert "are cluster-wide" in renamed.run("tenant", "check", TENANT, code=None)
    ca.remove(renamed)
    eventually("the CA is removed on both stamps", lambda: not other.result("tenant", "roots", TENANT)["items"])
    ca.configure(renamed)
    renamed.run("cluster", "reload")

    other.synchronize(renamed)
    other.down()
    with as_tenant(renamed, "default"):
        renamed.fail_over()
    check_both_fleets(renamed, cas)
    for tenant, host in ((TENANT, HOST), ("default", OTHER_HOST)):
        with as_tenant(renamed, tenant), new_edge(fixture, renamed, f"edge-of-{tenant}") as edge:
            assert [it for it in cas if connects(edge, SIGNED, cas[it].files, None)] == [host]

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
