"""Tests that the cluster removes what a test run owns, and nothing else.

Usage: test_runs.py SCENARIO BINARY DIRECTORY BASE_PORT
"""

import json
import os
import shutil
import signal
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from archive_cluster import ArchiveCluster
from mock_webhook import start_webhook
from polling import eventually

RUN = "run12345"
PATH = f"test-runs/{RUN}"
START = {"kind": "load_test", "name": "test", "lease_secs": 3600}
RULE = {"raise": "body.v > 1000"}
ROUTE = {"feed": "telemetry", "to": "hook"}


class TestCluster(ArchiveCluster):
    def call(self, method: str, path: str, body: Any = None, node: int = 1, **headers: str) -> tuple[int, Any]:
        file = self.file()
        sent = {"Authorization": f"Bearer {file['token']}", "Content-Type": "application/json"}
        headers = {"X_Holdfast_Timeout_Ms": "60000"} | headers
        sent |= {name.replace("_", "-"): value for name, value in headers.items()}
        url = f"http://{file['nodes'][node - 1]['http']}/api/v1/{path}"
        request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), sent, method=method)
        try:
            with urllib.request.urlopen(request, timeout=90) as response:
                return response.status, json.loads(response.read() or "null")
        except urllib.error.HTTPError as error:
            return error.code, json.load(error)

    def api(self, method: str, path: str, body: Any = None, **headers: Any) -> Any:
        status, response = self.call(method, path, body, **headers)
        assert status < 300, (method, path, response)
        return response

    def names(self, path: str, key: str = "name", **headers: Any) -> list[str]:
        return sorted(item[key] for item in self.api("GET", path, **headers)["items"])

    def create_devices(self, *ids: str, **headers: Any) -> list[str]:
        devices = [{"id": device} for device in ids]
        return list(self.api("POST", f"{PATH}/devices", {"devices": devices}, **headers)["foreign"])

    def wait_for(self, state: str) -> Any:
        eventually(f"the run is {state}", lambda: self.call("GET", PATH)[1].get("state") == state)
        return self.api("GET", PATH)

    def draining(self) -> list[int]:
        return [node["id"] for node in self.api("GET", "cluster")["nodes"] if node["state"].startswith("drain")]


def shared_tenant(cluster: TestCluster) -> None:
    cluster.environment["HOLDFAST_ARCHIVE_URL"] = str(cluster.directory.with_name("archive"))
    cluster.create(1)
    with open(cluster.file()["nodes"][0]["config"], "a", encoding="utf-8") as config:
        config.write(f'\n[destinations.hook]\nurl = "http://127.0.0.1:{start_webhook(lambda _: 204)}/"\n')
    cluster.api("POST", "node/reload")
    cluster.api("PUT", "retention-policies/default", {"rollups": [{"every": "1d"}]})
    only_rollups = {"where": "body.t > 0", "time_field": "body.t", "keep": "0s", "rollups": [{"every": "1m"}]}
    cluster.api("PUT", "retention-policies/late?confirm=true", only_rollups)
    cluster.register("real", "b-reused")
    for device in ("real", "b-reused"):
        cluster.send(device, b'{"v": 1}')
    cluster.api("POST", "archive/flush")
    cluster.api("DELETE", "devices/b-reused")
    cluster.api("PUT", "rules/real", RULE)
    cluster.api("PUT", "routes/real", ROUTE)

    cluster.api("PUT", PATH, START)
    assert cluster.create_devices("a", "b-reused", "c", "real", "recreated") == ["real"]
    for kind, body in [("rules", RULE), ("routes", ROUTE)]:
        assert cluster.call("PUT", f"{kind}/real", body, Holdfast_Test_Run=RUN)[0] == 412
        for name in ("test", "adopted"):
            cluster.api("PUT", f"{kind}/{name}", body, Holdfast_Test_Run=RUN)
        cluster.api("PUT", f"{kind}/adopted", body)
    spec = {"name": "test", "devices": ["real"], "do": {"desired": {"on": True}}}
    job = cluster.api("POST", "jobs", spec, Holdfast_Test_Run=RUN)
    assert cluster.call("PUT", f"{PATH}/groups/billing")[0] == 400
    cluster.api("PUT", f"{PATH}/groups/new-{RUN}")
    for group in (f"new-{RUN}", f"old-{RUN}"):
        cluster.api("POST", f"groups/{group}/cursors", {"topics": ["telemetry"], "to": "end"})
    assert cluster.call("PUT", f"{PATH}/groups/old-{RUN}")[0] == 409
    cluster.api("DELETE", "devices/recreated")
    cluster.register("recreated")
    cluster.send("recreated", b'{"v": 1}')
    for image in ("test", "adopted"):
        cluster.api("POST", f"artifacts?name={image}", image, Holdfast_Test_Run=RUN)
    cluster.api("POST", "artifacts?name=adopted", "adopted")
    cluster.send("a", json.dumps({"t": int(time.time() * 1000) - 7_200_000}).encode())
    for is_archived in (True, False):
        for device in ("a", "b-reused", "c"):
            cluster.send(device, b'{"v": 100}')
        if is_archived:
            cluster.api("POST", "archive/flush")
            cluster.api("POST", "archive/compact")

    late_rollups = 'SELECT device FROM telemetry_1m WHERE "sum" > 1000000'
    assert cluster.sql(late_rollups) == [["a"]]
    cluster.api("PUT", PATH, START | {"lease_secs": 5})
    run = cluster.wait_for("ended")
    assert (run["expired"], run["devices_deleted"]) == (True, 3), run
    assert cluster.call("POST", f"{PATH}/renew")[0] == 409
    assert cluster.call("PUT", "rules/late", RULE, Holdfast_Test_Run=RUN)[0] == 409
    assert cluster.names("devices", "id") == ["real", "recreated"]
    assert cluster.names("rules") == cluster.names("routes") == ["adopted", "real"]
    assert cluster.names("groups") == [f"old-{RUN}", "route/adopted", "route/real"]
    assert cluster.api("GET", f"jobs/{job['id']}")["state"] in ("stopping", "stopped")
    cluster.api("POST", "archive/flush")
    cluster.api("POST", "archive/compact")
    real = [["b-reused", 1], ["real", 1], ["recreated", 1]]
    assert cluster.sql("SELECT device, v FROM telemetry ORDER BY 1") == real
    assert cluster.sql('SELECT device, sum("sum") FROM telemetry_1d GROUP BY 1 ORDER BY 1') == real
    assert cluster.sql(late_rollups) == []
    assert cluster.names("artifacts") == ["adopted"]
    cluster.run("audit", "verify")

    # There is nothing to keep if all ids were taken.
    cluster.api("PUT", PATH, START | {"keep_devices": True})
    assert cluster.create_devices("real") == ["real"]
    cluster.api("POST", f"{PATH}/end")
    cluster.wait_for("ended")


