"""Turns benchmark results into the Markdown tables that figures.toml describes."""

from __future__ import annotations

import re
import statistics
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any

# The output of `holdfast bench --output json` for one repetition.
Report = Mapping[str, Any]
# The unit that a page shows instead of a reported one, and the factor.
UNITS = {
    "bytes per node": ("MB", 1e-6),
    "ms/1k msg": ("µs", 1.0),
    "µs/msg": ("µs", 1.0),
    "ms/msg": ("ms", 1.0),
    "ms/connect": ("ms", 1.0),
    "B/msg": ("bytes", 1.0),
    "msg/s": ("", 1.0),
    "msg": ("", 1.0),
    "ratio": ("", 1.0),
}
# Notes that qualify a result are published with it. Every search for a maximum has a rate that failed.
QUALIFYING_NOTE = re.compile(r"overloaded|(?<!rate that) failed[: ]|lower bound|did not keep up|caches are full")


class MissingFigure(Exception):
    """A table or a page refers to something that was not measured."""


def number(value: float) -> str:
    """Formats three significant digits, and at most two decimals."""
    rounded = float(f"{value:.3g}")
    if rounded.is_integer() and (abs(rounded) >= 100 or value == rounded):
        return f"{rounded:,.0f}"
    return f"{rounded:.{1 if abs(rounded) >= 10 else 2}f}"


def cell(metric: str, reports: Sequence[Report], with_range: bool = True) -> str:
    """Returns the median and the range of a metric. `NAME | UNIT` selects among metrics of the same name."""
    name, _, wanted_unit = metric.partition(" | ")
    found = [
        measure
        for report in reports
        for measure in report["measures"]
        if fnmatchcase(measure["name"] + (", Mosquitto" if measure.get("who") == "mosquitto" else ""), name)
        and wanted_unit in ("", measure["unit"])
    ]
    if not 0 < len(found) <= len(reports):
        raise MissingFigure(f"{len(reports)} repetitions have {len(found)} values of {metric!r}")
    unit, factor = UNITS.get(found[0]["unit"], (found[0]["unit"], 1.0))
    if unit == "bytes" and found[0]["median"] >= 1e6:
        unit, factor = "MB", 1e-6
    values = sorted(measure["median"] * factor for measure in found)
    text = f"{number(statistics.median(values))} {unit}".strip()
    # A repetition can contain several runs.
    low = number(min(measure.get("min", measure["median"]) for measure in found) * factor)
    high = number(max(measure.get("max", measure["median"]) for measure in found) * factor)
    if with_range and low != high:
        text += f" [{low} to {high}]" if values[0] < 0 else f" [{low}–{high}]"
    if len(found) < len(reports):
        text += f" (only {len(found)} of {len(reports)} repetitions)"
    return text


def table(definition: Mapping[str, Any], reports: Sequence[Report]) -> str:
    """A row has a label and one metric per column, or one metric in which each of `columns` replaces `{}`."""
    lines = [definition["header"], ["---"] * len(definition["header"])]
    for label, *metrics in definition["rows"]:
        if "columns" in definition:
            metrics = [metrics[0].format(column) for column in definition["columns"]]
        lines.append([label, *(cell(metric, reports) if metric else "" for metric in metrics)])
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def qualifying_notes(reports: Sequence[Report]) -> list[str]:
    notes = (note for report in reports for note in report.get("notes", ()))
    return list(dict.fromkeys(note for note in notes if QUALIFYING_NOTE.search(note)))


def replace_region(page: str, name: str, text: str) -> str:
    """Replaces what stands between `<!-- figures: NAME -->` and `<!-- end of figures -->`."""
    before, start, rest = page.partition(f"<!-- figures: {name} -->\n")
    _, end, after = rest.partition("<!-- end of figures -->")
    if not end:
        raise MissingFigure(f"the page has no region for {name!r}")
    return f"{before}{start}\n{text}\n\n{end}{after}"
