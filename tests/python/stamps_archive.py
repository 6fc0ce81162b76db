"""Tests that SQL gives the same answer on both stamps. Usage: stamps_archive.py SCENARIO BINARY DIRECTORY BASE_PORT"""

import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from polling import eventually
from stamp_cluster import Stamp, run_scenario

ROLLUPS = 'rollups = [{ every = "1h", keep = "forever" }]\n'
POLICIES = {"default": f'keep = "forever"\n{ROLLUPS}', "fan": f'where = "device = \'fan\'"\nkeep = "0s"\n{ROLLUPS}'}
TOTALS = "SELECT device, sum(count)::int FROM telemetry_1h GROUP BY 1 ORDER BY 1"


def sql(stamp: Stamp, query: str) -> Any:
    return stamp.request("POST", "/api/v1/sql", {"query": query})


def send(stamp: Stamp, count: int, *devices: str) -> None:
    """The messages are equal, so that only their identity distinguishes them."""
    for device in devices * count:
        stamp.request("POST", f"/api/v1/devices/{device}/telemetry", {"kwh": 1})


def archive(stamp: Stamp) -> None:
    stamp.run("archive", "flush")
    stamp.run("archive", "compact")


def raw_files(stamp: Stamp) -> set[Path]:
    return set(stamp.directory.glob("archive/default/telemetry/data/default/*/*.parquet"))


@contextmanager
def hidden(files: set[Path]) -> Iterator[None]:
    """Blocks the transfer of these files."""
    assert files
    for file in files:
        file.rename(file.with_suffix(".hidden"))
    yield
    for file in files:
        file.with_suffix(".hidden").rename(file)


def await_blocked_history(active: Stamp, standby: Stamp) -> None:
    active.run("tenant", "replicate", "default", "--to", standby.name)
    eventually("the gap is reported", lambda: "is missing" in str(active.replication()["history_gap"]))
    assert "archived history is incomplete" in active.run("stamp", "status", code=None)
    assert sql(standby, "SELECT count(*) FROM telemetry")["notices"]


def assert_totals(stamp: Stamp, totals: dict[str, int]) -> None:
    """The fan has only rollups."""
    raw = sql(stamp, "SELECT device, count(*) FROM telemetry WHERE device <> 'fan' GROUP BY 1")
    assert raw["notices"] == [], raw
    assert dict(raw["rows"]) == {device: count for device, count in totals.items() if device != "fan"}, raw
    assert dict(sql(stamp, TOTALS)["rows"]) == totals, (stamp.name, sql(stamp, TOTALS))


def assert_equal(active: Stamp, standby: Stamp, totals: dict[str, int]) -> None:
    eventually("the history is complete", lambda: not active.replication()["history_gap"])
    active.replicate("default", standby)
    for stamp in (active, standby):
        assert_totals(stamp, totals)
    query = "SELECT * FROM telemetry WHERE device <> 'fan' ORDER BY device, seq"
    assert sql(active, query)["rows"] == sql(standby, query)["rows"]


def lose_region(active: Stamp, standby: Stamp, *devices: str) -> None:
    """The active stamp archives five messages of each device that the standby lacks."""
    standby.down()
    send(active, 5, *devices)
    archive(active)
    active.signal(signal.SIGKILL)
    standby.up()
    standby.run("tenant", "failover", "default", "--accept-data-loss")


