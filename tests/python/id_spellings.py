"""Provisioning finds a device under any spelling. Usage: id_spellings.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import itertools
import json
import os
import signal
import sys

from certificates import EstClient, derived
from device_traces import SCOPE, sign
from polling import poll
from secure_cluster import execute
from stamp_cluster import Stamp, run_scenario


class Factory:
    """Gives devices a derived key or a certificate, with which they register."""

    def __init__(self, cluster: Stamp) -> None:
        self.cluster, self.est = cluster, EstClient(cluster)
        self.group = cluster.result("enrollment", "create", "keys")["primary_key"]
        self.ca = cluster.scratch(
            "factory.pem", execute("openssl", "req", "-x509", "-key", self.est.key, "-subj=/CN=F")
        )
        cluster.run("enrollment", "create", "certificates", "--ca-cert", self.ca)

    def key(self, sent: str) -> str:
        return derived(self.group, sent).split(":")[1]

    def migrate(self, device: str, key: str) -> None:
        self.cluster.request("PUT", f"/api/v1/devices/{device}", {})
        self.cluster.request("PUT", f"/api/v1/devices/{device}/credentials", {"type": "keys", "primary_key": key})

    def register(self, sent: str, status: int, *options: object) -> str:
        """Returns the assigned device id."""
        request = ["-XPUT", "-HContent-Type: application/json", "-d", json.dumps({"registrationId": sent})]
        path, query = f"/{SCOPE}/registrations/{sent}", "?api-version=2021-06-01"
        text = self.est.curl(f"{path}/register{query}", *request, *options, status=202 if status == 200 else status)
        if status != 200:
            return ""
        result = self.est.curl(f"{path}/operations/{json.loads(text)['operationId']}{query}", *options)
        return str(json.loads(result)["registrationState"]["deviceId"])

    def with_key(self, sent: str, status: int = 200) -> str:
        return self.register(sent, status, f"-HAuthorization: {sign(f'{SCOPE}/registrations/{sent}', self.key(sent))}")

    def with_certificate(self, sent: str, status: int = 200) -> str:
        key, options = self.est.key, f"req -new -subj /CN={sent} -addext basicConstraints=CA:FALSE".split()
        pem = execute("openssl", *options, "-key", key, "-CA", self.ca, "-CAkey", key)
        return self.register(sent, status, "--cert", self.cluster.scratch("leaf.pem", pem), "--key", key)

    def with_est(self, sent: str, status: int = 200) -> str:
        certificate = self.est.request(derived(self.group, sent), status)
        return certificate.read_text().splitlines()[0].split("=")[-1].strip() if status == 200 else ""


def existing_devices(cluster: Stamp, factory: Factory) -> None:
    # The id in the registry, and the id that the device sends.
    pairs = [("SN-AA", "SN-AA"), ("SN-BB", "sn-bb"), ("Sn-cC", "sN-Cc"), ("sn-dd", "SN-DD")]
    for number, register in enumerate([factory.with_key, factory.with_certificate, factory.with_est]):
        for stored, sent in pairs:
            cluster.request("PUT", f"/api/v1/devices/{stored}{number}", {"status": "disabled"})
            register(f"{sent}{number}", 403)
            cluster.request("PUT", f"/api/v1/devices/{stored}{number}", {"status": "enabled"})
            assert register(f"{sent}{number}") == register(f"{sent}{number}") == f"{stored}{number}"
        assert register(f"New-{number}") == f"new-{number}"
    assert len(cluster.request("GET", "/api/v1/devices")["items"]) == 3 * (len(pairs) + 1)

    factory.migrate("Taken", factory.key("other"))
    factory.with_key("taken", 401)
    cluster.request("DELETE", "/api/v1/devices/Taken")
    assert factory.with_key("taken") == "taken"


def duplicates(cluster: Stamp, factory: Factory) -> None:
    """Earlier releases registered a second device next to a migrated one."""
    factory.with_key("TWICE")
    factory.migrate("TWICE", factory.key("TWICE"))
    for device in ("TWICE", "twice"):
        assert factory.with_key("TWICE") == "twice"
        cluster.run("device", "disable", device)
        factory.with_key("TWICE", 403)
        cluster.run("device", "enable", device)
    cluster.request("DELETE", "/api/v1/devices/twice")
    assert factory.with_key("TWICE") == "TWICE"

    for device in ("pair", "PAIR"):
        factory.migrate(device, factory.key(device))
    assert [factory.with_key("pair"), factory.with_key("PAIR")] == ["pair", "PAIR"]


def individual_enrollments(cluster: Stamp, factory: Factory) -> None:
    for stored, sent, named, expected in [("Single", "single", None, "Single"), ("fan", "unit-1", "Fan", "Fan")]:
        cluster.request("PUT", f"/api/v1/devices/{stored}", {})
        body = {"primary_key": factory.key(sent), "device_id": named}
        cluster.request("PUT", f"/api/v1/individual-enrollments/{sent}", body)
        assert factory.with_key(sent) == expected


def individual_enrollments_and_other_keys(cluster: Stamp, factory: Factory) -> None:
    def enroll(sent: str, named: str | None) -> None:
        body = {"primary_key": factory.key(sent), "device_id": named}
        cluster.request("PUT", f"/api/v1/individual-enrollments/{sent}", body)

    factory.migrate("Pump", factory.key("other"))
    enroll("pump", "pump")
    cluster.run("device", "disable", "Pump")
    factory.with_key("pump", 403)
    cluster.run("device", "enable", "Pump")
    assert factory.with_key("pump") == "pump"

    factory.migrate("Meter", factory.key("other"))
    enroll("meter", None)
    assert factory.with_key("meter") == "Meter"

    # The second spelling has another key, which rotates that of the enrollment.
    factory.migrate("Valve", factory.key("valve"))
    for sent in ("valve", "VALVE"):
        enroll(sent, "valve")
        assert factory.with_key(sent) == "Valve"


def shard_without_a_leader(cluster: Stamp, factory: Factory) -> None:
    shard = next(it for it in cluster.request("GET", "/api/v1/cluster")["shards"] if 1 not in it["voters"])
    for node in cluster.file()["nodes"]:
        if node["id"] in shard["voters"][:2]:
            os.kill(node["pid"], signal.SIGKILL)
    names = (f"late-{number}" for number in itertools.count())

    def available_id() -> str | None:
        name = next(names)
        paths = (f"/api/v1/{kind}/{name}?timeout_ms=300" for kind in ("devices", "individual-enrollments"))
        return name if all(cluster.send("GET", path).status == 404 for path in paths) else None

    name = poll("an id whose own shards have leaders", available_id, 120)
    assert factory.with_key(name.upper()) == name


def spellings(cluster: Stamp, _: Stamp) -> None:
    cluster.environment |= {"HOLDFAST_AZURE_ID_SCOPE": SCOPE, "HOLDFAST_AZURE_HUB_HOSTS": "localhost"}
    cluster.create(nodes=5, shards=6)
    cluster.run("ca", "create")
    factory = Factory(cluster)
    for step in (existing_devices, duplicates, individual_enrollments, individual_enrollments_and_other_keys):
        step(cluster, factory)
    shard_without_a_leader(cluster, factory)


if __name__ == "__main__":
    run_scenario([spellings], sys.argv[1:])
