"""Compares the forecast with an aged cluster under its usual load. Usage: sizing_aged.py BINARY BASE_PORT MINUTES"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from sizing import resources
from stamp_cluster import Stamp

# The history of `--aged` has 10 devices per megabyte, each with 200 messages per retention period.
MEGABYTES, RETENTION_SECS, FEED_SECS = 300, 3600, 300
# A small block cache fills within the run. The forecast assumes the default on the price list's node.
CACHE_BYTES, FORECAST_CACHE_BYTES = 32 << 20, 1e9


def forecast(cluster: Stamp, scenario: str) -> dict[str, float]:
    def month(retention_secs: int) -> dict[str, float]:
        return dict(cluster.result("cost", "--scenario", scenario, "--retention", f"{retention_secs}s")["months"][0])

    # The forecast assumes a day of feeds, which is nearly all that remains without retention.
    expected, feeds = month(RETENTION_SECS), month(0)["data_bytes"]
    expected["data_bytes"] -= feeds * (1 - FEED_SECS / 86_400)
    expected["memory_bytes_per_node"] -= FORECAST_CACHE_BYTES - CACHE_BYTES
    return expected


def validate(cluster: Stamp, minutes: int) -> None:
    cluster.environment["HOLDFAST_RETENTION_TELEMETRY_AGE"] = f"{RETENTION_SECS}s"
    cluster.environment["HOLDFAST_FEED_RETENTION"] = f"{FEED_SECS}s"
    cluster.environment["HOLDFAST_STORAGE_BLOCK_CACHE_BYTES"] = str(CACHE_BYTES)
    cluster.timeout_secs = 900
    cluster.up("--base-port", str(cluster.port), "--no-archive", "--aged", f"{MEGABYTES}MB")
    scenario = cluster.scratch(
        "scenario.toml",
        f"""name = "aged"
        target.cluster = "{cluster.directory}/cluster.json"
        audit.enabled = false
        fleet = [{{ name = "f", profile = "random", count = {10 * MEGABYTES} }}]
        phase = [{{ kind = "steady", duration = "{minutes + 1}m" }}]
        [profile.random]
        title = "Like the aged history"
        stream = [{{ interval = "{RETENTION_SECS // 200}s", payload = '{{"temperature":20,"data":"${{data}}"}}' }}]
        var.data = {{ kind = "base64", bytes = 375 }}""",
    )
    expected = forecast(cluster, scenario)
    command = [cluster.binary, "sim", "run", scenario]
    with subprocess.Popen(command, cwd=cluster.directory.parent, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        for minute in range(1, minutes + 1):
            before, _ = resources(cluster)
            time.sleep(60)
            after, memory = resources(cluster)
            disk = sum(file.stat().st_size for file in cluster.directory.glob("node-*/data/state/*.sst"))
            measured = {"cpu_cores": (after - before) / 60, "memory_bytes_per_node": memory, "data_bytes": disk}
            errors = (f"{name} {value:.3g} ({expected[name] / value - 1:+.0%})" for name, value in measured.items())
            print(f"minute {minute}, measured (error of the forecast):", ", ".join(errors), flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        stamp = Stamp(os.path.abspath(sys.argv[1]), Path(directory, "cluster"), int(sys.argv[2]))
        try:
            validate(stamp, int(sys.argv[3]))
        finally:
            stamp.down()
