"""Tests the guarantees of erasures. Usage: erasure.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import hashlib
import json
import sys
import time
from pathlib import Path
from typing import Any

from erasure_cluster import PUBLIC, SECRET, ErasureCluster
from mock_webhook import start_webhook
from polling import eventually

DAY_MS = 86_400_000
EVERYWHERE = {".log", ".sst", "telemetry", "changes", "archive", "audit"}


def reject_secret(body: bytes) -> int:
    """Makes dead letters of the records and notifications that contain the secret."""
    return 422 if SECRET.encode() in body else 204


def counts(report: Any) -> dict[str, int]:
    return {tier["tier"]: tier["records"] for tier in report["tiers"]}


def values(cluster: ErasureCluster, device: str) -> list[int]:
    return [item["body"]["v"] for item in cluster.request("GET", f"/api/v1/devices/{device}/telemetry")["items"]]


def whole_device(cluster: ErasureCluster) -> None:
    cluster.enable_stores()
    cluster.create(3)
    cluster.add_webhook(start_webhook(reject_secret))
    rule = 'raise = "body.place <> \'home\'"\nthen = [{ webhook = "hook" }]\n'
    cluster.run("rule", "put", cluster.scratch("away.toml", rule))
    others = [f"car-7{number}" for number in range(8)]
    for device, text in [*((other, PUBLIC) for other in others), ("car-7", SECRET)]:
        cluster.register(device)
        cluster.run("device", "twin", device, "--tags", json.dumps({"owner": text}))
        cluster.request("POST", f"/api/v1/devices/{device}/messages", json.dumps({"payload": text}).encode())
        for place in (text, "home", text):
            cluster.send(device, json.dumps({"place": place, "v": 1}).encode())
    job = 'devices = ["car-7", "car-70"]\ndo = { tags = { seen = true } }\n'
    cluster.run("job", "run", cluster.scratch("job.toml", job), "--watch")
    executions = f"/api/v1/jobs/{cluster.request('GET', '/api/v1/jobs')['items'][0]['id']}/devices"
    point = cluster.persist()
    assert cluster.places(SECRET) >= EVERYWHERE, cluster.places(SECRET)
    retained = {line for line in cluster.feed("telemetry").splitlines() if " car-7 " not in line}

    cluster.run("cluster", "stop", "3")
    erasure = cluster.result("erase", "create", "--device", "car-7")["id"]
    for node in (1, 2):
        cluster.kill(node)
    for node in (1, 2):
        cluster.run("cluster", "start", str(node), code=None)
    eventually("only node 3 remains", lambda: "Node 3 is offline" in cluster.run("erase", "show", erasure, code=None))
    assert "node 3" in cluster.run("erase", "verify", erasure, code=1)
    cluster.register("car-7")
    cluster.send("car-7", b'{"v": 99}')
    cluster.run("cluster", "start", "3")
    eventually("it is done", lambda: cluster.result("erase", "show", erasure, "--wait")["state"] == "done")

    assert not cluster.places(SECRET), cluster.places(SECRET)
    assert cluster.places(PUBLIC) >= EVERYWHERE - {".log"}
    assert set(cluster.feed("telemetry").splitlines()) > retained
    assert values(cluster, "car-7") == [99]
    assert cluster.sql("SELECT \"sum\" FROM telemetry_1d WHERE device = 'car-7'") == [[99]]
    assert [item["device"] for item in cluster.request("GET", executions)["items"]] == ["car-70"]
    report = cluster.run("erase", "verify", erasure)
    assert "hash of the device id" in report and "holdfast enrollment delete" in report, report
    cluster.run("audit", "verify")
    cluster.assert_digests_agree()

    assert cluster.restore(point)
    assert not cluster.places(SECRET), cluster.places(SECRET)
    assert [device["id"] for device in cluster.request("GET", "/api/v1/devices")["items"]] == others
    assert [item["device"] for item in cluster.request("GET", executions)["items"]] == ["car-70"]
    cluster.run("audit", "verify")


def some_messages(cluster: ErasureCluster) -> None:
    def send(value: int, days_ago: int, driver: str, place: str) -> None:
        body = json.dumps({"v": value, "driver": driver, "place": place}).encode()
        cluster.send("car", body, X_Holdfast_Device_Time=str(now_ms - days_ago * DAY_MS))

    def dead_letters() -> int:
        return len(cluster.request("GET", "/api/v1/routes/all/dead-letters")["items"])

    now_ms = int(time.time() * 1000)
    cluster.enable_stores()
    cluster.create(1)
    cluster.add_webhook(start_webhook(reject_secret))
    cluster.register("car")
    send(1, 9, "d-41", PUBLIC)
    send(2, 5, "d-41", SECRET)
    send(4, 5, "d-42", PUBLIC)
    send(8, 1, "d-41", PUBLIC)
    cluster.request("PUT", "/api/v1/routes/all", b'{"feed": "telemetry", "to": "hook", "from": "oldest"}')
    eventually("the route has a dead letter", dead_letters)
    send(16, 4, "d-41", SECRET)
    point = cluster.persist()

    create = ["erase", "create", "--device", "car"]
    for options, reason in [
        (["--where", "body.drivr = 'd-41'"], "no stored data"),
        (["--where", "body.drivr IS NULL"], "mistyped"),
        (["--where", "1 = 1"], "mistyped"),
        (["--where", "seq = 2"], "cannot use"),
        (["--where", ""], "where"),
        (["--from", ""], "from"),
        (["--from", "-1d", "--to", "-7d"], "must be before"),
        (["--to", "-30d"], "no stored data"),
    ]:
        assert reason in (output := cluster.run(*create, *options, code=None)), (options, output)
    assert "no stored data" in cluster.run("erase", "create", "--device", "cra", code=None)
    create += ["--from", str(now_ms - 7 * DAY_MS), "--to", str(now_ms - DAY_MS), "--where", "body.driver = 'd-41'"]
    found = counts(cluster.result(*create, "--dry-run"))
    assert (found["rows"], found["feeds"], found["archive"]) == (2 + dead_letters(), 2, 2), found
    assert values(cluster, "car") == [1, 2, 4, 8, 16] and not cluster.result("erase", "list")["items"]

    erasure = cluster.result(*create)["id"]
    send(32, 5, "d-41", PUBLIC)
    erased = counts(cluster.result("erase", "show", erasure, "--wait"))
    assert (erased["feeds"], erased["archive"], dead_letters()) == (2, 2, 0), erased
    assert not cluster.places(SECRET), cluster.places(SECRET)
    assert values(cluster, "car") == [1, 4, 8, 32]
    assert cluster.sql("SELECT v FROM telemetry ORDER BY seq") == [[1], [4], [8], [32]]
    assert cluster.sql('SELECT "sum" FROM telemetry_1d ORDER BY bucket') == [[1], [36], [8]]
    cluster.run("erase", "verify", erasure)

    [record] = Path(cluster.scratch("backups")).rglob("*.partial.json")
    record.write_text("corrupt")
    assert "no record" in cluster.run("erase", "verify", erasure, code=1)
    cluster.run("backup", "create")
    cluster.run("backup", "drill")
    assert cluster.restore(point)
    assert not cluster.places(SECRET), cluster.places(SECRET)
    assert values(cluster, "car") == [1, 4, 8]


def device_list(cluster: ErasureCluster) -> None:
    def create(ids: list[str], *options: str, code: int | None = 0) -> str:
        """The file is a spreadsheet's export."""
        path = Path(cluster.scratch("fleet.csv"))
        path.write_bytes("\r\n".join(["\ufeffOwner;Device ID", *(f"me;{device}" for device in ids)]).encode())
        return cluster.run("erase", "create", "--devices", str(path), *options, code=code)

    cluster.enable_stores()
    cluster.create(1)
    cars = [f"car-{number}" for number in range(1, 7)]
    for device, text in [("car-10", PUBLIC), *((car, SECRET) for car in cars)]:
        cluster.register(device)
        cluster.send(device, json.dumps({"place": text}).encode())
        cluster.request("PUT", f"/api/v1/devices/{device}%2Fmodules%2Fgps", b"{}")
        cluster.send(f"{device}%2Fmodules%2Fgps", json.dumps({"place": text}).encode())
    point = cluster.persist()
    cluster.run("device", "delete", "car-1")

    assert "1 of the 7 ids: cra-7" in create([*cars, "cra-7"], code=None)
    padding = [f"{number:0128}" for number in range(1000 - len(cars))]
    assert "the limit is 1000" in create([*cars, *padding, "one-more"], code=65)
    assert len(cluster.sql("SELECT device FROM telemetry")) == 14
    erasure = json.loads(create([*cars, *padding], "--force", "--output", "json"))
    assert erasure["device_count"] == len(erasure["devices"]) == 1000
    remaining = [["car-10"], ["car-10/modules/gps"]]
    assert cluster.sql("SELECT device FROM telemetry ORDER BY device") == remaining
    cluster.run("erase", "show", erasure["id"], "--wait")
    assert not cluster.places(SECRET), cluster.places(SECRET)
    assert len(cluster.result("erase", "list")["items"]) == 1
    cluster.run("erase", "verify", erasure["id"])

    assert cluster.restore(point)
    assert not cluster.places(SECRET), cluster.places(SECRET)
    assert PUBLIC in str(cluster.request("GET", "/api/v1/devices/car-10%2Fmodules%2Fgps/telemetry"))


