"""Tests the guarantees of the archive. Usage: archive.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import json
import shutil
import sys
import time
from pathlib import Path

from archive_cluster import ArchiveCluster
from archive_deletions import erasures, held_expiry, policy_options
from archive_drill import drill
from archive_growth import growth
from polling import eventually, poll

DAY_MS = 86_400_000


def location(cluster: ArchiveCluster) -> Path:
    return Path(cluster.environment["HOLDFAST_ARCHIVE_URL"])


def objects(cluster: ArchiveCluster) -> set[Path]:
    return {path for path in location(cluster).rglob("*") if path.is_file()}


def backfill(cluster: ArchiveCluster) -> None:
    with_archive = cluster.environment
    cluster.environment = {k: v for k, v in with_archive.items() if "_ARCHIVE_" not in k}
    cluster.environment["HOLDFAST_FEED_RETENTION"] = "0s"
    cluster.create(1, "--no-archive")
    cluster.register("a", "b")
    for number in range(30):
        cluster.send("ab"[number % 2], json.dumps({"level": number, "pad": "x" * 100_000}).encode())
    cluster.down()
    cluster.environment = with_archive
    cluster.up()
    for payload in [b'{"level": "high", "door": {"open": true}}', b"\xff\x00", b"[1]", b'{"level": 1e999}']:
        cluster.send("a", payload)
    cluster.assert_complete()
    assert cluster.sql("SELECT sum(level), count(door_open) FROM telemetry WHERE seq <= 16") == [[435, 1]]
    assert cluster.status()["conflicts"] == ["level"]


def expired(cluster: ArchiveCluster) -> None:
    """The message stays on disk for another 20 s after it has expired."""
    with_archive = {**cluster.environment, "HOLDFAST_RETENTION_TELEMETRY_AGE": "20s"}
    cluster.environment = {k: v for k, v in with_archive.items() if "_ARCHIVE_" not in k}
    cluster.environment["HOLDFAST_FEED_RETENTION"] = "0s"
    cluster.create(1, "--no-archive")
    cluster.register("a")
    cluster.send("a", b'{"v": "outdated"}')
    poll("the message expires", lambda: "outdated" not in cluster.run("device", "telemetry", "a"), 120)
    cluster.down()
    cluster.environment = with_archive
    cluster.up()
    cluster.send("a", b'{"v": "current"}')
    assert cluster.sql("SELECT seq FROM telemetry") == [[2]]


def retention(cluster: ArchiveCluster) -> None:
    cluster.environment["HOLDFAST_ARCHIVE_DELETE_AFTER"] = "5s"
    cluster.create(1)
    cluster.register("a")
    old_ms = int(time.time() * 1000) - 20 * DAY_MS
    cluster.send("a", b'{"v": 1}', X_Holdfast_Device_Time=str(old_ms))
    cluster.send("a", b'{"v": 10}')
    cluster.run("archive", "flush")
    day = time.strftime("%Y-%m-%d", time.gmtime(old_ms / 1000))
    [old_file] = location(cluster).glob(f"default/telemetry/data/default/{day}/*.parquet")
    orphan, foreign = old_file.with_name(f"{old_ms}-0123456789abcdef.parquet"), old_file.with_name("mine.parquet")
    for copy in (orphan, foreign):
        shutil.copy(old_file, copy)

    policy = cluster.directory.with_name("default.toml")
    policy.write_text('keep = "7d"\nrollups = [{ every = "1h", keep = "10y" }]\n')
    assert "--yes" in cluster.run("retention", "put", "default", str(policy), code=None)
    cluster.assert_complete()
    cluster.run("retention", "put", "default", str(policy), "--yes")
    assert "rollups include only JSON numbers" in cluster.last_stderr, cluster.last_stderr
    cluster.run("archive", "compact")
    cluster.send("a", b'{"v": 2}', X_Holdfast_Device_Time=str(old_ms))
    for step in ("status", "flush", "compact"):
        cluster.run("archive", step)
        for table in ("telemetry_1h", "telemetry_1d"):
            assert cluster.sql(f'SELECT "count", "sum" FROM {table} ORDER BY bucket') == [[2, 3], [1, 10]], step
    assert cluster.sql(f"SELECT \"sum\" FROM telemetry_1d WHERE bucket = '{day}'") == [[3]]
    assert cluster.sql("SELECT v FROM telemetry") == [[10]]
    policy.write_text('keep = "7d"\nrollups = [{ every = "1h", keep = "10y" }, { every = "1d" }, { every = "5m" }]\n')
    cluster.run("retention", "put", "default", str(policy))
    cluster.run("archive", "compact")
    assert cluster.sql('SELECT "sum" FROM telemetry_1d ORDER BY bucket') == [[3], [10]]
    result = cluster.request("POST", "/api/v1/sql", b'{"query": "SELECT count FROM telemetry_5m"}')
    assert result["rows"] == [[1]] and "lacks expired messages" in result["notices"][0], result
    eventually("expired and uncommitted files are deleted", lambda: list(old_file.parent.iterdir()) == [foreign])


def damage(cluster: ArchiveCluster) -> None:
    cluster.create(1)
    cluster.register("a")
    for payload in (b'{"v": 1}', b'{"v": 2}'):
        cluster.send("a", payload)
        cluster.run("archive", "flush")
    file = min(location(cluster).rglob("*.parquet"))
    path, content = str(file.relative_to(location(cluster) / "default")), file.read_bytes()
    assert "not damaged" in cluster.run("archive", "discard", path, "--yes", code=None)
    for damaged in (content[:40] + bytes([content[40] ^ 1]) + content[41:], content[:-1], b""):
        file.write_bytes(damaged)
        assert path in cluster.run("archive", "verify", code=1)
        assert path in cluster.run("archive", "compact", code=None)
        assert path in cluster.run("sql", "SELECT sum(v) FROM telemetry", code=None)
    cluster.run("archive", "discard", path, "--yes")
    del cluster.acknowledged[0]
    cluster.assert_complete()


def assert_paused(cluster: ArchiveCluster, cause: str) -> None:
    before = objects(cluster)
    eventually("the archive is paused", lambda: cluster.status()["state"] == "paused")
    for command in ("flush", "compact"):
        assert cause in cluster.run("archive", command, code=None)
    assert objects(cluster) == before


def restore(cluster: ArchiveCluster) -> None:
    original, backups = cluster.directory, str(cluster.directory.with_name("backups"))
    cluster.environment |= {"HOLDFAST_BACKUP_URL": backups, "HOLDFAST_BACKUP_INTERVAL": "1s"}
    cluster.create(1)
    cluster.register("a")
    cluster.send("a", b"archived before the backup")
    cluster.run("archive", "flush")
    cluster.send("a", b"in the backup, and archived after it")
    point = json.loads(cluster.run("backup", "create", "--output", "json"))["restorable"]
    cluster.send("a", b"only in the archive")
    cluster.assert_complete()
    cluster.down()
    del cluster.environment["HOLDFAST_BACKUP_URL"], cluster.environment["HOLDFAST_BACKUP_INTERVAL"]

    cluster.directory = shutil.copytree(original, original.with_name("copy"))
    cluster.up()
    assert_paused(cluster, "copied")
    cluster.down()

    cluster.directory = original.with_name("restored")
    source = ["--from", backups, "--to", point]
    cluster.run("backup", "restore", *source, "--nodes", "1", "--base-port", str(cluster.port))
    cluster.up()
    cluster.send("a", b"after the restore")
    assert_paused(cluster, "restored")
    cluster.run("archive", "adopt")
    cluster.assert_complete()
    cluster.down()

    cluster.directory = original
    cluster.up()
    assert_paused(cluster, "another cluster")


def main() -> None:
    scenario, binary, directory, port = sys.argv[1:]
    cluster = ArchiveCluster(binary, Path(directory, "cluster"), int(port), {})
    cluster.environment.setdefault("HOLDFAST_ARCHIVE_URL", f"{directory}/archive")
    try:
        scenarios = (backfill, expired, retention, damage, restore, drill, erasures, policy_options, held_expiry)
        {test.__name__: test for test in (*scenarios, growth)}[scenario](cluster)
    finally:
        cluster.down()


if __name__ == "__main__":
    main()
