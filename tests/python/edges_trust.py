"""Trust between an edge and its devices. Usage: edges_trust.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import base64
import hashlib
import hmac
import http.client
import json
import shutil
import socket
import ssl
import struct
import subprocess
import sys
import time
import urllib.parse
from pathlib import Path
from typing import Any

from edge_site import NAME, Site
from polling import eventually
from stamp_cluster import Stamp, run_scenario

SCOPE = "0neACME"
# A certificate file and its key file.
Identity = tuple[Path, Path]


def openssl(*arguments: str | Path, stdin: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *arguments], input=stdin, capture_output=True, check=True).stdout


def request_certificate(directory: Path, name: str) -> tuple[bytes, Path]:
    key = directory / f"{name}-{time.monotonic_ns()}.key"
    options = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key)
    return openssl("req", "-new", *options, "-subj", f"/CN={name}"), key


class Factory:
    """A CA of a device manufacturer."""

    def __init__(self, cloud: Stamp, name: str) -> None:
        self.binary, self.directory = cloud.binary, cloud.directory.with_name(name)
        self.cert("init", "--cluster", name)
        self.pem = (self.directory / "ca.pem").read_text()

    def cert(self, *arguments: str) -> Any:
        command = [self.binary, "cert", *arguments, "--dir", str(self.directory), "--output", "json"]
        return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)

    def issue(self, device: str) -> Identity:
        self.cert("issue", "--device", device, "--out", str(self.directory))
        return next(self.directory.glob(f"*{device}.pem")), next(self.directory.glob(f"*{device}.key"))


def tls(root: str, identity: Identity | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=root)
    if identity:
        context.load_cert_chain(*identity)
    return context


def root_of(node: Stamp) -> str:
    return Path(node.file()["ca"]).read_text()


def connects(edge: Stamp, device: str, context: ssl.SSLContext, key: str = "", host: str = "localhost") -> bool:
    fields = [it.encode() for it in ("MQTT", device, device, key) if it]
    protocol, *login = [struct.pack("!H", len(it)) + it for it in fields]
    body = protocol + bytes([4, 0xC2 if key else 0x82, 0, 60]) + b"".join(login)
    try:
        with context.wrap_socket(
            socket.create_connection(("127.0.0.1", edge.port + 4), 30), server_hostname=host
        ) as it:
            it.sendall(bytes([0x10, len(body)]) + body)
            return it.recv(4) == b"\x20\2\0\0"
    except ssl.SSLCertVerificationError:
        return False


def https(
    node: Stamp, request: str, body: bytes | None = None, authorization: str = "", identity: Identity | None = None
) -> tuple[int, bytes, str | None]:
    """The status, the body and `Retry-After`."""
    connection = http.client.HTTPSConnection("127.0.0.1", node.port + 5, context=tls(root_of(node), identity))
    method, path = request.split()
    connection.request(method, path, body, {"Authorization": authorization} if authorization else {})
    response = connection.getresponse()
    return response.status, response.read(), response.getheader("Retry-After")


def pem_of(certs_only: bytes) -> str:
    text = openssl("pkcs7", "-inform", "DER", "-print_certs", stdin=base64.b64decode(certs_only)).decode()
    return "\n".join(line for line in text.splitlines() if line and not line.startswith(("subject", "issuer"))) + "\n"


def est(node: Stamp, device: str, credential: str | Identity) -> tuple[int, Identity]:
    """Enrolls with a key, or renews a certificate."""
    csr, key = request_certificate(node.directory.parent, device)
    if isinstance(credential, str):
        basic = "Basic " + base64.b64encode(f"{device}:{credential}".encode()).decode()
        status, body, retry_after = https(node, "POST /.well-known/est/acme/simpleenroll", csr, basic)
    else:
        status, body, retry_after = https(node, "POST /.well-known/est/acme/simplereenroll", csr, identity=credential)
    assert status != 503 or retry_after
    if status == 200:
        key.with_suffix(".pem").write_text(pem_of(body))
    return status, (key.with_suffix(".pem"), key)


def sign(key: str, text: str) -> str:
    return base64.b64encode(hmac.digest(base64.b64decode(key), text.encode(), hashlib.sha256)).decode()


def register(node: Stamp, device: str, credential: str | Identity, scope: str = SCOPE) -> int:
    resource, body = f"{scope}/registrations/{device}", json.dumps({"registrationId": device}).encode()
    if not isinstance(credential, str):
        return https(node, f"PUT /{resource}/register?api-version=2021-06-01", body, identity=credential)[0]
    quoted, expiry = urllib.parse.quote(resource, safe=""), int(time.time()) + 600
    signature = urllib.parse.quote(sign(credential, f"{quoted}\n{expiry}"), safe="")
    token = f"SharedAccessSignature sr={quoted}&sig={signature}&se={expiry}&skn=registration"
    return https(node, f"PUT /{resource}/register?api-version=2021-06-01", body, token)[0]


def acme_site(cloud: Stamp, edge: Stamp) -> Site:
    cloud.create()
    cloud.run("tenant", "create", "acme", "--host", "acme.test", "--id-scope", SCOPE)
    return Site(cloud, edge, "acme")


def replacement(cloud: Stamp, edge: Stamp) -> None:
    site = acme_site(cloud, edge)
    key, root = site.add("pump"), site.api("GET", f"edges/{NAME}/trust")["ca"]
    assert root_of(edge).startswith(root) and connects(edge, "pump", tls(root), key)

    # The edge renews its certificate for new hosts, and keeps it across a restart without the uplink.
    site.run("edge", "trust", NAME, "--host", "plant.test")
    eventually("the new certificate", lambda: connects(edge, "pump", tls(root), key, "plant.test"))
    site.unplug()
    edge.down()
    edge.up()
    edge.run("cluster", "reload")
    assert connects(edge, "pump", tls(root), key, "plant.test")

    # New hardware has the same root, and cannot claim a name of upstream.
    edge.down()
    shutil.rmtree(edge.directory)
    token = site.run("edge", "create", NAME, "--replace")
    site.init(token, "--base-port", str(edge.port), "--host", "127.0.0.2", "--host", "acme.test")
    assert root_of(edge).startswith(root) and site.api("GET", f"edges/{NAME}/trust")["hosts"] == ["127.0.0.2"]
    certificate = edge.directory / "node-1" / "node-1.pem"
    names = openssl("x509", "-in", certificate, "-noout", "-ext", "subjectAltName")
    assert b"127.0.0.2" in names and b"acme.test" not in names
    openssl("verify", "-x509_strict", "-purpose", "sslserver", "-CAfile", edge.file()["ca"], certificate)

    # The CA on site issues certificates that the same bundle verifies, and its rotation keeps the root from upstream.
    ca = edge.directory / "ca"
    for command in ("issue --node 1 --name new.test", "rotate", "issue --node 1 --name new.test", "rotate --finish"):
        subprocess.run([edge.binary, "cert", *command.split(), "--dir", ca], capture_output=True, check=True)
        openssl("verify", "-CAfile", ca / "ca.pem", certificate, ca / "node-1.pem")

    site.run("edge", "create", "other")
    assert site.api("GET", "edges/other/trust")["ca"] not in (root, root_of(cloud))
    viewer = cloud.result("token", "create", "--name", "app", "--role", "developer")["token"]
    assert cloud.send("PATCH", f"/api/v1/edges/{NAME}/trust", {"hosts": []}, viewer, "acme").status == 403
    assert cloud.send("GET", f"/api/v1/edges/{NAME}/trust").status == 404


def lasting_root(cloud: Stamp, standby: Stamp) -> None:
    location = str(cloud.directory.with_name("backup"))
    cloud.environment["HOLDFAST_BACKUP_URL"] = location
    cloud.create()
    cloud.run("edge", "create", NAME)
    root = cloud.run("edge", "trust", NAME, "--pem")

    key_file, new_key = cloud.directory / "root_key", base64.b64encode(bytes(range(32))).decode()
    cloud.down()
    key_file.write_text(f"{new_key}\n{key_file.read_text()}")
    cloud.up()
    cloud.run("cluster", "rewrap")
    assert cloud.run("edge", "trust", NAME, "--pem") == root

    cloud.run("backup", "create")
    restored = Stamp(cloud.binary, cloud.directory.with_name("restored"), cloud.port + 10)
    try:
        options = ("--root-key-file", str(key_file), "--nodes", "1", "--base-port", str(restored.port))
        restored.run("backup", "restore", "--from", location, *options)
        restored.up()
        assert restored.run("edge", "trust", NAME, "--pem") == root
    finally:
        restored.down()

    standby.create()
    cloud.link(standby)
    cloud.replicate("default", standby)
    cloud.down()
    eventually(
        "the failover",
        lambda: (
            standby.run("tenant", "failover", "default", "--accept-data-loss", code=None)
            and standby.is_ready("default")
        ),
    )
    assert standby.run("edge", "trust", NAME, "--pem") == root


def device_cas(cloud: Stamp, edge: Stamp) -> None:
    cloud.create()
    factories = {name: Factory(cloud, name) for name in ("old", "new", "local")}

    def configure(*names: str) -> None:
        config = cloud.directory / "node-1" / "node.toml"
        config.with_name("roots.pem").write_text("".join(factories[name].pem for name in names))
        if "roots.pem" not in (text := config.read_text()):
            config.write_text(text.replace("[tls]\n", '[tls]\ndevice_roots_file = "roots.pem"\n'))
        cloud.run("cluster", "reload")

    configure("old")
    site = Site(cloud, edge)
    contexts = {name: tls(root_of(edge), factory.issue("pump")) for name, factory in factories.items()}
    site.add("pump")
    site.run("device", "keys", "pump", "--ca-signed")

    def accepted() -> list[str]:
        return [name for name, context in contexts.items() if connects(edge, "pump", context)]

    def await_accepted(names: list[str]) -> None:
        eventually(f"the edge trusts {names}", lambda: accepted() == names)

    copy = site.config.with_name("device-ca.pem")
    copy.write_text(copy.read_text() + factories["local"].pem)
    edge.run("cluster", "reload")
    for upstream in (["old"], ["old", "new"], ["new"]):
        configure(*upstream)
        await_accepted([*upstream, "local"])
    eventually("upstream knows", lambda: site.api("GET", f"edges/{NAME}/trust")["site_device_cas"] == 1)

    site.unplug()
    edge.down()
    edge.up()
    configure("old")
    assert accepted() == ["new", "local"]
    site.plug()
    eventually("the change during the outage", lambda: accepted() == ["old", "local"])


def certificates(cloud: Stamp, edge: Stamp) -> None:
    site = acme_site(cloud, edge)
    key = site.add("pump")
    assert est(edge, "pump", key)[0] == 404
    site.run("ca", "create")
    store = pem_of(https(edge, "GET /.well-known/est/cacerts")[1])
    assert est(edge, "pump", sign(key, "wrong"))[0] == 401

    status, first = est(edge, "pump", key)
    assert status == 200 and connects(edge, "pump", tls(store, first))
    status, second = est(edge, "pump", first)
    assert status == 200
    site.unplug()
    assert connects(edge, "pump", tls(store, first)) and not connects(edge, "pump", tls(store), key)
    assert connects(edge, "pump", tls(store, second)) and not connects(edge, "pump", tls(store, first))
    assert est(edge, "pump", second)[0] == 503
    site.plug()
    site.run("edge", "status", NAME, "--wait", "60s")
    assert est(cloud, "pump", first)[0] == 401 and not connects(edge, "pump", tls(store, first))

    site.run("edge", "create", "other")
    for device, gateway in (("direct", None), ("foreign", "other")):
        site.api("PUT", f"devices/{device}", {})
        own_key = site.api("PUT", f"devices/{device}/credentials", {"type": "keys"})["primary_key"]
        certificate = est(cloud, device, own_key)[1]
        site.api("PATCH", f"devices/{device}", {"gateway": gateway})
        assert [est(edge, device, it)[0] for it in (own_key, certificate)] == [403, 403]
        assert not site.has(device)

    site.run("ca", "revoke", "pump")
    eventually("the revocation", lambda: not connects(edge, "pump", tls(store, second)))
    assert est(edge, "pump", second)[0] == 401
    assert f"EST simplereenroll through edge {NAME}" in {it["what"] for it in site.api("GET", "audit")["items"]}


def provisioning(cloud: Stamp, edge: Stamp) -> None:
    site, factory = acme_site(cloud, edge), Factory(cloud, "factory")
    root, group_key = root_of(edge), site.api("PUT", "enrollments/meters", {})["primary_key"]
    site.api("PUT", "enrollments/pumps", {"authorities": [factory.pem]})
    single_key = site.api("PUT", "individual-enrollments/single", {})["primary_key"]

    for device, key in (("meter", sign(group_key, "meter")), ("single", single_key)):
        assert register(edge, device, sign(key, "wrong")) == 401
        assert register(edge, device, key) == 202 and connects(edge, device, tls(root), key)
        assert register(edge, device, key) == 202 and site.api("GET", f"devices/{device}")["gateway"] == NAME

    # A device that exists is not taken over, even with a valid token.
    direct_key = sign(group_key, "direct")
    assert register(cloud, "direct", direct_key) == 202 and register(edge, "direct", direct_key) == 403
    site.run("device", "update", "direct", "--gateway", NAME)
    assert register(edge, "direct", direct_key) == 202

    # Upstream cannot verify that the client has the key of a certificate.
    assigned, new, elsewhere = (factory.issue(name) for name in ("assigned", "new", "elsewhere"))
    assert register(edge, "assigned", assigned) == 403 and register(cloud, "elsewhere", elsewhere) == 202
    site.api("PUT", "devices/assigned", {"gateway": NAME})
    assert register(edge, "assigned", assigned) == 202 and connects(edge, "assigned", tls(root, assigned))
    site.run("edge", "trust", NAME, "--provision-certificates")
    assert register(edge, "new", new) == 202 and connects(edge, "new", tls(root, new))
    assert register(edge, "elsewhere", elsewhere) == 403

    cloud.run("tenant", "create", "zeta", "--host", "zeta.test", "--id-scope", "0neZETA")
    other_key = cloud.request("PUT", "/api/v1/enrollments/meters", {}, "zeta")["primary_key"]
    assert register(edge, "meter", sign(other_key, "meter"), "0neZETA") == 401

    assert f"DPS over HTTP through edge {NAME}" in {it["what"] for it in site.api("GET", "audit")["items"]}
    assert cloud.metric("holdfast_edge_forwarded_requests_total") > 0
    site.unplug()
    assert register(edge, "late", sign(group_key, "late")) == 503


if __name__ == "__main__":
    run_scenario([replacement, lasting_root, device_cas, certificates, provisioning], sys.argv[1:])