def undecidable(cluster: ErasureCluster) -> None:
    def erase(*options: str) -> str:
        return str(cluster.result("erase", "create", "--device", *options, "--wait")["id"])

    def unclean(erasure: str) -> dict[str, str]:
        report = cluster.request("POST", f"/api/v1/erasures/{erasure}/verify")
        states = {tier["tier"]: tier["state"] for tier in report["tiers"] if tier["state"] != "clean"}
        assert report["clean"] == (not states), report
        return states

    cluster.environment["HOLDFAST_ARCHIVE_URL"] = cluster.scratch("archive")
    cluster.create(1)
    policy = 'keep = "30d"\nrollups = [{ every = "1m", keep = "10y" }]'
    cluster.run("retention", "put", "default", cluster.scratch("default.toml", policy), "--yes")
    for device in ("car", "van", "bus"):
        cluster.register(device)
        cluster.send(device, b'{"driver": 41}')
        cluster.send(device, b'{"driver": 42}')
    cluster.send("car", b'{"driver": 41}', X_Holdfast_Device_Time=str(int(time.time() * 1000) - 40 * DAY_MS))
    cluster.send("van", b"\x08\x29")
    cluster.run("archive", "flush")
    cluster.run("archive", "compact")
    newest = max(Path(cluster.scratch("archive")).glob("*/telemetry/data/**/*.parquet"))
    content = newest.read_bytes()

    erasure = erase("car", "--device", "van", "--device", "bus", "--where", "body.driver = 41")
    assert unclean(erasure) == dict.fromkeys(["rows", "feeds", "archive", "rollups"], "unknown")
    assert "the result for rollups is unknown" in cluster.run("erase", "verify", erasure, code=1)
    erasure = erase("bus", "--where", "body.driver = 42")
    assert not unclean(erasure)
    copy = newest.with_name("copy.parquet")
    copy.parent.mkdir(exist_ok=True)
    copy.write_bytes(content)
    assert unclean(erasure)["archive"] == "found"
    copy.write_bytes(content[:-9])
    assert unclean(erasure) == {"archive": "unknown"}


