"""Tests that published tables show what was measured."""

import tomllib
import unittest

from checkpoints import ROOT
from figure_tables import MissingFigure, Report, cell, number, qualifying_notes, replace_region, table


def reports(*medians: float, unit: str = "ms", who: str = "holdfast") -> list[Report]:
    return [{"measures": [{"name": "load: p99", "unit": unit, "who": who, "median": it}]} for it in medians]


class FigureTablesTest(unittest.TestCase):
    def test_numbers_have_three_significant_digits(self) -> None:
        shown = [number(it) for it in (0, 0.123, 1.004, 29, 12.34, 99.97, 412.4, 61_204, -47.2)]
        self.assertEqual(shown, ["0", "0.12", "1.00", "29", "12.3", "100", "412", "61,200", "-47.2"])

    def test_a_cell_has_the_median_and_the_range(self) -> None:
        self.assertEqual(cell("load: p99", reports(90, 10, 20)), "20 ms [10–90]")
        self.assertEqual(cell("load: p99", reports(5e8, 5e8, 5e8, unit="bytes per node")), "500 MB")

    def test_the_range_includes_the_runs_within_a_repetition(self) -> None:
        report: Report = {"measures": [{"name": "gap", "unit": "ms", "median": 5, "min": 1, "max": 9}]}
        self.assertEqual(cell("gap", [report]), "5 ms [1–9]")

    def test_a_peer_is_not_taken_for_holdfast(self) -> None:
        peer = reports(1, 1, 1, who="mosquitto")
        self.assertEqual(cell("load: p99, Mosquitto", peer), "1 ms")
        with self.assertRaises(MissingFigure):
            cell("load: p99", peer)

    def test_a_failed_repetition_is_published(self) -> None:
        failed: Report = {"measures": [], "notes": ["load: NATS 1/1 failed: timeout", "durability: none"]}
        measured = [*reports(4, 4), failed]
        definition = {"header": ["System", "p99"], "columns": ["p99"], "rows": [["Holdfast", "load: {}"]]}
        self.assertIn("| Holdfast | 4 ms (only 2 of 3 repetitions) |", table(definition, measured))
        self.assertEqual(qualifying_notes(measured), ["load: NATS 1/1 failed: timeout"])

    def test_the_end_of_a_search_does_not_qualify_its_result(self) -> None:
        notes = ["maximum: the lowest rate that failed was 5000 msg/s", "maximum failed at 9000 msg/s: timeout"]
        self.assertEqual(qualifying_notes([{"measures": [], "notes": notes}]), notes[1:])

    def test_the_page_has_a_region_for_each_measurement(self) -> None:
        page = (ROOT / "docs/reference/measurements.md").read_text()
        for name in ["environment", *tomllib.loads((ROOT / ".ci/figures.toml").read_text())]:
            replaced = replace_region(page, name, "new text")
            self.assertIn("new text", replaced)
            self.assertEqual(replaced.count("<!--"), page.count("<!--"))
