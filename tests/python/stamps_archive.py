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


def rolled_back_standby(eu: Stamp, us: Stamp) -> None:
    """The standby's disks are reset to a snapshot, and its archive is not."""
    for stamp in (eu, us):
        stamp.create(shards=1)
    eu.link(us)
    eu.request("PUT", "/api/v1/devices/meter", {})
    send(eu, 5, "meter")
    archive(eu)
    eu.replicate("default", us)
    us.down()
    snapshot = us.directory.with_name("snapshot")
    shutil.copytree(us.directory, snapshot, ignore=shutil.ignore_patterns("archive"))
    us.up()
    send(eu, 5, "meter")
    eu.replicate("default", us)
    us.run("archive", "flush")
    us.down()
    (us.directory / "archive").rename(snapshot / "archive")
    shutil.rmtree(us.directory)
    snapshot.rename(us.directory)
    us.up()

    eventually("the pause is reported", lambda: "archive adopt" in str(eu.replication()["history_gap"]))
    report = " ".join(eu.run("tenant", "check", "default", code=1).split())
    assert "--tenant default` on stamp us" in report, report
    assert "archive adopt" in eu.run("tenant", "switchover", "default", "--to", "us", code=65)
    us.run("archive", "adopt")
    eventually("the history is complete", lambda: not eu.replication()["history_gap"])
    eu.replicate("default", us)
    assert sql(us, "SELECT count(*) FROM telemetry")["rows"] == [[10]]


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

    lost = eu.directory.rename(root / "lost")
    options = ["--root-key-file", str(lost / "root_key"), "--nodes=1", f"--base-port={eu.port}"]
    eu.run("backup", "restore", "--from", str(root / "backup"), *options)
    eu.up()
    us.link(eu)
    eventually("the link is up", lambda: eu.metric("holdfast_stamp_link_up") == 1)
    eu.run("tenant", "replicate", "default", "--stop", "--force")
    eu.run("backup", "resume")
    us.replicate("default", eu)
    us.run("tenant", "switchover", "default", "--to", "eu", "--force")
    eu.run("archive", "adopt")
    eu.run("archive", "flush")
    eu.replicate("default", us)
    for stamp in (eu, us):
        assert sql(stamp, "SELECT count(*) FROM telemetry")["rows"] == [[15]], stamp.name


if __name__ == "__main__":
    run_scenario([history, rolled_back_standby, restored_stamp], sys.argv[1:])
