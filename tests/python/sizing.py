"""Calibrates the forecast, runs three fleets, and prints the errors of their forecasts.

Usage: sizing.py BINARY BASE_PORT. The output has the format of `holdfast bench --output json`.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from stamp_cluster import Stamp

# Profile, devices and interval. None equals a load of the benchmark.
FLEETS = [("thermostat", 3000, "10s"), ("vehicle", 6000, "2s"), ("vibration-sensor", 400, "400ms")]
WARM_UP_SECS, MEASURED_SECS = 20, 40
# The forecast's estimate for three replicas of a device's own rows, which do not grow.
DEVICE_BYTES = 3 * 500


def resources(cluster: Stamp) -> tuple[float, float]:
    """CPU seconds of all nodes, and resident bytes per node."""
    stats = [Path(f"/proc/{node['pid']}/stat").read_text().split() for node in cluster.file()["nodes"]]
    seconds = sum(int(it[13]) + int(it[14]) for it in stats) / os.sysconf("SC_CLK_TCK")
    return seconds, sum(int(it[23]) for it in stats) * os.sysconf("SC_PAGE_SIZE") / len(stats)


def forecast_errors(cluster: Stamp, bench: str, profile: str, devices: int, interval: str) -> dict[str, float]:
    """Returns the error of each quantity in percent."""
    cluster.up("--base-port", str(cluster.port), "--no-archive")
    scenario = cluster.scratch(
        "scenario.toml",
        f"""name = "sizing"
        target.cluster = "{cluster.directory}/cluster.json"
        audit.enabled = false
        fleet = [{{ name = "f", profile = "{profile}", count = {devices}, interval = "{interval}" }}]
        phase = [{{ kind = "steady", duration = "{WARM_UP_SECS + MEASURED_SECS}s" }}]""",
    )
    month = cluster.result("cost", "--scenario", scenario, "--bench", bench)["months"][0]
    month["memory_bytes_per_node"] -= month["cache_bytes_per_node"]
    command = [cluster.binary, "sim", "run", scenario]
    with subprocess.Popen(command, cwd=cluster.directory.parent, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        time.sleep(WARM_UP_SECS)
        before, _ = resources(cluster)
        time.sleep(MEASURED_SECS)
        after, memory = resources(cluster)
    # A digest makes every replica write its buffered rows.
    for shard in range(cluster.file()["shards"]):
        cluster.request("GET", f"/api/v1/cluster/shards/{shard}/digest")
    cluster.down()
    disk = sum(file.stat().st_size for file in cluster.directory.glob("node-*/data/state/*.sst"))
    measured = {
        "cpu_cores": (after - before) / MEASURED_SECS,
        "memory_bytes_per_node": memory,
        "data_growth_bytes_per_sec": (disk - devices * DEVICE_BYTES) / (WARM_UP_SECS + MEASURED_SECS),
    }
    return {name: 100 * (month[name] / value - 1) for name, value in measured.items()}


def main(binary: str, port: str) -> None:
    measures = []
    with tempfile.NamedTemporaryFile() as bench:
        subprocess.run([binary, "bench", "--section", "capacity", "--output", "json"], stdout=bench, check=True)
        for fleet in FLEETS:
            with tempfile.TemporaryDirectory() as directory:
                stamp = Stamp(os.path.abspath(binary), Path(directory, "cluster"), int(port))
                try:
                    errors = forecast_errors(stamp, bench.name, *fleet)
                finally:
                    stamp.down()
            measures += [{"name": f"{fleet[0]}: {name}", "unit": "%", "median": it} for name, it in errors.items()]
    print(json.dumps({"measures": measures}, indent=1))


if __name__ == "__main__":
    main(*sys.argv[1:])
