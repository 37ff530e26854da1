"""Runs plans of fake parts in a temporary repository."""

import os
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

from inputs import Inputs, fingerprint
from runner import BACKGROUND, Part

WAIT = "touch target/waits; until [[ -e target/go ]]; do sleep 0.01; done"
DEADLINE_S = 60


def part(name: str, command: str = "") -> Part:
    """It depends on the file with its name, and notes that it has run."""
    return Part(name, f"echo {name} >>target/ran; {command}", Inputs((name,)))


def shell(command: str) -> None:
    subprocess.run(["bash", "-ec", command], check=True)


def kill_group(process: subprocess.Popen[str]) -> None:
    if process.stdout and process.stdout.closed:
        return
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.communicate()


class Repository(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.addCleanup(os.chdir, Path.cwd())
        variables = {"PATH": f"{folder.name}/bin:{os.environ['PATH']}", "PYTHONPATH": str(Path(__file__).parent)}
        environment = patch.dict(os.environ, variables, clear=True)
        environment.start()
        self.addCleanup(environment.stop)
        os.chdir(folder.name)
        shell("git init -q -b main; mkdir bin target; echo target >.gitignore; touch a b; git add .")
        shell("echo 'echo 1' >bin/rustc; chmod +x bin/rustc")


class Hashes(Repository):
    def test_each_kind_of_change_counts(self) -> None:
        shell("mkdir src; echo 1 >src/x; ln -s ../a src/link; git add .")
        inputs = Inputs(("src",), probe="cat b")
        for change in [
            "touch -r src/x old; echo 2 >src/x; touch -r old src/x",
            "touch 'src/not tracked ä'",
            "chmod +x src/x",
            "mv src/x src/y",
            "rm src/y",
            "echo behind the link >a",
            "echo probed >b",
            "touch Cargo.lock",
            "echo 'echo 2' >bin/rustc",
        ]:
            before = fingerprint(inputs).content
            shell(change)
            self.assertNotEqual(fingerprint(inputs).content, before, change)

    def test_same_content_has_the_same_hash(self) -> None:
        shell("touch new; rm b")
        before = fingerprint(Inputs((".",))).content
        shell("rm a; touch a target/ignored; git add .")
        self.assertEqual(fingerprint(Inputs((".",))).content, before)

    def test_only_variables_that_change_results_count(self) -> None:
        before = fingerprint(Inputs())
        for name, counts in ("RUSTFLAGS", True), ("TEST_QUTE_FULL", True), ("TERM", False):
            with patch.dict(os.environ, {name: "1"}):
                self.assertEqual(fingerprint(Inputs()) != before, counts, name)

    def test_failed_probe_is_an_error(self) -> None:
        with self.assertRaisesRegex(SystemExit, "has failed"):
            fingerprint(Inputs(probe="false; true"))


class Runs(Repository):
    def start(self, plan: list[Part], *args: str) -> subprocess.Popen[str]:
        Path("target/ran").write_text("")
        command = [sys.executable, "-BSc", f"from runner import *; main('test', {plan!r}, {{}})", *args]
        process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True
        )
        self.addCleanup(kill_group, process)
        return process

    def start_until_it_waits(self, plan: list[Part]) -> subprocess.Popen[str]:
        process = self.start(plan)
        deadline = time.monotonic() + DEADLINE_S
        while not Path("target/waits").exists():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.01)
        return process

    def expect(self, plan: list[Part], ran: str, *args: str, status: int = 0) -> str:
        process = self.start(plan, *args)
        text = process.communicate(timeout=DEADLINE_S)[0]
        self.assertNotIn("Traceback", text)
        self.assertEqual((Path("target/ran").read_text().split(), process.returncode), (ran.split(), status), text)
        return text

    def test_change_repeats_only_the_parts_that_it_affects(self) -> None:
        plan = [part("a"), part("b")]
        self.expect(plan, "a b")
        shell("echo fix >b")
        self.assertRegex(self.expect(plan, "", "--list"), "passed +a\ndue +b\n")
        self.expect(plan, "b")
        shell(": >b")
        self.expect([part("a", ": another command"), part("b")], "a")

    def test_names_select_steps_and_parts(self) -> None:
        plan = [part("x/1"), part("x/10"), part("xy")]
        self.expect(plan, "", "x", "typo", status=2)
        self.expect(plan, "x/1", "x/1")
        self.expect(plan, "x/10", "x")

    def test_failure_stays_due_and_skips_only_what_needs_it(self) -> None:
        build = part("a", "echo the cause; test -e target/go | cat; true")
        plan = [build, replace(part("b"), needs=(build,)), part("c")]
        self.assertIn("the cause", self.expect(plan, "a c", status=1))
        shell("touch target/go")
        self.expect(plan, "a b")

    def test_failed_repeat_revokes_the_pass(self) -> None:
        plan = [part("a", "mkdir target/once")]
        self.expect(plan, "a")
        self.expect(plan, "a", "--again", status=1)

    def test_edit_during_a_part_is_no_pass_even_if_undone(self) -> None:
        self.expect([part("a", "echo edit >a; : >a")], "a", status=1)

    def test_edit_during_the_run_leaves_earlier_and_later_parts_due(self) -> None:
        text = self.expect([part("a"), part("c", "echo edit | tee a b"), part("b")], "a c", status=1)
        self.assertRegex(text, "due +a\ndue +b\n")

    def test_outputs_that_are_gone_or_of_other_sources_are_built_again(self) -> None:
        plan = [replace(part("b"), needs=(replace(part("a", "cp a target/out"), outputs=("out",)),))]
        for change in "echo other >a", ": >a", "echo other >a", "rm target/out":
            shell(change)
            self.expect(plan, "a b", "--again")
        self.expect(plan, "b", "--again")

    def test_record_that_is_cut_short_is_no_pass(self) -> None:
        self.expect([part("a")], "a")
        shell("truncate -s 0 target/checks/a/passed-*")
        self.expect([part("a")], "a")

    def test_killed_run_continues_with_its_progress(self) -> None:
        plan = [part("a"), part("b", f'if mkdir "$PROGRESS/half"; then {WAIT}; fi'), part("c")]
        kill_group(self.start_until_it_waits(plan))
        self.expect(plan, "b c")

    def test_stop_ends_grandchildren_and_is_no_pass(self) -> None:
        plan = [part("a", f"trap 'exit 0' TERM; flock target/alive bash -c '{WAIT}' & wait")]
        process = self.start_until_it_waits(plan)
        process.terminate()
        self.assertEqual(process.wait(DEADLINE_S), 128 + signal.SIGTERM)
        shell(f"flock --timeout {DEADLINE_S} target/alive touch target/go")
        self.expect(plan, "a")

    def test_next_run_waits_for_the_part_of_a_killed_runner(self) -> None:
        plan = [part("a", WAIT)]
        first = self.start_until_it_waits(plan)
        first.kill()
        first.wait()
        second = self.start(plan)
        assert second.stdout
        self.assertIn("Waiting", second.stdout.readline())
        shell("touch target/go")
        self.assertEqual(second.wait(DEADLINE_S), 0)

    def test_server_that_is_left_behind_blocks_no_run(self) -> None:
        self.assertEqual(self.start([part("a", "sleep 600 &")]).wait(DEADLINE_S), 0)
        self.expect([part("b")], "b")

    def test_background_part_runs_beside_later_ones_and_its_failure_counts(self) -> None:
        background = Part("a", f"{WAIT}; echo a >>target/ran; false", Inputs(), lane=BACKGROUND)
        self.expect([background, part("b", "touch target/go")], "b a", status=1)

    def test_each_lane_keeps_its_order_and_waits_only_for_its_needs(self) -> None:
        build = part("build")
        first = Part("a", f"{WAIT}; echo a >>target/ran", Inputs(), (build,), lane="x")
        plan = [first, replace(part("b"), lane="x"), replace(part("c", "touch target/go"), lane="y")]
        self.expect(plan, "build c a b")
