"""Follows Getting started or a tutorial, and checks what the page claims.

Usage: tutorials.py HOLDFAST PAGE DIRECTORY

The script must be a child of process 1 in new network and PID namespaces, because the pages use the default ports.
"""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

from namespaces import PATH, attempt, run
from polling import eventually
from soak import IS_SOAK
from tutorial_reader import TutorialReader

# What the reader does with a second terminal, the clipboard and Ctrl-C, and output that depends on the machine.
ADAPTATIONS = {
    "tutorial-capacity.md": {
        "capacity: 9,600 messages/s (factor 48)": "capacity: … messages/s (factor 48)",
        "bottleneck: node CPU: the nodes used 1.1 and the generator 0.7 of this machine's 2 cores\n": "",
    },
    "getting-started.md": {
        "```sh\nholdfast dev\n": "```sh\nholdfast dev >../dev.log 2>&1 & DEV=$!\n",
        "export HOLDFAST_TOKEN=…": "export HOLDFAST_TOKEN=$(awk '$1 == \"token\" { print $2 }' ../dev.log)",
        "unset HOLDFAST_TOKEN": "kill -INT $DEV; wait $DEV; unset HOLDFAST_TOKEN",
    },
}
# Less load, and no dependence on the machine's speed. `make soak` runs the pages without these.
SHORTCUTS = {
    "tutorial-cluster.md": {
        "--nodes 3 --detach": "--nodes 3 --shards 4 --detach",
        "export HOLDFAST_BACKUP_URL": "export HOLDFAST_BACKUP_INTERVAL=1s HOLDFAST_BACKUP_URL",
        "--rate 60 --duration 2m": "--rate 15 --duration 30s",
    },
    "tutorial-capacity.md": {
        "--nodes 3 --detach": "--nodes 3 --shards 4 --detach",
        "count = 200\nrate = 200": "count = 12\nrate = 24",
        'duration = "10s"': 'duration = "6s"',
        'latency_p99 = "500ms"': 'latency_p99 = "30s"',
        "--max-messages-per-sec 500": "--max-messages-per-sec 60",
        "--precision 25% --out limited": "--start-factor 4 --precision 100% --out limited",
        "latency p99 is 2.92 s, but must be at most 500 ms…": "…",
        "tenant quota: node 1 delayed or rejected operations because of a tenant quota (428 times)": "…",
        "capacity: 500": "capacity: … 500",
        "the search found the highest load that holds": "…",
        "--start-factor 8 --precision 25%": "--start-factor 4 --max-factor 4 --precision 100%",
    },
    "tutorial-drill.md": {
        "count = 30\nrate = 60": "count = 9\nrate = 18",
        '[phases]\nfaults = "15s"': '[cluster]\nshards = 4\n[phases]\nramp = "1s"\nsteady = "3s"\nfaults = "4s"',
        'for = "8s"': 'for = "3s"',
        'latency_p99_max = "5s"': 'latency_p99_max = "50s"',
        's/"busiest"/"all"/': 's/"busiest"/"all"/; s/"50s"/"1s"/',
        "135 ms  135 ms  597 ms": "…",
    },
}


def holdfast_json(directory: Path, *arguments: str) -> Any:
    return json.loads(run("holdfast", *arguments, "--output", "json", cwd=directory))


def getting_started(reader: TutorialReader) -> None:
    terminal = reader.directory / "dev.log"
    terminal.touch()
    reader.follow("Start a development node", terminal)
    reader.follow("Connect a device")
    assert holdfast_json(reader.home, "device", "twin", "lamp-1")["desired"]["lit"] is False
    assert 'devices/lamp-1/telemetry {"watts":60}' in reader.follow("Connect an application")
    assert re.search(r"lamp-1 +2 +50\b", reader.follow("Query the telemetry with SQL"))
    check_sign_in(reader.follow("Open the web console"))
    reader.follow("If a message does not arrive", terminal)
    assert "sensors/temp" in run("holdfast", "device", "rejected", "lamp-1")


def check_sign_in(output: str) -> None:
    [(url, code)] = re.findall(r"(http://127\.0\.0\.1:\d+)/#/sign-in/(\S+)", output)
    browser = build_opener(ProxyHandler({}))
    assert browser.open(url).read().startswith(b"<!doctype html>")
    session = browser.open(Request(f"{url}/api/v1/session", b"", {"Authorization": f"Bearer {code}"}))
    headers = {"Cookie": session.headers["Set-Cookie"].split(";")[0], "Holdfast-Console": "1"}
    assert b'"lamp-1"' in browser.open(Request(f"{url}/api/v1/devices", headers=headers)).read()


