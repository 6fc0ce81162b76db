"""Measures every published figure with the packaged binaries, and writes the pages. Start it with `make figures`."""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from building import available_cpus
from candidate import prepare
from checkpoints import ROOT
from commands import run_to_end
from figure_tables import MissingFigure, Report, cell, qualifying_notes, replace_region, table

REPETITIONS = 3
PAGE = ROOT / "docs/reference/measurements.md"
README = ROOT / "README.md"
HEADLINE = (
    "On three nodes with 5 GB of history each, 10,000 connected devices sent **{maximum} messages per second with p99 "
    "under 100 ms**, each synced to disk on two nodes before its acknowledgement. The nodes and the load generator "
    "shared {cpus} CPUs."
)
HEADLINE_METRIC = "fleet, maximum, no expiry: throughput"


def first_match(pattern: str, text: str) -> str:
    found = re.search(pattern, text, re.MULTILINE)
    if not found:
        raise MissingFigure(f"{text[:80]!r} does not match {pattern}")
    return found[1]


def output_of(*command: str | Path) -> str:
    # Mosquitto prints its version with the help, and then exits with 3.
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout


def describe_environment(binary: Path) -> str:
    memory_kib = int(first_match(r"^MemTotal: +(\d+)", Path("/proc/meminfo").read_text()))
    processor = first_match(r"^Model name: +(.*)", output_of("env", "LC_ALL=C", "lscpu"))
    versions = {
        "Holdfast": output_of(binary, "--version"),
        "Mosquitto": output_of("/usr/sbin/mosquitto", "-h"),
        "NATS": output_of("nats-server", "--version"),
        "DuckDB": output_of("python3", "-c", "import duckdb; print(duckdb.__version__)"),
    }
    number = r"(\d+\.\d+\.\d+)"
    software = ", ".join(f"{name} {first_match(number, text)}" for name, text in versions.items())
    return f"- Machine: {available_cpus()} CPUs ({processor}), {memory_kib / 2**20:.0f} GiB of memory.\n- {software}."


def measure(command: str, results: Path) -> list[Report]:
    """Runs the repetitions that have no result for this command yet, and returns all of them."""
    stored = json.loads(results.read_text()) if results.exists() else {}
    reports: list[Report] = stored["reports"] if stored.get("command") == command else []
    while len(reports) < REPETITIONS:
        print(f"== {results.stem} {len(reports) + 1}/{REPETITIONS}", flush=True)
        options = " --repetitions 1 --output json" if command.startswith("holdfast bench") else ""
        with tempfile.TemporaryFile() as output:
            if code := run_to_end(["bash", "-euc", command + options], stdout=output):
                raise subprocess.CalledProcessError(code, command)
            output.seek(0)
            reports.append(json.load(output))
        unfinished = results.with_suffix(".new")
        unfinished.write_text(json.dumps({"command": command, "reports": reports}, indent=1))
        unfinished.replace(results)
    return reports


def region(measurement: Mapping[str, Any], reports: list[Report]) -> str:
    parts = [table(it, reports) for it in measurement["tables"]]
    if notes := qualifying_notes(reports):
        parts.append("\n".join(f"- {note}" for note in notes))
    return "\n\n".join([*parts, f"Method: `{measurement['command']}`"])


def main() -> None:
    measurements = tomllib.loads((ROOT / ".ci/figures.toml").read_text())
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nab", required=True, help="a copy of the Numenta Anomaly Benchmark (numenta/NAB)")
    nab = Path(parser.parse_args().nab).resolve()
    if not (nab / "labels").is_dir():
        parser.error("set NAB to a copy of the Numenta Anomaly Benchmark (numenta/NAB)")
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    candidate = prepare()
    cache = Path(os.environ["HOLDFAST_CACHE"])
    directories = [candidate.binary.parent, cache / "venv/bin", os.environ["PATH"]]
    os.environ.update(
        PATH=os.pathsep.join(map(str, directories)),
        NODE_PATH=str(cache / "node/node_modules"),
        HOLDFAST_BIN=str(candidate.binary),
        NAB=str(nab),
    )
    environment = describe_environment(candidate.binary)
    results = candidate.directory / "figures"
    results.mkdir(exist_ok=True)
    recorded = results / "environment.txt"
    if recorded.exists() and recorded.read_text() != environment:
        sys.exit(f"{results} has results from another machine or other peers; delete it to measure again")
    recorded.write_text(environment)

    reports: dict[str, list[Report]] = {}
    regions = {"environment": environment}
    for name, measurement in measurements.items():
        file = results / f"{name}.json"
        # One failure must not waste the hours in which the others could run.
        try:
            reports[name] = measure(measurement["command"], file)
            regions[name] = region(measurement, reports[name])
            print(regions[name], flush=True)
        except MissingFigure as error:
            print(f"FAILED {name}: {error}; delete {file} to measure it again", flush=True)
        except subprocess.CalledProcessError as error:
            print(f"FAILED {name}: {error}", flush=True)
    if failed := [name for name in measurements if name not in regions]:
        sys.exit(f"failed to measure {', '.join(failed)}")
    page = PAGE.read_text()
    for name, text in regions.items():
        page = replace_region(page, name, text)
    maximum = cell(HEADLINE_METRIC, reports["fleet-maximum"], with_range=False)
    readme = replace_region(README.read_text(), "headline", HEADLINE.format(maximum=maximum, cpus=available_cpus()))
    PAGE.write_text(page)
    README.write_text(readme)
    print(f"wrote {PAGE} and {README}")


if __name__ == "__main__":
    try:
        main()
    except (MissingFigure, subprocess.CalledProcessError, FileNotFoundError) as error:
        sys.exit(f"failed to publish the figures: {error}")
    except KeyboardInterrupt:
        sys.exit("interrupted; run the command again to resume")
