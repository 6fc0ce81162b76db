"""Reads each kind of state of the fixture through the public interfaces."""

import hashlib
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from certificates import EstClient
from polling import eventually
from raw_clients import RawMqtt, dial, string
from state_fixture import EDGE, KEY, MODEL, MODULES, PASSWORD, PUMPS, TOKEN, Cluster, Fixture

Reader = Callable[[Cluster, Fixture], list[Any]]


@dataclass(frozen=True)
class Probe:
    """`read` returns facts: JSON values, each of which names at most one device."""

    read: Reader
    # Fields that are not stored, change by themselves, or have a probe of their own.
    ignored: str = ""
    # Operations add facts, so only the earlier ones are compared.
    grows: bool = False
    # Reading changes the state, so it is not retried.
    writes: bool = False


def resources(*paths: str) -> Reader:
    return lambda cluster, _: [item for path in paths for item in cluster.get(path.format(tenant=cluster.tenant))]


def per_device(path: str, *fields: str, devices: Sequence[str] = PUMPS) -> Reader:
    """Reads all fields, unless some are given."""
    return lambda cluster, _: [
        [device, {field: item[field] for field in fields or item}]
        for device in devices
        for item in cluster.get(f"devices/{device}{path}")
        if all(item[field] for field in fields)
    ]


def sql(query: str) -> Reader:
    return lambda cluster, _: cluster.api("POST", "sql", {"query": query})["rows"]


def device_count(cluster: Cluster, _: Fixture) -> list[Any]:
    """Each node reports the count of its shards periodically."""
    count = len(cluster.get("devices"))
    eventually(
        "the devices are counted", lambda: cluster.api("GET", f"tenants/{cluster.tenant}")["use"]["devices"] == count
    )
    return [count > 0]


def records(cluster: Cluster, topic: str, offsets: dict[int, int]) -> list[Any]:
    """The pumps' records from each shard's offset on, in the order of each device."""
    events = []
    for shard in range(cluster.file()["shards"]):
        query = f"after={offsets[shard] - 1}" if offsets.get(shard) else "from=oldest"
        while items := cluster.get(f"feeds/{topic}/{shard}?{query}"):
            events += [item["event"] for item in items if item["event"]["device"] in PUMPS]
            query = f"after={items[-1]['number']}"
    return sorted(events, key=lambda event: event["device"])


def unread_records(cluster: Cluster, _: Fixture) -> list[Any]:
    groups = cluster.get("groups")
    return [group["name"] for group in groups] + [
        [group["name"], event["device"], event["body"]]
        for group in groups
        for event in records(cluster, "telemetry", {it["shard"]: it["next"] for it in group["cursors"]})
    ]


def sorted_by_device(path: str) -> Reader:
    return lambda cluster, _: sorted(cluster.get(path), key=lambda item: item["device"])


def dead_letters(cluster: Cluster, fixture: Fixture) -> list[Any]:
    path = "routes/export/dead-letters"
    return [
        letter for item in sorted_by_device(path)(cluster, fixture) for letter in cluster.get(f"{path}/{item['id']}")
    ]


def executions(cluster: Cluster, fixture: Fixture) -> list[Any]:
    return [it for job in cluster.get("jobs") for it in sorted_by_device(f"jobs/{job['id']}/devices")(cluster, fixture)]


def receipts(cluster: Cluster, fixture: Fixture) -> list[Any]:
    return [
        it for it in fixture.receipts if cluster.api("GET", f"receipts/{it}")["state"] in ("committed", "recovered")
    ]


def tokens(cluster: Cluster, fixture: Fixture) -> list[Any]:
    return cluster.send("GET", "/api/v1/tokens", token=fixture.token).body.get("items", [])


def image_files(cluster: Cluster, _: Fixture) -> list[Any]:
    links = [cluster.api("POST", f"artifacts/{it['artifact']}/link", {})["url"] for it in cluster.get("artifacts")]
    downloads = [cluster.send("GET", link[link.index("/artifacts/") :]) for link in links]
    return [hashlib.sha256(it.body.encode()).hexdigest() for it in downloads if it.status == 200]


