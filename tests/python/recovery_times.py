"""Times a full backup of an aged cluster, and its restore.

Usage: recovery_times.py BINARY SIZE BASE_PORT. The output has the format of `holdfast bench --output json`.
"""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path


def main(binary: str, size: str, port: str) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        original, restored, backup = (Path(scratch, name) for name in ("original", "restored", "backup"))

        def seconds(cluster: Path, *arguments: str | Path) -> float:
            began = time.monotonic()
            subprocess.run([binary, *arguments, "--dir", cluster], stdout=sys.stderr, check=True)
            return time.monotonic() - began

        try:
            seconds(original, "cluster", "up", "--aged", size, "--no-archive", "--base-port", port, "--detach")
            times = {"backup": seconds(original, "backup", "create", "--to", backup)}
        finally:
            seconds(original, "cluster", "down")
        times["restore"] = seconds(restored, "backup", "restore", "--from", backup, "--base-port", port)
    print(json.dumps({"measures": [{"name": name, "unit": "s", "median": it} for name, it in times.items()]}, indent=1))


if __name__ == "__main__":
    main(*sys.argv[1:])
