"""Faults of the archive and stuck erasures are reported until they end.

Usage: archive_health.py SCENARIO BINARY DIRECTORY BASE_PORT
"""

import json
import sys
import time
from pathlib import Path

from erasure_cluster import ErasureCluster
from polling import eventually

DAY_MS = 86_400_000


def problems(cluster: ErasureCluster) -> str:
    """The serious health issues, which the console's Home page shows too."""
    issues = cluster.request("GET", "/api/v1/cluster")["health_issues"]
    return "\n".join(issue["what"] for issue in issues if issue["serious"])


def archive_three_days(cluster: ErasureCluster, flush_interval: str) -> list[Path]:
    cluster.environment["HOLDFAST_ARCHIVE_URL"] = cluster.scratch("archive")
    cluster.environment["HOLDFAST_ARCHIVE_FLUSH_INTERVAL"] = flush_interval
    cluster.create(1)
    cluster.register("car")
    for day in (1, 2, 3):
        sent = str(int(time.time() * 1000) - day * DAY_MS)
        cluster.send("car", json.dumps({"v": day}).encode(), X_Holdfast_Device_Time=sent)
    cluster.run("archive", "flush")
    files = sorted(Path(cluster.scratch("archive")).rglob("*.parquet"))
    assert len(files) == 3 and cluster.status()["state"] == "active" and not problems(cluster)
    return files


def unread_damage(cluster: ErasureCluster) -> None:
    """No query and no verification reads the files."""
    missing, flipped, _ = archive_three_days(cluster, "1s")
    originals = {path: path.read_bytes() for path in (missing, flipped)}
    missing.unlink()
    flipped.write_bytes(originals[flipped][:20] + b"?" * 8 + originals[flipped][28:])
    eventually("both files are reported", lambda: cluster.status()["damaged_files"] == 2)
    status = cluster.status()
    assert status["state"] == "failing" and {Path(file["path"]).name for file in status["damaged"]} == {
        missing.name,
        flipped.name,
    }, status
    eventually("it is a health issue", lambda: "2 files are missing or damaged" in problems(cluster))
    assert "missing or damaged" in cluster.run("status", code=69)
    assert missing.name in cluster.run("archive", "status")

    missing.write_bytes(originals[missing])
    cluster.run("archive", "discard", next(f["path"] for f in status["damaged"] if flipped.name in f["path"]), "--yes")
    eventually("the archive is healthy", lambda: cluster.status()["state"] == "active" and not problems(cluster))


def idle_failure(cluster: ErasureCluster) -> None:
    """No flush is due that would notice the failure."""
    worker = Path(cluster.scratch("worker"))
    worker.symlink_to(Path(cluster.binary).with_name("holdfast-worker"))
    cluster.environment["HOLDFAST_WORKER_PATH"] = str(worker)
    archive_three_days(cluster, "1h")
    store, aside = Path(cluster.scratch("archive")), Path(cluster.scratch("aside"))
    for broken in (store, worker):
        broken.rename(aside)
        if broken == store:
            store.touch()
            assert cluster.status()["state"] == "failing"
        eventually("it is a health issue", lambda: "archive" in problems(cluster))
        broken.unlink(missing_ok=True)
        aside.rename(broken)
        eventually("the issue ends", lambda: not problems(cluster))


def discarded_rollup(cluster: ErasureCluster) -> None:
    raw_files = archive_three_days(cluster, "1h")
    cluster.request("PUT", "/api/v1/retention-policies/default?confirm=true", b'{"rollups": [{"every": "1d"}]}')
    cluster.run("archive", "compact")
    rollup = min(set(Path(cluster.scratch("archive")).rglob("*.parquet")) - set(raw_files))
    rollup.unlink()
    cluster.run("archive", "discard", str(rollup.relative_to(cluster.scratch("archive"))), "--yes")
    for _ in range(2):
        assert cluster.sql('SELECT "sum" FROM telemetry_1d ORDER BY bucket') == [[3], [2], [1]]
        cluster.run("archive", "compact")


def stuck_erasure(cluster: ErasureCluster) -> None:
    """Only a checksum reveals the damage, and no comparison with the store reads files during the test."""
    damaged = archive_three_days(cluster, "1h")[0]
    original = damaged.read_bytes()
    damaged.write_bytes(b"?" * len(original))
    assert damaged.name in cluster.run("sql", "SELECT sum(v) FROM telemetry", code=None)
    assert cluster.status()["damaged_files"] == 1
    erasure = cluster.result("erase", "create", "--device", "car")["id"]
    cluster.down()
    cluster.up()
    assert cluster.status()["damaged_files"] == 1
    tiers = cluster.request("POST", f"/api/v1/erasures/{erasure}/verify")["tiers"]
    [archive] = (tier for tier in tiers if tier["tier"] == "archive")
    assert archive["state"] != "clean" and damaged.name in archive["detail"], archive
    eventually("the erasure is stuck", lambda: f"erasure {erasure} of tenant default" in problems(cluster))
    assert cluster.result("erase", "list")["stuck"] == 1

    damaged.write_bytes(original)
    cluster.run("erase", "show", erasure, "--wait")
    cluster.run("erase", "verify", erasure)
    eventually("nothing is reported", lambda: not problems(cluster))


def main() -> None:
    scenario, binary, directory, port = sys.argv[1:]
    cluster = ErasureCluster(binary, Path(directory, "cluster"), int(port), {})
    tests = (unread_damage, idle_failure, discarded_rollup, stuck_erasure)
    try:
        {test.__name__: test for test in tests}[scenario](cluster)
    finally:
        cluster.down()


if __name__ == "__main__":
    main()