def history(eu: Stamp, us: Stamp) -> None:
    for stamp in (eu, us):
        stamp.environment |= {"HOLDFAST_RETENTION_TELEMETRY_COUNT": "2", "HOLDFAST_FEED_RETENTION": "2s"}
        stamp.create(shards=2)
    eu.link(us)
    for name, text in POLICIES.items():
        eu.run("retention", "put", name, eu.scratch("policy.toml", text), "--yes")
    for device in ("meter", "fan", "car"):
        eu.request("PUT", f"/api/v1/devices/{device}", {})
    send(eu, 10, "meter", "fan", "car")
    archive(eu)
    feed = "/api/v1/feeds/telemetry"
    eventually("the feed expires", lambda: all(it["oldest"] == it["end"] for it in eu.request("GET", feed)["parts"]))

    # A standby takes over without the history, and fetches it later.
    with hidden(raw_files(eu)):
        await_blocked_history(eu, us)
        eu.run("tenant", "switchover", "default", "--to", "us", "--force")
        send(us, 3, "meter", "fan")
        eventually("the staged rollup is added", lambda: ["fan", 13] in sql(us, TOTALS)["rows"])
        archive(us)
        assert "may be missing" in sql(us, TOTALS)["notices"][0]
    assert_equal(us, eu, {"meter": 13, "fan": 13, "car": 10})

    # Recovery stores the tail again, except that of a device that was deleted meanwhile.
    lose_region(us, eu, "meter", "fan", "car")
    eu.request("DELETE", "/api/v1/devices/car")
    us.up()
    totals = {"meter": 18, "fan": 18, "car": 15}
    eu.replicate("default", us)
    assert_equal(eu, us, totals)

    # The active stamp fails when the returning one has the recovered messages, but not its files.
    lose_region(eu, us, "meter", "fan")
    before = raw_files(us)
    send(us, 1, "meter", "fan")
    us.run("archive", "flush")
    with hidden(raw_files(us) - before):
        eu.up()
        await_blocked_history(us, eu)
        us.signal(signal.SIGKILL)
    eu.run("tenant", "failover", "default", "--accept-data-loss")
    totals |= {"meter": 24, "fan": 24}
    archive(eu)
    eventually("the originals are removed", lambda: not sql(eu, TOTALS)["notices"])
    assert_totals(eu, totals)
    us.up()
    eu.replicate("default", us)
    assert_equal(eu, us, totals)

    # A new standby reuses the folder of the earlier one, without what was erased in between.
    eu.run("tenant", "replicate", "default", "--stop")
    eventually("the copy is deleted", lambda: us.replication()["state"] == "unreplicated")
    eu.run("erase", "create", "--device", "car", "--wait")
    eu.run("archive", "column", "retype", "kwh", "text")
    del totals["car"]
    eu.replicate("default", us)
    assert_equal(eu, us, totals)
    us.run("archive", "verify")

    # Unreplicated rows are rolled up under a long retention, and then expire.
    us.down()
    send(eu, 1, "meter")
    archive(eu)
    eu.run("retention", "put", "default", eu.scratch("policy.toml", f'keep = "0s"\n{ROLLUPS}'), "--yes")
    archive(eu)
    eu.signal(signal.SIGKILL)
    us.up()
    us.run("tenant", "failover", "default", "--accept-data-loss")
    send(us, 2, "meter")
    eu.up()
    us.replicate("default", eu)
    for stamp in (us, eu):
        assert "count them twice" in str(sql(stamp, TOTALS)["notices"]), sql(stamp, TOTALS)
        assert not sql(stamp, "SELECT count(*) FROM telemetry")["notices"]
    us.run("archive", "adopt", "--yes")
    eventually("the notice ends", lambda: not sql(eu, TOTALS)["notices"])


def deletions(eu: Stamp, us: Stamp) -> None:
    """A failback returns nothing that either stamp has deleted while the other was down."""
    for stamp in (eu, us):
        stamp.create(shards=1)
    eu.link(us)
    for device in ("meter", "car", "fan"):
        eu.request("PUT", f"/api/v1/devices/{device}", {})
    send(eu, 2, "meter", "car", "fan")
    archive(eu)
    eu.replicate("default", us)

    us.down()
    send(eu, 3, "meter", "car")
    erasure = eu.result("erase", "create", "--device", "car", "--where", "body.kwh = 1")["id"]
    eu.down()
    us.up()
    us.run("tenant", "failover", "default", "--accept-data-loss")
    eventually("us serves the tenant", lambda: us.is_ready("default"))
    policy = us.scratch("policy.toml", 'where = "device = \'fan\'"\nkeep = "1s"\n')
    us.run("retention", "put", "fan", policy, "--archived", "--yes")
    archive(us)

    eu.up()
    us.replicate("default", eu)
    eu.run("erase", "show", erasure, "--wait")
    us.replicate("default", eu)
    for stamp in (eu, us):
        rows = sql(stamp, "SELECT device, count(*) FROM telemetry GROUP BY 1")["rows"]
        assert rows == [["meter", 5]], (stamp.name, rows)
        assert stamp.telemetry("car") == []


