"""Scores `anomaly()` on the Numenta Anomaly Benchmark, through a cluster whose nodes are killed on the way.

Usage: nab.py BINARY NAB_DIRECTORY BASE_PORT. The directory is a copy of github.com/numenta/NAB (MIT).
The output has the format of `holdfast bench --output json`.
"""

import csv
import json
import math
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from stamp_cluster import Stamp
from telemetry_steps import api, kill, store

# Values of each series between two kills.
ROUND_VALUES = 1_500
FALSE_ALARM_WEIGHT = 0.11


@dataclass
class LabelledSeries:
    values: list[float]
    windows: list[range]
    alarms: set[int] = field(default_factory=set)


def load(directory: Path) -> list[LabelledSeries]:
    result = []
    for name, windows in sorted(json.loads((directory / "labels/combined_windows.json").read_text()).items()):
        rows = list(csv.reader((directory / "data" / name).read_text().splitlines()))[1:]
        times = [row[0] for row in rows]
        ranges = [range(times.index(first[:19]), times.index(last[:19]) + 1) for first, last in windows]
        result.append(LabelledSeries([float(row[1]) for row in rows], ranges))
    return result


def detect(cluster: Stamp, corpus: list[LabelledSeries]) -> None:
    api(cluster, "PUT", "rules/nab", {"raise": "anomaly(body.v)", "let": {"row": "seq - 1"}})
    for turn, start in enumerate(range(0, max(len(it.values) for it in corpus), ROUND_VALUES)):
        kill(cluster, 2 + turn % 2)
        for number, series in enumerate(corpus):
            store(cluster, f"nab-{number}", [{"v": value} for value in series.values[start : start + ROUND_VALUES]])
        cluster.up()
    for shard in range(4):
        query = "from=oldest"
        while (page := api(cluster, "GET", f"feeds/changes/{shard}?{query}"))["items"]:
            query = f"after={page['next']}"
            for event in (it["event"] for it in page["items"] if it["event"].get("change") == "raised"):
                corpus[int(event["device"].removeprefix("nab-"))].alarms.add(event["values"]["row"])


def sigmoid(position: float) -> float:
    return -1.0 if position > 3 else 2 / (1 + math.exp(5 * position)) - 1


def summary(corpus: list[LabelledSeries]) -> dict[str, float]:
    """Uses NAB's standard profile."""
    total, found, false, normal = 0.0, 0, 0, 0
    for series in corpus:
        rows = set(range(min(750, int(0.15 * len(series.values))), len(series.values)))
        for window in series.windows:
            hits = series.alarms.intersection(window, rows)
            found += bool(hits)
            total += sigmoid((min(hits) - window.stop) / len(window)) / sigmoid(-1) if hits else -1
        rows.difference_update(*series.windows)
        normal += len(rows)
        for alarm in series.alarms & rows:
            distances = [(alarm - window[-1]) / (len(window) - 1) for window in series.windows if window[-1] < alarm]
            total += FALSE_ALARM_WEIGHT * sigmoid(distances[-1] if distances else math.inf)
            false += 1
    incidents = sum(len(series.windows) for series in corpus)
    score = 50 * (total / incidents + 1)
    return {"score": score, "found": found, "incidents": incidents, "false alarms": false, "normal values": normal}


def main(binary: str, directory: str, port: str) -> None:
    corpus = load(Path(directory))
    with tempfile.TemporaryDirectory() as scratch:
        cluster = Stamp(binary, Path(scratch, "nab"), int(port))
        try:
            cluster.create(nodes=3, shards=4)
            detect(cluster, corpus)
        finally:
            cluster.down()
    parts = {"all": corpus, "tuning half": corpus[::2], "held-out half": corpus[1::2]}
    measures = [
        {"name": f"{name}: {metric}", "unit": "", "median": value}
        for name, part in parts.items()
        for metric, value in summary(part).items()
    ]
    print(json.dumps({"measures": measures}, indent=1))


if __name__ == "__main__":
    main(*sys.argv[1:])