def retry_after_a_kill(cluster: TestCluster) -> None:
    cluster.create(1)
    scenario = cluster.directory.with_name("retry.toml")
    fleet = 'fleet = [{ name = "lamp", profile = "constant", count = 1, interval = "1s" }]'
    scenario.write_text(f'name = "retry"\n{fleet}\nphase = [{{ kind = "steady", duration = "3s" }}]\n')
    cluster.api("PUT", PATH, START)
    cluster.create_devices("lamp-1")
    cluster.api("PUT", PATH, START | {"lease_secs": 8})
    cluster.run("sim", "run", str(scenario), "--out", str(scenario.with_suffix("")))
    assert cluster.wait_for("ended")["devices_deleted"] == 1
    device = cluster.api("GET", "devices/lamp-1")
    assert device["enrollment"].startswith("test-run/") and device["telemetry"]["last_seq"] > 0, device


def temporary_tenant(cluster: TestCluster) -> None:
    archive, tenant = cluster.directory.with_name("archive"), f"test-{RUN}"
    cluster.environment["HOLDFAST_ARCHIVE_URL"] = str(archive)
    cluster.environment["HOLDFAST_BACKUP_URL"] = str(cluster.directory.with_name("backups"))
    cluster.create(1)
    start = START | {"temporary_tenant": True, "keep_devices": True}
    cluster.api("POST", "tenants", {"name": "acme"})
    token = cluster.api("POST", "tokens", {"name": "ci", "role": "owner"}, Holdfast_Tenant="acme")["token"]
    confined: dict[str, Any] = {"Authorization": f"Bearer {token}"}
    assert cluster.call("PUT", PATH, start, **confined)[1]["permission"] == "tenants:write"
    cluster.api("PUT", "test-runs/acme12345", START, **confined)

    cluster.api("PUT", PATH, start)
    assert cluster.names("test-runs", "id", **confined) == ["acme12345"]
    assert cluster.call("POST", f"{PATH}/end", **confined)[0] == 404
    cluster.create_devices("a", "b", Holdfast_Tenant=tenant)
    cluster.api("POST", "devices/a/telemetry", {"v": 1}, Holdfast_Tenant=tenant)
    cluster.api("POST", "archive/flush", Holdfast_Tenant=tenant)
    heads = str(cluster.directory.with_name("heads.json"))
    cluster.run("audit", "verify", "--save-heads", heads)
    cluster.api("POST", f"{PATH}/end")
    cluster.wait_for("kept")
    cluster.api("PUT", PATH, start)
    assert cluster.create_devices("a", "c", Holdfast_Tenant=tenant) == []
    assert cluster.api("GET", "devices/a", Holdfast_Tenant=tenant)["telemetry"]["last_seq"] == 1
    point = json.loads(cluster.run("backup", "create", "--output", "json"))["restorable"]

    def remove() -> None:
        cluster.run("chaos", "heal", "--run", RUN)
        assert cluster.wait_for("ended")["devices_deleted"] == 3
        assert cluster.names("tenants") == ["acme", "default"]

    assert list((archive / tenant).rglob("*.parquet"))
    shutil.copytree(archive, archive.with_name("archive-copy"))
    remove()
    cluster.run("audit", "verify", "--heads", heads)
    logs = "".join(log.read_text() for log in cluster.directory.glob("*/node.log"))
    assert "is serving requests" in logs and "write pipeline failed" not in logs
    with urllib.request.urlopen(f"http://{cluster.file()['nodes'][0]['http']}/metrics", timeout=90) as metrics:
        assert tenant not in metrics.read().decode()
    assert not [path for path in (archive / tenant).rglob("*") if path.is_file()]
    cluster.api("PUT", PATH, start)
    assert cluster.names("devices", "id", Holdfast_Tenant=tenant) == []

    # A run keeps its devices through a restore into more shards.
    cluster.down()
    source = ["--from", cluster.environment["HOLDFAST_BACKUP_URL"], "--to", point, "--shards", "8"]
    source += ["--root-key-file", str(next(cluster.directory.rglob("root_key")))]
    cluster.directory, cluster.environment = cluster.directory.with_name("restored"), dict(os.environ)
    cluster.run("backup", "restore", *source, "--nodes", "1", "--base-port", str(cluster.port))
    cluster.environment["HOLDFAST_ARCHIVE_URL"] = str(archive.with_name("archive-copy"))
    cluster.up()
    # The archive is paused, because the original cluster may still use it.
    cluster.api("POST", f"{PATH}/end", {"keep_devices": False})
    eventually("the cleanup fails", lambda: "archive adopt" in (cluster.api("GET", PATH)["cleanup_error"] or ""))
    cluster.run("archive", "adopt", "--tenant", tenant)
    remove()
    assert not list((archive.with_name("archive-copy") / tenant).rglob("*.parquet"))


