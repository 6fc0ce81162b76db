"""Tests the replication between stamps, and resharding. Usage: stamps.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import urllib.parse
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer
from polling import eventually
from secure_cluster import execute
from stamp_cluster import Stamp, run_scenario
from stamps_archive import await_blocked_history, hidden, raw_files, sql

DEVICES = [f"pump-{number}" for number in range(24)]
SECRET = "Zq7xKp2Wm9Rt4Vb6"


def start_linked(eu: Stamp, us: Stamp, shards: tuple[int, int] = (4, 4)) -> None:
    eu.create(shards=shards[0])
    us.create(shards=shards[1])
    eu.link(us)


def publish(stamp: Stamp, values: range, tenant: str = "") -> list[str]:
    """Returns the receipts."""
    path = "/api/v1/devices/{}/telemetry"
    return [stamp.request("POST", path.format(d), {"v": v}, tenant)["receipt"] for v in values for d in DEVICES]


def populate(stamp: Stamp, tenant: str = "default") -> list[str]:
    for device in DEVICES:
        stamp.request("PUT", f"/api/v1/devices/{device}", {}, tenant)
    return publish(stamp, range(3), tenant)


def consume(stamp: Stamp, count: int, token: str = "") -> list[tuple[str, bytes]]:
    """Reads `count` records as the Kafka group `billing`, and commits."""
    file = stamp.file()
    consumer = Consumer(
        {
            "bootstrap.servers": file["nodes"][0]["kafka"],
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "token",
            "sasl.password": token or file["token"],
            "group.id": "billing",
            "auto.offset.reset": "earliest",
            "enable.auto.offset.store": False,
        }
    )
    consumer.subscribe(["telemetry"])
    records: list[tuple[str, bytes]] = []

    def poll() -> bool:
        while len(records) < count and (message := consumer.poll(0.5)) is not None:
            assert message.error() is None, message.error()
            records.append(((message.key() or b"").decode(), message.value() or b""))
            consumer.store_offsets(message)
        return len(records) == count

    eventually("the group has read its records", poll)
    consumer.commit(asynchronous=False)
    consumer.close()
    return records


def assert_complete(records: list[tuple[str, bytes]], values: range) -> None:
    for device in DEVICES:
        assert [value for key, value in records if key == device] == [b'{"v": %d}' % v for v in values], device


def connack(stamp: Stamp, version: int) -> bytes:
    body = b"\0\4MQTT" + bytes([version]) + b"\2\0\x3c" + (b"\0" if version == 5 else b"") + b"\0\6pump-1"
    host, port = stamp.file()["nodes"][0]["mqtt"].split(":")
    with socket.create_connection((host, int(port)), 30) as connection:
        connection.sendall(bytes([0x10, len(body)]) + body)
        return connection.recv(256)


def whole_tenant(eu: Stamp, us: Stamp) -> None:
    start_linked(eu, us)
    eu.run("tenant", "create", "acme")
    us.run("tenant", "create", "bolt")
    token = eu.result("token", "create", "--name", "app", "--role", "owner", "--tenant", "acme")["token"]
    eu.request("PUT", "/api/v1/devices/private", {})
    receipts = populate(eu, "acme")
    records = consume(eu, 30, token)
    eu.replicate("acme", us)
    us.replicate("bolt", eu)
    receipts += publish(eu, range(3, 5), "acme")
    eu.replicate("acme", us)

    assert [stamp.is_ready(tenant) for stamp in (eu, us) for tenant in ("acme", "bolt")] == [True, False, False, True]
    assert us.send("GET", "/api/v1/devices/private").status == 404
    read = us.send("GET", "/api/v1/devices/pump-1", token=token)
    assert read.status == 200 and int(read.headers["X-Holdfast-Replication-Lag-Ms"]) >= 0
    write = us.send("PUT", "/api/v1/devices/new", {}, token)
    assert (write.status, write.body["active_url"]) == (421, f"http://{eu.file()['nodes'][0]['http']}")
    assert eu.send("POST", "/api/v1/tenants/acme/switchover", {}, token).status == 403

    assert us.result("tenant", "switchover", "acme", "--to", "us")["epoch"] == 1
    assert eu.send("PUT", "/api/v1/devices/new", {}, token).status == 421
    publish(us, range(5, 6), "acme")
    assert_complete(records + consume(us, 6 * len(DEVICES) - 30, token), range(6))
    assert {us.send("GET", f"/api/v1/receipts/{it}", token=token).body["state"] for it in receipts} == {"committed"}
    us.run("audit", "verify", "--tenant", "acme")
    us.run("tenant", "replicate", "acme", "--verify")

    assert eu.send("PATCH", "/api/v1/tenants/acme", {"enabled": False}).status == 421
    assert "run this there" in eu.run("tenant", "replicate", "acme", "--stop", "--force", code=65)
    us.run("tenant", "replicate", "acme", "--stop")
    us.replicate("acme", eu)
    assert "--stop" in us.run("stamp", "unlink", "eu", code=65)
    us.run("tenant", "replicate", "acme", "--stop")
    eventually("eu has deleted its copy", lambda: eu.send("GET", "/api/v1/tenants/acme").status == 404)
    assert eu.send("GET", "/api/v1/devices", token=token).status == 401
    assert us.telemetry("pump-1", "acme") == [{"v": v} for v in range(6)]


def invitations(eu: Stamp, us: Stamp) -> None:
    eu.create()
    us.create(shards=6)
    operator = eu.result("token", "create", "--name", "ops", "--role", "operator")["token"]
    assert eu.send("POST", "/api/v1/stamps/invitations", {"name": "us"}, operator).status == 403
    replaced, invitation = eu.run("stamp", "invite", "us"), eu.run("stamp", "invite", "us")
    for stamp, text, reason in [
        (us, replaced, "was replaced"),
        (us, invitation[:-20], "incomplete"),
        (us, "hello", "not an invitation"),
        (us, eu.run("stamp", "invite", "asia"), "is called us"),
        (eu, invitation, "use it on stamp us"),
    ]:
        assert reason in stamp.run("stamp", "link", "--invite-file", eu.scratch("invite", text), code=65)
    wrapped = eu.scratch("invite", f"{invitation[:70]}\r\n{invitation[70:]}", "utf-16")
    assert us.result("stamp", "link", "--invite-file", wrapped)["links"][0]["state"] == "up"
    assert "not a multiple" in eu.run("tenant", "replicate", "default", "--to", "us", code=65)
    assert "not linked" in eu.run("tenant", "replicate", "default", "--to", "asia", code=65)
    eu.run("stamp", "unlink", "us")
    assert "was used" in us.run("stamp", "link", "--invite-file", wrapped, code=65)
    eventually("the link is down", lambda: us.metric("holdfast_stamp_link_up") == 0)


def dead_link(eu: Stamp, us: Stamp) -> None:
    eu.environment["HOLDFAST_REPLICATION_BACKLOG_BYTES"] = "64KiB"
    start_linked(eu, us)
    us.request("PUT", "/api/v1/devices/local", {})
    assert "not empty" in eu.run("tenant", "replicate", "default", "--to", "us", code=65)
    us.request("DELETE", "/api/v1/devices/local")
    eu.request("PUT", "/api/v1/devices/pump-1", {})
    eu.replicate("default", us)
    assert connack(us, 4) == b"\x20\2\0\3"
    redirect = connack(us, 5)
    assert redirect[3] == 0x9C and redirect.endswith(eu.file()["nodes"][0]["mqtt"].encode())

    us.down()
    messages = [{"n": number, "padding": os.urandom(2000).hex()} for number in range(100)]
    for message in messages:
        eu.request("POST", "/api/v1/devices/pump-1/telemetry", message)
    eventually("the lag grows", lambda: eu.metric("holdfast_replication_lag_seconds") > 3)
    eventually("the overflow is counted", lambda: eu.metric("holdfast_replication_backlog_overflows_total"))
    assert "needs both stamps" in eu.run("tenant", "switchover", "default", "--to", "us", code=69)

    eu.down()
    eu.up()
    assert not eu.is_ready("default")
    assert eu.send("PUT", "/api/v1/devices/pump-2", {}).status == 503
    assert "--force" in eu.run("tenant", "resume", "default", code=65)
    eu.run("tenant", "resume", "default", "--force")
    eu.request("PUT", "/api/v1/devices/pump-2", {})

    us.up()
    eu.replicate("default", us)
    eu.run("tenant", "replicate", "default", "--verify")
    eu.run("tenant", "switchover", "default", "--to", "us")
    assert us.telemetry("pump-1") == messages

    # Writes that a full backlog has dropped stay on their stamp until an operator gives them up.
    us.replicate("default", eu)
    us.run("tenant", "switchover", "default", "--to", "eu")
    us.down()
    overflows = eu.metric("holdfast_replication_backlog_overflows_total")
    for message in messages:
        eu.request("POST", "/api/v1/devices/pump-2/telemetry", message)
    eventually("the backlog overflows", lambda: eu.metric("holdfast_replication_backlog_overflows_total") > overflows)
    eventually("the log is trimmed", lambda: eu.replication()["backlog_bytes"] <= 64 << 10)
    eu.down()
    us.up()
    us.run("tenant", "failover", "default", "--accept-data-loss")
    eu.up()
    eventually("us reports the loss", lambda: "cannot be recovered" in str(us.replication()["problem"]))
    assert eu.replication()["state"] == "fenced" and eu.telemetry("pump-2") == messages
    us.run("tenant", "conflicts", "default", "--clear")
    us.replicate("default", eu)


def tag(stamp: Stamp, side: str) -> None:
    """Both sides write `owner`, and a tag of their own. The log of each shard gets several pages."""
    for device in DEVICES:
        for text in ("draft", side):
            stamp.request("PATCH", f"/api/v1/devices/{device}/twin/tags", {"owner": text * 1000, side: True})
    for number in range(12):
        stamp.request("PATCH", "/api/v1/devices/pump-0/twin/desired", {side: f"{number:x}" * 15_000})
        stamp.request("PATCH", "/api/v1/devices/pump-0/twin/desired", {f"{side}{number}": number})


def apply_conflicts(active: Stamp, standby: Stamp) -> None:
    """Leaves only the conflicts that `tag` has not caused."""

    def tags(device: str) -> Any:
        return active.request("GET", f"/api/v1/devices/{device}/twin")["tags"]

    def apply(*options: str) -> list[int]:
        result = active.result("tenant", "conflicts", "default", "--apply", *options)
        return [result.get("applied", 0), result.get("applicable", 0), result["skipped"]]

    path, listed = "/api/v1/tenants/default/conflicts", []
    assert all(tags(device) == {"owner": "new" * 1000, "old": True, "new": True} for device in DEVICES)
    assert len(active.request("GET", "/api/v1/devices/pump-0/twin")["desired"]) == 26
    page = standby.request("GET", f"{path}?object=tags&limit=5")
    while "next" in page:
        listed += page["items"]
        page = standby.request("GET", f"{path}?object=tags&limit=5&after={urllib.parse.quote(page['next'])}")
    values = sorted((it["device"], json.loads(it["value"])["owner"]) for it in listed + page["items"])
    assert values == [(device, "old" * 1000) for device in sorted(DEVICES)]
    eventually("the metric counts them", lambda: active.metric("holdfast_replication_conflicts") == len(DEVICES) + 2)

    scopes = [f"--scope={it}" for it in ("tenants:write", "devices:read", "devices:write")]
    token = active.result("token", "create", "--name", "no-twins", "--role", "owner", *scopes)["token"]
    assert active.send("POST", f"{path}/apply", {}, token).status == 403
    assert standby.send("POST", f"{path}/apply", {}).status == 409
    assert apply("--dry-run") == [0, len(DEVICES) + 1, 1] and tags("pump-1")["owner"] == "new" * 1000
    assert apply("--device", "pump-1") == [1, 0, 0]
    active.run("erase", "create", "--device", "pump-23", "--wait")
    assert apply("--object", "tags") == [len(DEVICES) - 2, 0, 0]
    assert all(tags(device) == {"owner": "old" * 1000, "old": True, "new": True} for device in DEVICES[:-1])
    assert "conflicts/apply" in json.dumps(active.request("GET", "/api/v1/audit?kind=changed&limit=1000"))
    eventually("the standby follows", lambda: standby.replication()["conflicts"] == 2)
    active.run("tenant", "replicate", "default", "--verify")


def failback(eu: Stamp, us: Stamp) -> None:
    start_linked(eu, us)
    populate(eu)
    for device in ("retired", "replaced"):
        eu.request("PUT", f"/api/v1/devices/{device}", {})
    consume(eu, 3 * len(DEVICES))
    job = eu.result("job", "run", eu.scratch("job.toml", 'devices = ["pump-3"]\ndo = { desired = { x = 1 } }\n'))["id"]
    revoked = eu.result("token", "create", "--name", "leaked", "--role", "viewer", "--tenant", "default")
    eu.replicate("default", us)
    us.down()
    unreplicated = publish(eu, range(3, 5))
    eu.run("token", "revoke", revoked["id"])
    eu.request("DELETE", "/api/v1/devices/retired")
    for device in ("added", "added%2Fmodules%2Fm", "replaced%2Fmodules%2Fm"):
        eu.request("PUT", f"/api/v1/devices/{device}", {})
    for device in ("pump-1", "pump-2"):
        eu.request("PATCH", f"/api/v1/devices/{device}/twin/desired", {"by": "eu"})
    tag(eu, "old")
    eu.run("job", "stop", job)
    eu.signal(signal.SIGKILL)

    us.up()
    assert "--accept-data-loss" in us.run("tenant", "failover", "default", code=65)
    us.run("tenant", "failover", "default", "--accept-data-loss")
    assert {us.request("GET", f"/api/v1/receipts/{it}")["state"] for it in unreplicated} == {"unreplicated"}
    publish(us, range(5, 6))
    us.request("PATCH", "/api/v1/devices/pump-2/twin/desired", {"by": "us"})
    us.request("DELETE", "/api/v1/devices/replaced")
    for device in ("replaced", "retired%2Fmodules%2Fm"):
        us.request("PUT", f"/api/v1/devices/{device}", {})
    tag(us, "new")
    cursors = us.result("group", "list")["items"][0]["cursors"]
    assert sum(cursor["behind"] for cursor in cursors) == len(DEVICES), cursors

    eu.up()
    assert eu.send("PUT", "/api/v1/devices/split-brain", {}).status in (421, 503)
    eventually("the writes are recovered", lambda: us.replication()["last_failover"]["recovered"])
    assert {us.request("GET", f"/api/v1/receipts/{it}")["state"] for it in unreplicated} == {"recovered"}
    us.replicate("default", eu)
    us.run("tenant", "switchover", "default", "--to", "eu")
    assert all([it["v"] for it in eu.telemetry(device)] == [0, 1, 2, 5, 3, 4] for device in DEVICES)
    assert eu.send("GET", "/api/v1/devices", token=revoked["token"]).status == 401
    assert eu.send("GET", "/api/v1/devices/retired").status == 404
    modules = [eu.send("GET", f"/api/v1/devices/{it}%2Fmodules%2Fm").status for it in ("added", "replaced", "retired")]
    assert modules == [200, 404, 404], "a module follows its device"
    listed = eu.result("tenant", "conflicts", "default", "--device", "replaced", "--clear")["items"]
    assert [(it["device"], it["object"]) for it in listed] == [("replaced/modules/m", "registration")]
    desired = [eu.request("GET", f"/api/v1/devices/{device}/twin")["desired"]["by"] for device in ("pump-1", "pump-2")]
    assert desired == ["eu", "us"]
    apply_conflicts(eu, us)
    conflicts = eu.result("tenant", "conflicts", "default", "--clear")["items"]
    assert {(it["device"], it["object"]) for it in conflicts} == {("pump-2", "desired"), (None, f"job {job}")}, (
        conflicts
    )
    assert eu.result("tenant", "conflicts", "default")["items"] == []
    eu.run("audit", "verify")


def second_copy(eu: Stamp, us: Stamp) -> None:
    def send(stamp: Stamp, count: int) -> list[str]:
        messages = [os.urandom(4000).hex() for _ in range(count)]
        for message in messages:
            stamp.request("POST", "/api/v1/devices/pump-1/telemetry", message)
        return messages

    # The archive's files would count as transferred too.
    for stamp in (eu, us):
        stamp.up("--nodes=1", "--shards=1", f"--base-port={stamp.port}", "--no-archive")
    eu.link(us)
    eu.request("PUT", "/api/v1/devices/pump-1", {})
    history = send(eu, 150)
    eu.replicate("default", us)
    eu.down()
    us.run("tenant", "failover", "default", "--accept-data-loss")
    later = send(us, 60)

    # At this rate, the new copy cannot be complete before the active stamp fails.
    eu.environment["HOLDFAST_REPLICATION_RATE_BYTES"] = "16KiB"
    eu.up()
    eventually("eu takes a new copy", lambda: eu.metric("holdfast_replication_bytes_total") > 20_000)
    us.signal(signal.SIGKILL)
    assert [eu.replication()[key] for key in ("state", "can_take_over")] == ["copying", True]
    eu.run("tenant", "failover", "default", "--accept-data-loss")
    assert eu.telemetry("pump-1") == history

    del eu.environment["HOLDFAST_REPLICATION_RATE_BYTES"]
    eu.down()
    eu.up()
    us.up()
    eventually("the writes are recovered", lambda: eu.replication()["last_failover"]["recovered"])
    eu.replicate("default", us)
    eu.run("tenant", "replicate", "default", "--verify")
    assert eu.telemetry("pump-1") == us.telemetry("pump-1") == history + later
    # The recovered messages have new numbers, in the device's history and in the feed.
    assert us.metric("holdfast_replication_bytes_total") < 3 * len("".join(later))


def files_with_secret(stamp: Stamp) -> list[Path]:
    def contains(path: Path) -> bool:
        try:
            return SECRET.encode() in path.read_bytes()
        except OSError:
            return False

    return [path for path in stamp.directory.rglob("*") if contains(path)]


def erasure(eu: Stamp, us: Stamp) -> None:
    start_linked(eu, us)
    eu.replicate("default", us)
    for device, place in (("car-7", SECRET), ("car-8", "home")):
        eu.request("PUT", f"/api/v1/devices/{device}", {})
        eu.request("POST", f"/api/v1/devices/{device}/telemetry", {"place": place})
    eu.replicate("default", us)
    us.run("archive", "flush")
    assert files_with_secret(us)

    us.down()
    identifier = eu.result("erase", "create", "--device", "car-7")["id"]
    eventually("the erasure waits for us", lambda: "stamp us" in eu.run("erase", "show", identifier))
    us.up()
    assert eu.result("erase", "show", identifier, "--wait")["state"] == "done"
    for stamp in (eu, us):
        stamp.run("erase", "verify", identifier)
        assert files_with_secret(stamp) == []
        assert stamp.request("POST", "/api/v1/sql", {"query": "SELECT device FROM telemetry"})["rows"] == [["car-8"]]
    eu.run("tenant", "replicate", "default", "--verify")


def test_devices(eu: Stamp, us: Stamp) -> None:
    start_linked(eu, us)
    eu.replicate("default", us)
    path = "/api/v1/test-runs/run12345"
    eu.request("PUT", path, {"kind": "load_test", "name": "test", "lease_secs": 3600})
    eu.request("POST", f"{path}/devices", {"devices": [{"id": "a"}, {"id": "b"}]})
    assert eu.request("GET", path)["peer_stamps"] == ["us"]
    eu.run("tenant", "switchover", "default", "--to", "us", "--force")
    eu.request("POST", f"{path}/end", {})
    for command in ("status", "heal"):
        text = us.run("chaos", command)
        assert "tenant default has 2 devices of test run run12345" in text and "nothing" not in text, text
    assert us.result("device", "list", "--where", "enrolled = 'test-run/run12345'", "--count")["count"] == 2

    us.replicate("default", eu)
    us.run("tenant", "switchover", "default", "--to", "eu", "--force")
    eventually("the run has ended", lambda: eu.request("GET", path)["state"] == "ended")
    eventually("the devices are gone from us", lambda: "this stamp has nothing to heal" in us.run("chaos", "status"))


def assert_resharded(stamp: Stamp, receipts: list[str], records: list[Any]) -> None:
    assert {stamp.request("GET", f"/api/v1/receipts/{it}")["state"] for it in receipts} == {"committed"}
    assert max(int(receipt.split("-")[0]) for receipt in publish(stamp, range(3, 4))) >= 4
    assert_complete(records + consume(stamp, 4 * len(DEVICES) - len(records)), range(4))
    stamp.run("audit", "verify")
    stamp.run("archive", "flush")
    assert sql(stamp, "SELECT count(*) FROM telemetry WHERE device <> 'retired'")["rows"] == [[96]]
    moved = next(
        it for it, receipt in zip(DEVICES, publish(stamp, range(1)), strict=True) if int(receipt.split("-")[0]) >= 4
    )
    assert moved in stamp.run("audit", "list", "--device", moved, "--output", "json")
    stamp.run("erase", "verify", stamp.result("erase", "create", "--device", moved, "--wait")["id"])
    logs = "".join(log.read_text() for log in stamp.directory.glob("*/node.log"))
    assert logs.count("erasure finished") <= 1, "the erasure was reported as done before its last purge"
    assert moved not in stamp.run("audit", "list", "--device", moved, "--output", "json")
    stamp.run("audit", "verify")


def online_reshard(eu: Stamp, us: Stamp) -> None:
    start_linked(eu, us, shards=(4, 12))
    eu.request("PUT", "/api/v1/devices/retired", {})
    eu.request("POST", "/api/v1/devices/retired/telemetry", {"v": 0})
    consume(eu, 1)
    eu.run("archive", "flush")
    with hidden(raw_files(eu)):
        await_blocked_history(eu, us)
        assert "archived history" in eu.run("tenant", "switchover", "default", "--to", "us", code=65)
    eu.replicate("default", us)
    receipts, records = populate(eu), consume(eu, 30)
    eu.replicate("default", us)
    assert eu.result("tenant", "switchover", "default", "--to", "us", "--wait-for-consumers", "1s")["state"] == "moved"
    assert "cannot be reversed" in eu.last_stderr
    eventually("us is active", lambda: us.is_ready("default"))
    assert eu.send("GET", "/api/v1/devices").status == 421
    psql = ("psql", "-X", f"postgresql://me@{eu.file()['nodes'][0]['postgres']}/default", "-c", "SELECT 1")
    assert "active on stamp us" in execute(*psql, code=1, PGPASSWORD=eu.file()["token"])
    assert sql(us, "SELECT v FROM telemetry WHERE device = 'retired'")["rows"] == [[0]]
    assert_resharded(us, receipts, records)

    # An erasure also runs on the old cluster, and waits for it.
    eu.down()
    partial = us.result("erase", "create", "--device", "retired", "--where", "body.v = 0")["id"]
    eventually("the erasure waits", lambda: "stamp unlink eu" in str(us.result("erase", "show", partial)))
    eu.up()
    eventually("the erasure is done", lambda: us.result("erase", "show", partial)["state"] == "done")
    for item in us.result("erase", "list")["items"]:
        eu.run("erase", "verify", item["id"])
    eu.run("tenant", "replicate", "default", "--stop")
    eventually("eu has deleted its copy", lambda: eu.replication()["state"] == "unreplicated")
    assert not eu.is_ready("default")
    eu.run("tenant", "update", "default", "--enable")
    assert eu.request("GET", "/api/v1/devices")["items"] == []


def offline_reshard(eu: Stamp, us: Stamp) -> None:
    backup, archive = (str(eu.directory.parent / name) for name in ("backup", "archive"))
    us.environment = eu.environment = {**os.environ, "HOLDFAST_ARCHIVE_URL": archive}
    eu.create()
    receipts, records = populate(eu), consume(eu, 30)
    eu.run("archive", "flush")
    eu.run("backup", "create", "--to", backup)
    eu.down()
    restore = ["backup", "restore", "--from", backup, "--base-port", str(us.port)]
    restore += ["--root-key-file", str(eu.directory / "root_key")]
    assert "not a multiple" in us.run(*restore, "--shards", "6", code=65)
    assert us.result(*restore, "--shards", "12")["devices"] == len(DEVICES)
    us.up()
    eventually("us is ready", lambda: us.is_ready("default"))
    us.run("backup", "resume")
    us.run("archive", "adopt")
    assert_resharded(us, receipts, records)


def runbook(eu: Stamp, us: Stamp) -> None:
    """Runs every shell block of the runbook in order."""
    text = (Path(__file__).parents[2] / "docs/operate/region-failover.md").read_text()
    script = "\n".join(re.findall(r"```sh\n(.*?) *```", text, re.DOTALL))
    script = script.replace("18830", str(eu.port)).replace("18930", str(us.port))
    tools = eu.directory.parent / "bin"
    tools.mkdir()
    (tools / "holdfast").symlink_to(eu.binary)
    environment = {**os.environ, "PATH": f"{tools}:{os.environ['PATH']}"}
    command = ["bash", "-euxo", "pipefail", "-c", script]
    subprocess.run(command, cwd=tools.parent, env=environment, stdin=subprocess.DEVNULL, check=True)
    assert eu.replication("acme")["epoch"] == 4 and eu.is_ready("acme")
    assert eu.telemetry("pump-1", "acme") == [{"v": 1}, {"v": 2}]


if __name__ == "__main__":
    SCENARIOS = [whole_tenant, invitations, dead_link, failback, erasure, online_reshard, offline_reshard, runbook]
    run_scenario([*SCENARIOS, second_copy, test_devices], sys.argv[1:])
