"""The report at the end of .ci/run."""

import re
import subprocess
import unittest
from pathlib import Path

import budget

ROOT = Path(__file__).parent.parent


def run_steps(script):
    command = ["bash", "-euc", f"source .ci/steps.sh; {script}"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)


class Budget(unittest.TestCase):
    def test_every_step_has_a_budget_and_the_sum_is_100(self):
        code = re.sub(r"#.*", "", (ROOT / ".ci/run").read_text())
        self.assertEqual(set(re.findall(r"(?:step|suite) (\w+) ", code)), set(budget.BUDGET))
        self.assertEqual(sum(budget.BUDGET.values()), 100)

    def test_steps_of_one_name_add_up_and_an_excess_is_marked(self):
        _, lints, build, total = map(str.split, budget.shares("lints 1 40 0\nbuild 5 10 0\nlints 2 50 0\n", 7))
        self.assertEqual(lints, f"lints 3 s 90 s 90.0% {budget.BUDGET['lints']}% over".split())
        self.assertEqual(build, f"build 5 s 10 s 10.0% {budget.BUDGET['build']}%".split())
        self.assertEqual(" ".join(total), "in all 7 s 100 s")

    def test_ten_slowest_come_from_all_runners(self):
        output = "".join(f"test a::t{n} ... ok <{n}.000s>\n" for n in range(20))
        output += "30.00s call     test_a.py::test_b\n  ✓  12 a.test.js:1:1 › pages (1.5m)\n  ✓   2 quick (900ms)\n"
        lines = [line.strip() for line in budget.slowest(output)]
        self.assertEqual(lines[:3], ["90.0 s  a.test.js:1:1 › pages", "30.0 s  test_a.py::test_b", "19.0 s  a::t19"])
        self.assertEqual(len(lines), 10)

    def test_only_a_failed_step_fails_the_run(self):
        self.assertEqual(run_steps("held_step tests true; report_failures").returncode, 0)
        for script in ["step tests false; true", "held_step tests false & wait; report_failures"]:
            failed = run_steps(script)
            self.assertEqual(failed.returncode, 1)
            self.assertRegex(failed.stdout, r"tests .*%  FAILED")

    def test_failed_test_is_named_at_the_end_however_much_follows_it(self):
        log = "test a::b ... FAILED\nfailures:\npanicked at a.rs\ntest result: FAILED."
        tests = f"tests() {{ echo '{log}'; seq 500; false; }}"
        failed = run_steps(f"{tests}; held_step tests tests >/dev/null; report_failures")
        self.assertIn("panicked at a.rs\ntest result: FAILED.\ntest a::b ... FAILED\n", failed.stdout)
