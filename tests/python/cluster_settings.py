"""Settings of the cluster and its tenants. Usage: cluster_settings.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from polling import eventually
from secure_cluster import append, config
from stamp_cluster import Response, Stamp, run_scenario

AGE, COUNT = "retention.telemetry_age", "retention.telemetry_count"
DEVICES = [f"meter-{number}" for number in range(6)]


def path(tenant: str = "") -> str:
    return f"/api/v1/tenants/{tenant}/settings" if tenant else "/api/v1/settings"


def change(cluster: Stamp, values: object, tenant: str = "", token: str | None = None, **options: object) -> Response:
    return cluster.send("PATCH", path(tenant), {"values": values, **options}, token)


def setting(cluster: Stamp, key: str) -> Any:
    return cluster.request("GET", f"{path()}/{key}")


def deleted(cluster: Stamp, values: object, tenant: str = "") -> list[int]:
    """What a change would delete. It must be refused without confirmation."""
    response = change(cluster, values, tenant)
    assert response.status == 409, response.body
    return [it["count"] for it in response.body["deletions"]]


def publish(cluster: Stamp, count: int, tenant: str = "") -> None:
    for device in DEVICES:
        cluster.request("PUT", f"/api/v1/devices/{device}", {}, tenant)
        for number in range(count):
            cluster.request("POST", f"/api/v1/devices/{device}/telemetry", {"n": number}, tenant)


def stored(cluster: Stamp, tenant: str = "") -> int:
    return sum(len(cluster.telemetry(device, tenant)) for device in DEVICES)


def await_status(cluster: Stamp, text: str) -> None:
    eventually(f"the status has {text!r}", lambda: text in cluster.run("status", code=None))


def disagreement(cluster: Stamp, _: Stamp) -> None:
    cluster.create(nodes=3, shards=3)
    for node, count in ((1, 2), (2, 2), (3, 1000)):
        append(config(cluster, node), f"[retention]\ntelemetry_count = {count}")
    cluster.run("cluster", "reload")
    assert "to 2. Data beyond it is deleted" in cluster.last_stderr, cluster.last_stderr
    await_status(cluster, f"{COUNT} differs between nodes: 1000 on node 3; 2 on node 1, node 2")
    publish(cluster, 4)
    cluster.run("cluster", "stop", "3")
    publish(cluster, 1)
    assert stored(cluster) == 30, "the file of a node that is down still counts"

    assert deleted(cluster, {COUNT: "3"}) == [12]
    assert change(cluster, {COUNT: "3", "messages.ttl": "9d"}, confirm=True).status == 400
    assert change(cluster, {COUNT: "3"}, confirm=True, if_version=7).status == 412
    assert not change(cluster, {COUNT: "3"}, confirm=True, dry_run=True).body["applied"]
    assert setting(cluster, COUNT)["value"] == "1000"
    result = change(cluster, {COUNT: "3", "backup.keep": "960h", "sql.timeout": "2m"}, confirm=True).body
    assert (result["version"], result["needs_restart"]) == (1, ["sql.timeout"]), result
    assert "40d" in str(cluster.request("GET", "/api/v1/audit?limit=1000"))
    await_status(cluster, f"{COUNT} is set for the cluster; the file or variable of node 1, node 2, node 3 differs")
    await_status(cluster, "sql.timeout needs a restart of node 1, node 2")
    # Deletion pauses while the nodes apply each other's records of the pending restart.
    publish(cluster, 1)
    assert stored(cluster) == 18

    cluster.down()
    cluster.up()
    eventually("the restart counts", lambda: not setting(cluster, "sql.timeout")["nodes"][0]["needs_restart"])
    effective = {it["key"]: it["value"] for it in cluster.request("GET", "/api/v1/node/config")["settings"]}
    assert (effective["sql.timeout"], effective[COUNT]) == ('"2m"', "3")

    assert change(cluster, {COUNT: None}).status == 200
    cluster.run("cluster", "invite")
    assert "telemetry_count = 1000" in next(cluster.directory.glob("*4/node.toml")).read_text()


def lost_variable(cluster: Stamp, _: Stamp) -> None:
    cluster.environment["HOLDFAST_BACKUP_URL"] = f"file://{cluster.directory.parent}/backups"
    cluster.environment["HOLDFAST_RETENTION_TELEMETRY_AGE"] = "365d"
    cluster.create(shards=1)
    for number, warnings in enumerate((0, 1)):
        copy = shutil.copy(cluster.binary, cluster.directory.parent / f"holdfast-{number}")
        cluster.run("cluster", "upgrade", "--force", "--binary", str(copy))
        assert cluster.last_stderr.count("runs with HOLDFAST_BACKUP_URL") == warnings, cluster.last_stderr
        cluster.environment.pop("HOLDFAST_BACKUP_URL", None)
    del cluster.environment["HOLDFAST_RETENTION_TELEMETRY_AGE"]
    assert 'would fall from "365d" to "30d"' in cluster.run("cluster", "upgrade", code=65)
    cluster.run("cluster", "upgrade", "--force")
    assert "runs with HOLDFAST_RETENTION_TELEMETRY_AGE" in cluster.last_stderr, cluster.last_stderr


def tenants(cluster: Stamp, former: Stamp) -> None:
    cluster.create(shards=2)
    for tenant in ("acme", "zeta"):
        cluster.run("tenant", "create", tenant)
    for tenant in ("acme", "zeta", "default"):
        publish(cluster, 2, tenant)
    own = cluster.request("POST", "/api/v1/tokens", {"name": "own", "role": "owner"}, "acme")["token"]
    operator = cluster.request("POST", "/api/v1/tokens", {"name": "ops", "role": "operator"})["token"]
    for other in ("", "zeta", "nobody"):
        assert cluster.send("GET", path(other), token=own).status == 403
        assert change(cluster, {AGE: "1d"}, other, own).status == 403
    assert change(cluster, {AGE: "99d"}, "acme", own).status == 403
    assert change(cluster, {"oidc.roles": "[{group='ops',role='owner'}]"}, token=operator).status == 403

    assert deleted(cluster, {AGE: "30m"}, "acme") == [12]
    assert change(cluster, {AGE: "1s"}, "acme", own, confirm=True).status == 200
    eventually("the tenant's telemetry expires", lambda: stored(cluster, "acme") == 0)
    assert (stored(cluster), stored(cluster, "zeta")) == (12, 12)

    assert change(cluster, {AGE: "99d"}, "zeta").status == 200
    assert deleted(cluster, {AGE: "30m"}) == [12], "only the default tenant follows the cluster"
    assert change(cluster, {AGE: "1s"}, confirm=True).status == 200
    eventually("the default tenant's telemetry expires", lambda: stored(cluster) == 0)
    assert stored(cluster, "zeta") == 12
    assert deleted(cluster, {AGE: None}, "zeta") == [12]
    assert deleted(cluster, {"feed.retention": "1m"})[0] >= 36

    keys = ["messages.queue_max", "limits.subscriptions_max", "limits.twin_depth_max", "limits.message_ids_max"]
    with ThreadPoolExecutor() as pool:
        assert set(pool.map(lambda key: change(cluster, {key: "20"}).status, keys)) == {200}
    assert {setting(cluster, key)["value"] for key in keys} == {"20"}, "a concurrent change is lost"
    move_to_shorter_retention(former, cluster)


def move_to_shorter_retention(old: Stamp, new: Stamp) -> None:
    """`new` has two shards, and keeps telemetry for a second."""
    old.create(shards=1)
    old.run("tenant", "create", "moved")
    publish(old, 2, "moved")
    old.link(new)
    old.replicate("moved", new)
    await_status(new, f'tenant moved: {AGE} differs between stamps: "1s" here; "30d" on stamp {old.name}')
    assert deleted(new, {COUNT: "1"})[0] >= 12, "both zeta and the standby count"
    old.run("tenant", "switchover", "moved", "--to", new.name)
    await_status(new, f"the former stamp {old.name} still decides {AGE}")
    publish(new, 1)
    eventually("the default tenant's telemetry expires", lambda: stored(new) == 0)
    assert stored(new, "moved") == 12
    assert deleted(new, {AGE: "1s"}, "moved") == [12]
    assert change(new, {AGE: "1s"}, "moved", confirm=True).status == 200
    eventually("the moved tenant's telemetry expires", lambda: stored(new, "moved") == 0)


def restore(cluster: Stamp, restored: Stamp) -> None:
    uploads = cluster.directory.with_name("uploads")
    for stamp in (cluster, restored):
        stamp.environment["HOLDFAST_UPLOADS_URL"] = str(uploads)
    cluster.create(shards=1)
    eventually("the store is marked", lambda: list(uploads.glob("_holdfast-*")))
    publish(cluster, 4)
    assert change(cluster, {COUNT: "2"}, confirm=True).status == 200
    backup = str(cluster.directory.parent / "backup")
    cluster.run("backup", "create", "--to", backup)
    cluster.down()
    shutil.rmtree(uploads)
    source = ["--from", backup, "--root-key-file", str(cluster.directory / "root_key")]
    restored.run("backup", "restore", *source, "--nodes", "1", "--base-port", str(restored.port))
    restored.up()
    eventually("the store that replaces the lost one is marked", lambda: list(uploads.glob("_holdfast-*")))
    restored.run("cluster", "dependencies")
    assert setting(restored, COUNT)["value"] == "2"
    publish(restored, 4)
    assert (stored(restored), restored.metric("holdfast_retention_suspended")) == (48, 1)
    restored.run("backup", "resume")
    eventually("retention resumes", lambda: restored.metric("holdfast_retention_suspended") == 0)
    publish(restored, 1)
    assert stored(restored) == 12


if __name__ == "__main__":
    run_scenario([disagreement, lost_variable, tenants, restore], sys.argv[1:])