def adopted_copy(cluster: ErasureCluster) -> None:
    def move_archive(name: str) -> None:
        cluster.down()
        cluster.environment["HOLDFAST_ARCHIVE_URL"] = cluster.scratch(name)
        cluster.up()
        eventually("the archive is paused", lambda: cluster.status()["state"] == "paused")

    cluster.environment["HOLDFAST_ARCHIVE_URL"] = cluster.scratch("archive")
    cluster.create(1)
    for device in ("car", "van"):
        cluster.register(device)
        cluster.send(device, b'{"v": 1}')
    cluster.run("archive", "flush")
    move_archive("empty")
    eventually("it is a health issue", lambda: "archive is paused" in cluster.run("status", code=None))
    assert "--yes" in cluster.run("archive", "adopt", code=None)
    assert cluster.status()["rows"] == 2
    cluster.run("archive", "adopt", "--yes")
    erasure = cluster.result("erase", "create", "--device", "car", "--wait")["id"]

    move_archive("archive")
    cluster.run("archive", "adopt")
    cluster.run("erase", "show", erasure, "--wait")
    assert cluster.sql("SELECT device FROM telemetry") == [["van"]]
    cluster.run("erase", "verify", erasure)


def adopted_original(cluster: ErasureCluster) -> None:
    cluster.enable_stores()
    cluster.create(1)
    policy = b'{"keep": "0s", "rollups": [{"every": "1d"}]}'
    cluster.request("PUT", "/api/v1/retention-policies/default?confirm=true", policy)
    cluster.register("car")
    cluster.send("car", b'{"v": 1}')
    cluster.run("erase", "create", "--device", "car", "--wait")
    cluster.register("car")
    cluster.send("car", b'{"v": 7}', X_Holdfast_Device_Time=str(int(time.time() * 1000) - DAY_MS))
    cluster.run("archive", "flush")
    cluster.run("archive", "compact")
    assert not cluster.restore(cluster.result("backup", "create")["restorable"], archive=cluster.scratch("archive"))
    for _ in range(2):
        cluster.run("archive", "adopt")
        assert [erasure["state"] for erasure in cluster.result("erase", "list")["items"]] == ["done"]
    assert cluster.sql('SELECT "sum" FROM telemetry_1d') == [[7]]