def drains_and_quorum(cluster: TestCluster) -> None:
    cluster.create(3)
    cluster.api("PUT", PATH, START)
    cluster.create_devices("a")
    for steps in (["cluster/nodes/3/drain", f"{PATH}/drains/3"], [f"{PATH}/drains/3", "cluster/nodes/3/drain"]):
        for path in steps:
            cluster.api("PUT" if path.startswith(PATH) else "POST", f"{path}?force=true")
        assert cluster.api("DELETE", f"{PATH}/drains/3")["drains"] == []
        assert cluster.draining() == [3]
        cluster.api("POST", "cluster/nodes/3/undrain")

    assert cluster.api("PUT", f"{PATH}/drains/3")["drains"] == [3]
    assert f"test run {RUN} (test) has drained node 3" in cluster.run("status", code=None)
    eventually("the drain ends without a renewal", lambda: not cluster.draining())
    assert cluster.api("GET", PATH)["state"] == "running"

    leader = cluster.api("GET", "cluster")["catalog"]["leader"]
    followers = [node["pid"] for node in cluster.file()["nodes"] if node["id"] != leader]
    lease_secs = 8
    cluster.api("PUT", PATH, START | {"lease_secs": lease_secs})
    try:
        for pid in followers:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(lease_secs + 2)
    finally:
        for pid in followers:
            os.kill(pid, signal.SIGCONT)

    def renews() -> bool:
        status, response = cluster.call("POST", f"{PATH}/renew", node=leader, X_Holdfast_Timeout_Ms="1000")
        assert status != 409, response
        return status == 200

    eventually("the lease has survived the loss of quorum", renews)
    assert cluster.wait_for("ended")["devices_deleted"] == 1


def main() -> None:
    scenario, binary, directory, port = sys.argv[1:]
    cluster = TestCluster(binary, Path(directory, "cluster"), int(port), {})
    try:
        tests = (shared_tenant, retry_after_a_kill, temporary_tenant, drains_and_quorum)
        {test.__name__: test for test in tests}[scenario](cluster)
    finally:
        cluster.down()


if __name__ == "__main__":
    main()