def new_policy(eu: Stamp, us: Stamp) -> None:
    """A policy that is added before the failback receives messages that the old stamp has rolled up under another."""
    for stamp in (eu, us):
        stamp.create(shards=1)
    eu.link(us)
    eu.run("retention", "put", "default", eu.scratch("policy.toml", f'keep = "0s"\n{ROLLUPS}'), "--yes")
    eu.request("PUT", "/api/v1/devices/meter", {})
    send(eu, 2, "meter")
    archive(eu)
    eu.replicate("default", us)
    us.down()
    send(eu, 3, "meter")
    archive(eu)
    eu.down()
    us.up()
    us.run("tenant", "failover", "default", "--accept-data-loss")
    eventually("us serves the tenant", lambda: us.is_ready("default"))
    policy = us.scratch("policy.toml", f'where = "device = \'meter\'"\nkeep = "30d"\n{ROLLUPS}')
    us.run("retention", "put", "meters", policy, "--yes")
    eu.up()
    us.replicate("default", eu)
    archive(us)
    us.replicate("default", eu)
    for stamp in (eu, us):
        result = sql(stamp, TOTALS)
        assert result["rows"] == [["meter", 5]] or "count them twice" in str(result["notices"]), (stamp.name, result)


@contextmanager
def rolled_back(stamp: Stamp) -> Iterator[None]:
    """Resets the disks to their state before the block, but not the archive, and leaves the stamp stopped."""
    stamp.down()
    snapshot = stamp.directory.with_name("snapshot")
    shutil.copytree(stamp.directory, snapshot, ignore=shutil.ignore_patterns("archive"))
    stamp.up()
    yield
    stamp.down()
    (stamp.directory / "archive").rename(snapshot / "archive")
    shutil.rmtree(stamp.directory)
    snapshot.rename(stamp.directory)


def await_link(stamp: Stamp) -> None:
    eventually("the link is up", lambda: stamp.metric("holdfast_stamp_link_up") == 1)


def assert_count(count: int, *stamps: Stamp) -> None:
    for stamp in stamps:
        result = sql(stamp, "SELECT count(*) FROM telemetry")
        assert (result["rows"], result["notices"]) == ([[count]], []), (stamp.name, result)


def findings(stamp: Stamp) -> str:
    """Those that keep the standby from being ready."""
    found = stamp.request("GET", "/api/v1/tenants/default/replication/check")["findings"]
    return "; ".join(it["detail"] for it in found if it["severity"] != "warning")