def later_rollups(cluster: ErasureCluster) -> None:
    cluster.enable_stores()
    cluster.create(1)
    policy = b'{"keep": "0s", "rollups": [{"every": "1d"}]}'
    cluster.request("PUT", "/api/v1/retention-policies/default?confirm=true", policy)
    cluster.register("car")
    cluster.send("car", b'{"v": 1}')
    cluster.run("archive", "flush")
    erasure = cluster.result("erase", "create", "--device", "car")["id"]
    cluster.register("car")
    cluster.send("car", b'{"v": 7}')
    cluster.run("archive", "flush")
    cluster.run("erase", "show", erasure, "--wait")
    cluster.run("archive", "compact")
    assert cluster.sql('SELECT "sum" FROM telemetry_1d') == [[7]]
    assert cluster.status()["files"] == 0


def later_backups(cluster: ErasureCluster) -> None:
    cluster.enable_stores()
    cluster.create(1)
    for device, text in [("car", SECRET), ("van", PUBLIC)]:
        cluster.register(device)
        cluster.send(device, json.dumps({"place": text}).encode())
    point = cluster.persist()
    cluster.down()
    del cluster.environment["HOLDFAST_BACKUP_URL"]
    cluster.up()
    erasure = cluster.result("erase", "create", "--device", "car", "--wait")["id"]
    cluster.down()
    cluster.enable_stores()
    cluster.up()
    eventually(
        "the store has the erasure", lambda: cluster.request("POST", f"/api/v1/erasures/{erasure}/verify")["clean"]
    )
    cluster.restore(point)
    assert not cluster.places(SECRET), cluster.places(SECRET)


def record_hash(record: Any) -> bytes:
    """Follows docs/reference/formats.md."""
    data = b"holdfast audit 1\n" + bytes.fromhex(record["previous"])
    numbers = ["seq", "at_ms", "node", "count", "since_ms", "until_ms"]
    for name in ["chain", *numbers, "kind", "who", "name", "from", "what", "object", "before", "after"]:
        value = record[name]
        data += value.to_bytes(8) if name in numbers else len(value.encode()).to_bytes(8) + value.encode()
    return hashlib.sha256(data).digest()


def audit_log(cluster: ErasureCluster) -> None:
    """Also covers a cluster that has neither a backup store nor an archive."""

    def verify_file(*options: str, code: int) -> str:
        path = cluster.scratch("edited.jsonl", "\n".join(map(json.dumps, lines)))
        return cluster.run("audit", "verify", "--file", path, *options, code=code)

    cluster.create(1, "--no-archive")
    cluster.register("car-7")
    for number in range(70):
        tags = {"tags": {"owner": f"{SECRET} {number}"}}
        cluster.request("PATCH", "/api/v1/devices/car-7/twin", json.dumps(tags).encode())
    heads = cluster.scratch("heads.json")
    cluster.run("audit", "verify", "--save-heads", heads)
    cluster.run("device", "delete", "car-7", "--erase")
    assert cluster.result("erase", "create", "--device", "car-7", "--wait")["state"] == "done"
    for erasure in cluster.result("erase", "list")["items"]:
        cluster.run("erase", "show", erasure["id"], "--wait")
        cluster.run("erase", "verify", erasure["id"])
    assert not cluster.places(SECRET), cluster.places(SECRET)
    assert cluster.result("audit", "verify", "--heads", heads)["redacted"] == 72
    export = cluster.audit_export()
    assert "car-7" not in export
    lines = [json.loads(line) for line in export.splitlines()]
    verify_file("--heads", heads, code=0)

    record, attestation = (next(line for line in lines if line.get("seq") == seq) for seq in (70, 74))
    record["who"] = "token:another"
    assert ":70 was edited" in verify_file(code=1)
    # A matching attestation makes the chain consistent again, so only the saved heads reveal the edit.
    digest = hashlib.sha256(record_hash(record) + bytes.fromhex(record["hash"])).hexdigest()[:32]
    attestation["after"] = json.dumps(json.loads(attestation["after"]) | {"70": digest})
    head = next(line for line in lines if line.get("last") == 74)
    head["hash"] = attestation["hash"] = record_hash(attestation).hex()
    verify_file(code=0)
    assert "do not match the saved heads" in verify_file("--heads", heads, code=1)


def main() -> None:
    scenario, binary, directory, port = sys.argv[1:]
    cluster = ErasureCluster(binary, Path(directory, "cluster"), int(port), {})
    try:
        tests = [whole_device, some_messages, device_list, undecidable, later_backups, audit_log]
        tests += [adopted_copy, adopted_original, later_rollups]
        {test.__name__: test for test in tests}[scenario](cluster)
    finally:
        cluster.down()


if __name__ == "__main__":
    main()
