"""The arithmetic of the comparison, without servers."""

import itertools
import unittest
from collections.abc import Iterable

from . import tables, warmup
from .loads import LOADS, Result


def with_rates(*rates: float) -> list[Result]:
    return [Result(it, None, None, cpu=1) for it in rates]


def warmed(results: Iterable[Result], is_first: bool = False) -> str:
    """Each result takes one period of a minute."""
    now_s, remaining = 0.0, iter(results)

    def run() -> Result:
        nonlocal now_s
        now_s += 60
        return next(remaining)

    return warmup.warm(run, LOADS["write"], 60, is_first, lambda: now_s)


class Warmup(unittest.TestCase):
    def test_one_period_without_a_gain_does_not_end_it(self) -> None:
        self.assertIn("within 360 s", warmed(with_rates(50, 60, 59, 70, 71, 69)))

    def test_new_jvms_get_six_periods(self) -> None:
        self.assertIn("within 360 s", warmed(with_rates(*[50] * 9), is_first=True))

    def test_falling_cpu_time_keeps_it_going(self) -> None:
        self.assertIn("within 300 s", warmed(Result(50, None, None, it) for it in [9, 8, 7, 7, 7]))

    def test_gains_without_end_are_reported(self) -> None:
        self.assertIn("still improving", warmed(Result(1.1**it, None, None, 1) for it in itertools.count()))


class Figures(unittest.TestCase):
    def test_ratio_is_the_median_of_the_pairs(self) -> None:
        self.assertEqual(tables.ratio(with_rates(1, 4, 9), with_rates(2, 1, 3), "rate"), "3.00 (0.50-4.00)")

    def test_overview_has_medians_and_leaves_a_cell_empty_where_a_system_did_not_run(self) -> None:
        measured = {
            LOADS["write"]: {
                "new": with_rates(100, 900, 200),
                "Kafka": with_rates(300),
                "new, gateway": with_rates(400),
            },
            LOADS["read"]: {"new": with_rates(500)},
        }
        lines = tables.overview(measured, ["new"]).splitlines()
        self.assertEqual(lines[0], "| load | new | new, gateway | Kafka |")
        self.assertEqual(lines[2], "| bulk writing: records a second | 200 | 400 | 300 |")
        self.assertEqual(lines[3], "| bulk reading: records a second | 500 |  |  |")

    def test_builds_without_a_peer_stand_against_the_last_one(self) -> None:
        rounds = {"new": with_rates(3), "old": with_rates(2)}
        rows = tables.summary_rows(LOADS["write"], rounds, "", ["new", "old"], [])
        self.assertEqual(list(rows), [["bulk writing, rate", "old", "1.50", "1.00"]])
        self.assertEqual(list(tables.summary_rows(LOADS["write"], rounds, "", ["new"], [])), [])

    def test_first_records_share_the_cpu_time_and_not_the_rate(self) -> None:
        result = Result.of_reports([{"records": 300, "records_per_s": 150}], cpu_s=0.4, first_records=100)
        self.assertEqual((result.rate, result.cpu), (150, 1000))

    def test_failed_records_give_no_result(self) -> None:
        with self.assertRaises(RuntimeError):
            Result.of_reports([{"records": 300, "records_per_s": 150, "errors": 1}], cpu_s=1)
