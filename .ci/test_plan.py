"""Compares the declared inputs with this repository."""

import os
import re
import unittest
from pathlib import Path

import plan
from inputs import ALWAYS, crate_folders, files, listed
from runner import with_needs


class Plan(unittest.TestCase):
    def setUp(self) -> None:
        self.addCleanup(os.chdir, Path.cwd())
        os.chdir(plan.ROOT)
        self.parts = set(with_needs(plan.release() + plan.soak()))

    def test_names_are_unique(self) -> None:
        self.assertEqual(len({part.name for part in self.parts}), len(self.parts))

    def test_each_input_exists(self) -> None:
        for path in {path for part in self.parts for path in ALWAYS + part.inputs.paths}:
            self.assertTrue(listed(path), path)
        self.assertTrue(crate_folders(tuple({crate for part in self.parts for crate in part.inputs.crates})))

    def test_scripts_of_a_part_are_among_its_inputs(self) -> None:
        names = {inputs: set(files(inputs)) for inputs in {part.inputs for part in self.parts}}
        for part in self.parts:
            scripts = set(filter(os.path.isfile, re.split(r"[ ;)]", part.command)))
            self.assertFalse(scripts - names[part.inputs], part.name)

    def test_seeds_depend_on_indirect_dependencies_but_not_on_documents_or_tests(self) -> None:
        names = set(files(plan.SIMULATION))
        self.assertLess({"tests/sim/src/seed.rs", "broker/raft/src/lib.rs", "Cargo.lock"}, names)
        for other in "docs", "client/tests", "broker/log/src/tests", "tests/src", "client/python/src":
            self.assertFalse(names & listed(other), other)

    def test_modules_that_are_left_out_as_tests_are_compiled_only_for_tests(self) -> None:
        for name in files(plan.SIMULATION):
            if name.endswith(".rs"):
                text = Path(name).read_text()
                for module in re.finditer(r"mod (\w+_)?tests;", text):
                    attributes = re.split(r"[;}]\n", text[: module.start()])[-1]
                    self.assertRegex(attributes, r"#\[cfg\((all\()?test", name)
