"""Compares the forecast with an aged cluster under load. Usage: sizing_aged.py WORKLOAD BINARY BASE_PORT MINUTES"""

import contextlib
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from sizing import resources
from stamp_cluster import Stamp


@dataclass
class Workload:
    devices: int
    idle_devices: int
    interval_secs: int
    random_bytes: int
    retention_secs: int
    feed_secs: int
    # Without it, the cluster is aged once it has run for longer than its retention.
    history: str | None


WORKLOADS = {
    # The history of `--aged` has 10 devices per megabyte, each with 200 messages per retention period.
    "small": Workload(3000, 0, 18, 375, 3600, 300, "300MB"),
    "large": Workload(300, 2700, 3, 1500, 600, 120, None),
}
# A small block cache fills within the run. The forecast assumes the default on the price list's node.
CACHE_BYTES, FORECAST_CACHE_BYTES = 32 << 20, 1e9


def forecast(cluster: Stamp, load: Workload) -> dict[str, float]:
    def month(retention_days: int) -> dict[str, float]:
        return dict(cluster.result("cost", "--compression", "1", "--retention", f"{retention_days}d")["months"][0])

    # The forecast assumes a day of feeds, which is nearly all that remains without retention. Each forecast samples
    # the traffic anew, so the second is scaled to the rate of the first.
    expected, longer = month(0), month(10)
    feeds = expected["data_bytes"]
    per_day = (longer["data_bytes"] * expected["messages_per_sec"] / longer["messages_per_sec"] - feeds) / 10
    expected["data_bytes"] = (per_day * load.retention_secs + feeds * load.feed_secs) / 86_400
    compaction = min(expected["peak_data_bytes"] - feeds, expected["data_bytes"] / expected["nodes"])
    expected["peak_data_bytes"] = expected["data_bytes"] + compaction
    expected["memory_bytes_per_node"] -= FORECAST_CACHE_BYTES - CACHE_BYTES
    return expected


def data_bytes(cluster: Stamp) -> int:
    total = 0
    for file in cluster.directory.glob("node-*/data/state/*.sst"):
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def validate(cluster: Stamp, load: Workload, minutes: int) -> None:
    cluster.environment["HOLDFAST_RETENTION_TELEMETRY_AGE"] = f"{load.retention_secs}s"
    cluster.environment["HOLDFAST_FEED_RETENTION"] = f"{load.feed_secs}s"
    cluster.environment["HOLDFAST_STORAGE_BLOCK_CACHE_BYTES"] = str(CACHE_BYTES)
    cluster.timeout_secs = 900
    cluster.up("--base-port", str(cluster.port), "--no-archive", *(["--aged", load.history] if load.history else []))
    if load.idle_devices:
        stock = "id\n" + "".join(f"stock-{number}\n" for number in range(load.idle_devices))
        cluster.run("device", "import", cluster.scratch("stock.csv", stock))
    scenario = cluster.scratch(
        "scenario.toml",
        f"""name = "aged"
        target.cluster = "{cluster.directory}/cluster.json"
        audit.enabled = false
        fleet = [{{ name = "f", profile = "random", count = {load.devices} }}]
        phase = [{{ kind = "steady", duration = "{minutes + 2}m" }}]
        [profile.random]
        title = "Like the aged history"
        stream = [{{ interval = "{load.interval_secs}s", payload = '{{"temperature":20,"data":"${{data}}"}}' }}]
        var.data = {{ kind = "base64", bytes = {load.random_bytes} }}""",
    )
    command = [cluster.binary, "sim", "run", scenario]
    with subprocess.Popen(command, cwd=cluster.directory.parent, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        time.sleep(40)
        expected = forecast(cluster, load)
        for minute in range(1, minutes + 1):
            before, _ = resources(cluster)
            sizes = []
            for _ in range(60):
                time.sleep(1)
                sizes.append(data_bytes(cluster))
            after, memory = resources(cluster)
            measured = {
                "cpu_cores": (after - before) / 60,
                "memory_bytes_per_node": memory,
                "data_bytes": max(1, sum(sizes) / len(sizes)),
                "peak_data_bytes": max(1, *sizes),
            }
            errors = (f"{name} {value:.3g} ({expected[name] / value - 1:+.0%})" for name, value in measured.items())
            print(f"minute {minute}, measured (error of the forecast):", ", ".join(errors), flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        stamp = Stamp(os.path.abspath(sys.argv[2]), Path(directory, "cluster"), int(sys.argv[3]))
        try:
            validate(stamp, WORKLOADS[sys.argv[1]], int(sys.argv[4]))
        finally:
            stamp.down()