def cluster_tutorial(reader: TutorialReader) -> None:
    directory = reader.home / "cluster-tutorial"
    reader.follow("Start a cluster")
    reader.follow("Connect devices and take a backup")
    status = reader.follow("Kill a node")
    assert re.search(r"^ *2 +stopped", status, re.MULTILINE) and "exit code 69" in status
    assert re.search(r"^(\d+) of \1 shards have a leader", status, re.MULTILINE)
    check_audit(reader.follow("Check that nothing was lost"))
    history = [json.loads(line) for line in run("holdfast", "sim", "history", directory / "run").splitlines()]
    assert any(entry.get("what") == "lost" for entry in history), "the node was not killed under load"
    messages = [entry for entry in history if entry["kind"] == "telemetry"]
    acknowledged = {(message["device"], message["seq"]) for message in messages if message["outcome"] == "ok"}
    devices = {device for device, _ in acknowledged}
    assert len(devices) == 30
    assert re.search(r"^ *2 +up", reader.follow("Bring the node back"), re.MULTILINE)
    stored = read_telemetry(directory, devices)
    reader.follow("Lose the cluster")
    eventually("every node is dead", lambda: not product_processes())
    assert not (directory / "holdfast-cluster").exists()
    check_audit(reader.follow("Restore the cluster"))
    restored = read_telemetry(directory, devices)
    assert restored == stored and restored.keys() == acknowledged


def check_audit(output: str) -> None:
    assert "lost 0, stored twice 0, 0 violations in total" in output


def read_telemetry(directory: Path, devices: set[str]) -> dict[tuple[str, int], Any]:
    pages = {it: holdfast_json(directory, "device", "telemetry", it, "--limit", "1000") for it in devices}
    return {(device, item["seq"]): item for device, page in pages.items() for item in page["items"]}


def capacity_tutorial(reader: TutorialReader) -> None:
    directory = reader.home / "capacity-tutorial"
    reader.follow("Start a cluster")
    reader.follow("Describe the fleet")
    check_audit(reader.follow("Run the fleet"))

    output = reader.follow("Search for the capacity")
    quota = holdfast_json(directory, "tenant", "show", "default")["quota"]["messages_per_sec"]
    limited = read_results(directory / "limited", "capacity.json")
    assert limited["capacity"]["offered_per_second"] < quota * 1.1
    heaviest = max(limited["steps"], key=lambda step: step["factor"])
    assert heaviest["bottlenecks"][0]["resource"] == "quota"
    # On a busy machine, a step below the quota can fail too, and then determines the reported bottleneck.
    if limited["breaking_point"]["offered_per_second"] > quota:
        assert "bottleneck: tenant quota: " in output and not limited["is_lower_bound"]

    reader.follow("Remove the bottleneck")
    unlimited = read_results(directory / "unlimited", "capacity.json")
    assert all(found["resource"] != "quota" for step in unlimited["steps"] for found in step["bottlenecks"])
    assert unlimited["steps"][0]["offered_per_second"] > quota
    if IS_SOAK:
        assert unlimited["capacity"]["offered_per_second"] > quota and unlimited["breaking_point"]


def drill_tutorial(reader: TutorialReader) -> None:
    directory = reader.home / "drill-tutorial"
    reader.follow("Write a drill")
    for heading, name, verdict, exit_codes in [
        ("A drill that passes", "passed", "pass", []),
        ("A drill that fails", "failed", "violation", ["1"]),
        ("A drill that is inconclusive", "inconclusive", "harness_failure", ["75"]),
    ]:
        output = reader.follow(heading)
        assert read_results(directory / name, "result.json")["verdict"] == verdict
        assert re.findall(r"^exit code (\d+)", output, re.MULTILINE) == exit_codes
        assert re.search(r"acked_survive +holds +[1-9]", output)


def read_results(directory: Path, name: str) -> Any:
    assert "<svg" in (directory / "report.html").read_text(), "the report has no chart"
    return json.loads((directory / name).read_text())


def product_processes() -> str:
    """Lists the nodes, workers and fault agents in this PID namespace."""
    return attempt("pgrep", "--list-full", "^holdfast").stdout


CASES = {
    "getting-started.md": getting_started,
    "tutorial-cluster.md": cluster_tutorial,
    "tutorial-capacity.md": capacity_tutorial,
    "tutorial-drill.md": drill_tutorial,
}


def isolate(binary: Path, directory: Path) -> None:
    """Gives the reader a machine of their own: a loopback interface, a home directory and no Holdfast settings."""
    assert os.getppid() == 1, __doc__
    (directory / "bin").mkdir()
    (directory / "bin/holdfast").symlink_to(binary)
    for name in [name for name in os.environ if re.match(r"HOLDFAST_|XDG_|(?i:\w+_proxy$)", name)]:
        del os.environ[name]
    os.environ.update(PATH=f"{directory}/bin:{PATH}", HOME=str(directory), TMPDIR=str(directory))
    run("ip", "link", "set", "lo", "up")


def main(binary: Path, page: str, directory: Path) -> None:
    isolate(binary, directory)
    substitutions = ADAPTATIONS.get(page, {}) | ({} if IS_SOAK else SHORTCUTS.get(page, {}))
    reader = TutorialReader(page, substitutions, directory)
    CASES[page](reader)
    reader.follow("Clean up")
    reader.finish()
    eventually("the cleanup ends every process", lambda: not product_processes())


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], Path(sys.argv[3]))
