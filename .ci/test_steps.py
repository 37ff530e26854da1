"""The steps of .ci/run, and the report at its end."""

import subprocess
import unittest
from pathlib import Path

ROOT = Path(__file__).parent.parent


def run_steps(script):
    command = ["bash", "-euc", f"source .ci/steps.sh; {script}"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)


class Steps(unittest.TestCase):
    def test_only_a_failed_step_fails_the_run(self):
        self.assertEqual(run_steps("held_step true; report_failures").returncode, 0)
        for script in ["step false; true", "held_step false & wait; report_failures"]:
            failed = run_steps(script)
            self.assertEqual(failed.returncode, 1)
            self.assertIn("false: FAILED with 1", failed.stdout)

    def test_failed_test_is_named_at_the_end_however_much_follows_it(self):
        log = "test a::b ... FAILED\nfailures:\npanicked at a.rs\ntest result: FAILED."
        tests = f"tests() {{ echo '{log}'; seq 500; false; }}"
        failed = run_steps(f"{tests}; held_step tests >/dev/null; report_failures")
        self.assertIn("panicked at a.rs\ntest result: FAILED.\ntest a::b ... FAILED\n", failed.stdout)