def uploads(cluster: Cluster, _: Fixture) -> list[Any]:
    store = Path(cluster.environment["HOLDFAST_UPLOADS_URL"])
    return sorted([file.parent.name, file.read_text()] for file in store.glob(f"{cluster.tenant}/*/log"))


def audit_log(cluster: Cluster, _: Fixture) -> list[Any]:
    cluster.command("audit", "verify")
    return cluster.get("audit?kind=changed&limit=1000")


def sessions(cluster: Cluster, _: Fixture) -> list[Any]:
    with cluster.connect(PUMPS[-1]) as client:
        return ["resumed"] if client.user_data_get() else []


def password(cluster: Cluster, _: Fixture) -> list[Any]:
    with dial(cluster.file()["nodes"][0]["mqtt"]) as stream:
        code = RawMqtt(stream).connect("socket", PASSWORD, f"socket@{cluster.tenant}")
    path = "devices/socket"
    eventually("the socket disconnects", lambda: cluster.api("GET", path)["connection"]["state"] != "connected")
    return [code == 0, cluster.api("GET", path)["credentials"]]


def accepted_login(device: str, login: str, password: str = "") -> Reader:
    def read(cluster: Cluster, _: Fixture) -> list[Any]:
        with cluster.log_in(device, login, password) as client:
            return [client is not None]

    return read


def topic_variables(cluster: Cluster, _: Fixture) -> list[Any]:
    """The device has bound `base` in an earlier session."""
    with cluster.log_in("plug", "kitchen", PASSWORD) as client:
        assert client
        client.exchange(0x82, b"\0\1" + string("#") + b"\0")
        cluster.api("PATCH", "devices/plug/twin/desired", {"at": time.time()})
        return [b"kitchen/down" in client.stream.recv(4096)]


def rule_state(cluster: Cluster, _: Fixture) -> list[Any]:
    """A higher level raises an alarm only if the rule remembers the previous one."""
    cluster.api("POST", "devices/gauge/telemetry", {"level": 2})
    alarms = cluster.get("alarms?rule=rising")
    cluster.api("POST", "devices/gauge/telemetry", {"level": 1})
    return [alarm["values"] for alarm in alarms]


def ca_key(cluster: Cluster, _: Fixture) -> list[Any]:
    """Issuing a certificate needs the CA's private key."""
    if not cluster.get("ca"):
        return []
    cluster.api("PUT", "devices/gauge/credentials", {"type": "keys", "primary_key": KEY})
    certificate = EstClient(cluster, cluster.tenant).request(f"gauge:{KEY}").read_text()
    return [line for line in certificate.splitlines() if line.startswith("issuer")]