def rolled_back_disks(eu: Stamp, us: Stamp) -> None:
    for stamp in (eu, us):
        stamp.create(shards=1)
    eu.link(us)

    # A pause counts before the active stamp has files.
    foreign = us.directory / "archive/default/foreign.parquet"
    foreign.parent.mkdir(parents=True, exist_ok=True)
    foreign.touch()
    eu.run("tenant", "replicate", "default", "--to", "us")
    eventually("the check names the pause", lambda: "paused" in eu.run("tenant", "check", "default", code=None))
    for stamp in (eu, us):
        assert "paused" in stamp.run("tenant", "check", "default", code=1)
    foreign.unlink()
    eventually("the pause ends", lambda: not eu.replication()["history_gap"])

    eu.request("PUT", "/api/v1/devices/meter", {})
    send(eu, 3, "meter")
    archive(eu)
    eu.replicate("default", us)

    # The store of a complete standby fails.
    folder = foreign.parent
    aside = folder.rename(us.directory / "aside")
    folder.symlink_to(folder)
    for stamp in (eu, us):
        assert "on the standby" in " ".join(stamp.run("tenant", "check", "default", code=1).split())
    assert "on the standby" in eu.run("tenant", "switchover", "default", "--to", "us", code=65)
    send(eu, 2, "meter")
    archive(eu)
    eventually("the failure is reported", lambda: "on the standby" in str(eu.replication()["history_gap"]))
    eu.run("tenant", "check", "default", code=1)
    folder.unlink()
    aside.rename(folder)
    eventually("the failure ends", lambda: not eu.replication()["history_gap"])
    eu.replicate("default", us)

    # A standby needs neither the worker nor a store for uploads until it takes over.
    us.down()
    working, unmounted = us.environment, us.directory.with_name("unmounted") / "uploads"
    us.environment = {**working, "HOLDFAST_WORKER_PATH": "/bin/false", "HOLDFAST_UPLOADS_URL": str(unmounted)}
    us.up()
    eventually("the check names the worker", lambda: "worker is missing or unusable" in findings(eu))
    eventually("the check names the store", lambda: "uploads would fail" in findings(eu))
    us.down()
    us.environment = working
    us.up()
    eventually("the standby is ready", lambda: findings(eu) == "")
    eu.replicate("default", us)

    with rolled_back(us):
        send(eu, 5, "meter")
        eu.replicate("default", us)
        us.run("archive", "flush")
    us.up()
    eventually("the pause is reported", lambda: "archive adopt" in str(eu.replication()["history_gap"]))
    report = " ".join(eu.run("tenant", "check", "default", code=1).split())
    assert "--tenant default` on stamp us" in report, report
    assert "archive adopt" in eu.run("tenant", "switchover", "default", "--to", "us", code=65)
    us.run("archive", "adopt")
    eventually("the history is complete", lambda: not eu.replication()["history_gap"])
    eu.replicate("default", us)
    assert_count(10, us)

    # The active stamp's files have messages of its snapshot, and lost ones whose offsets it uses again.
    send(eu, 2, "meter")
    eu.replicate("default", us)
    with rolled_back(eu):
        eventually("eu serves the tenant", lambda: eu.is_ready("default"))
        us.down()
        send(eu, 3, "meter")
        eu.run("archive", "flush")
    us.up()
    eu.up()
    eventually("eu serves the tenant", lambda: eu.is_ready("default"))
    send(eu, 4, "meter")
    eu.run("archive", "adopt")
    assert_count(19, eu)
    eu.replicate("default", us)
    assert_count(19, us)

    # The standby has the lost messages, and takes over.
    with rolled_back(eu):
        eventually("eu serves the tenant", lambda: eu.is_ready("default"))
        send(eu, 5, "meter")
        eu.run("archive", "flush")
        eu.replicate("default", us)
    eu.up()
    await_link(eu)
    assert "fail over to it first" in " ".join(eu.run("archive", "adopt", code=None).split())
    us.run("tenant", "failover", "default", "--accept-data-loss")
    eventually("eu is the standby", lambda: eu.replication()["state"] == "standby")
    eu.run("archive", "adopt")
    eu.run("archive", "flush")
    assert_count(24, eu, us)


def restored_stamp(eu: Stamp, us: Stamp) -> None:
    """The lost stamp is restored with its archive, and takes the tenant back before the adoption."""
    root = eu.directory.parent
    eu.environment["HOLDFAST_ARCHIVE_URL"] = str(root / "bucket")
    for stamp in (eu, us):
        stamp.create(shards=1)
    eu.link(us)
    eu.request("PUT", "/api/v1/devices/meter", {})
    send(eu, 10, "meter")
    eu.run("archive", "flush")
    eu.replicate("default", us)
    eu.run("backup", "create", "--to", str(root / "backup"))
    eu.down()
    us.run("tenant", "failover", "default", "--accept-data-loss")
    eventually("us serves the tenant", lambda: us.is_ready("default"))
    send(us, 5, "meter")
    archive(us)

    lost = eu.directory.rename(root / "lost")
    options = ["--root-key-file", str(lost / "root_key"), "--nodes=1", f"--base-port={eu.port}"]
    eu.run("backup", "restore", "--from", str(root / "backup"), *options)
    eu.up()
    us.link(eu)
    await_link(eu)
    eu.run("tenant", "replicate", "default", "--stop", "--force")
    eu.run("backup", "resume")
    us.replicate("default", eu)
    us.run("tenant", "switchover", "default", "--to", "eu", "--force")
    eventually("us is the standby", lambda: us.replication()["state"] == "standby")
    us.down()
    assert "--yes" in eu.run("archive", "adopt", code=None)
    us.up()
    await_link(eu)
    eu.replicate("default", us)
    eu.run("archive", "adopt")
    assert_count(15, eu)
    eu.run("archive", "flush")
    eu.replicate("default", us)
    assert_count(15, eu, us)


if __name__ == "__main__":
    run_scenario([history, deletions, new_policy, rolled_back_disks, restored_stamp], sys.argv[1:])