PROBES = {
    # Devices
    "devices": Probe(per_device("", "id", "status", "created_at", "etag")),
    "device count": Probe(device_count),
    "credentials": Probe(per_device("/credentials")),
    "password": Probe(password, writes=True),
    "assignments": Probe(per_device("", "login", "login_type")),
    "login name": Probe(accepted_login("plug", "kitchen", PASSWORD), writes=True),
    "login token": Probe(accepted_login("sensor", TOKEN), writes=True),
    "topic variables": Probe(topic_variables, writes=True),
    "issued certificates": Probe(per_device("/credentials", devices=["meter"])),
    "modules": Probe(per_device("/twin", "desired", devices=MODULES)),
    "module credentials": Probe(per_device("/credentials", devices=MODULES)),
    "tags and desired": Probe(per_device("/twin", "tags", "desired")),
    "reported": Probe(per_device("/twin", "reported")),
    "twin versions": Probe(per_device("/twin", "versions", "updated_at")),
    "twin written on both stamps": Probe(
        per_device("/twin", "tags", "desired", "reported", devices=["shared"]), ignored="after"
    ),
    "sessions": Probe(sessions, writes=True),
    "telemetry": Probe(per_device("/telemetry")),
    "receipts": Probe(receipts),
    "queued messages": Probe(per_device("/messages")),
    "dead messages": Probe(per_device("/messages/dead")),
    "message outcomes": Probe(per_device("/messages/feedback")),
    "rejections": Probe(per_device("/rejected")),
    # Rules and jobs
    "open alarms": Probe(sorted_by_device("alarms?rule=hot")),
    "cleared alarms": Probe(sorted_by_device("alarms?rule=hot&state=cleared")),
    "notifications": Probe(sorted_by_device("deliveries"), ignored="reason"),
    "rule state": Probe(rule_state, writes=True),
    "jobs": Probe(resources("jobs"), ignored="counts reasons targeted addressed"),
    "job totals": Probe(lambda cluster, _: [job["counts"] for job in cluster.get("jobs")]),
    "executions": Probe(executions),
    "configurations": Probe(resources("configurations")),
    "applied configurations": Probe(per_device("/configurations", "settings", devices=["gauge"])),
    # Feeds and history
    "telemetry feed": Probe(lambda cluster, _: records(cluster, "telemetry", {})),
    "change feed": Probe(lambda cluster, _: records(cluster, "changes", {}), ignored="id", grows=True),
    "consumer offsets": Probe(unread_records),
    "dead letters": Probe(dead_letters, ignored="id"),
    "audit log": Probe(audit_log, grows=True),
    "usage": Probe(resources("usage"), ignored="from to archive_bytes connected_minutes"),
    "telemetry usage": Probe(lambda cluster, _: [it["messages"] for it in cluster.get("usage")]),
    "SLO counts": Probe(lambda cluster, _: [slo["good"] for slo in cluster.get("slos")]),
    "SQL": Probe(sql("SELECT device, payload FROM telemetry WHERE device LIKE 'pump%' ORDER BY 1, seq")),
    "archived history": Probe(sql("SELECT device, payload FROM telemetry WHERE device = 'retired' ORDER BY seq")),
    # `out_of_reach` names the other stamp.
    "erasures": Probe(resources("erasures"), ignored="out_of_reach", grows=True),
    "uploads": Probe(uploads),
    # Definitions
    "routes": Probe(resources("routes"), ignored="behind sent refused state last_success_at last_error dead_letters"),
    "rules": Probe(resources("rules")),
    "tables": Probe(resources("tables", "tables/limits")),
    "restore record": Probe(resources("backups/restore"), ignored="missing_artifacts health_issues worries"),
    "retention policies": Probe(resources("retention-policies/default")),
    "conflicts": Probe(resources("tenants/{tenant}/conflicts"), ignored="id", grows=True),
    "allocations": Probe(lambda cluster, _: [it.get("allocation") for it in cluster.get("enrollments/roaming")]),
    "edges": Probe(resources("edges"), ignored="last_contact version devices backlog uploaded problems settings"),
    "edge settings": Probe(
        lambda cluster, _: [it["requested"] for edge in cluster.get("edges") for it in edge["settings"]["items"]]
    ),
    "device CA": Probe(resources("ca"), ignored="recovery"),
    "device CA key": Probe(ca_key, writes=True),
    "models": Probe(resources(f"models/{MODEL}")),
    "model settings": Probe(
        lambda cluster, _: [it["id"] for it in cluster.get("models") if it["enforcement"] == "report"]
    ),
    "standing assignments": Probe(resources("model-assignments")),
    "decoders": Probe(resources("decoders")),
    "profiles": Probe(resources("profiles/plug")),
    "SLOs": Probe(lambda cluster, _: [[it["name"], it["indicator"], it["target"]] for it in cluster.get("slos")]),
    "dashboards": Probe(resources("dashboards/fleet")),
    "settings": Probe(resources("tenants/{tenant}/settings/history")),
    # The rest of the catalog, and what devices store about it
    "tenant": Probe(resources("tenants/{tenant}"), ignored="use etag updated_at"),
    "tokens": Probe(tokens),
    "access policies": Probe(resources("policies/backend/keys")),
    "enrollment groups": Probe(resources("enrollments/meters")),
    "enrolled devices": Probe(resources("enrollments/meters/registrations")),
    "individual enrollments": Probe(resources("individual-enrollments")),
    "assigned models": Probe(lambda cluster, _: [it["id"] for it in cluster.get(f"devices?where=model='{MODEL}'")]),
    "gateways": Probe(per_device("", "gateway", devices=["valve"])),
    "edge conflicts": Probe(resources(f"edges/{EDGE}/conflicts")),
    "images": Probe(resources("artifacts"), ignored="copies nodes"),
    "image files": Probe(image_files),
}
