"""deploy/install, in a small workspace with the same names of packages and programs."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).parent.parent
PROGRAMS = {"qute-cli": "qute", "qute-broker-daemon": "qute-broker"}


class Install(unittest.TestCase):
    def setUp(self):
        self.root = Path(tempfile.mkdtemp(prefix="qute install "))
        self.addCleanup(shutil.rmtree, self.root)
        (self.root / "deploy").mkdir()
        for name in "deploy/install", "rust-toolchain.toml":
            shutil.copy(ROOT / name, self.root / name)
        (self.root / "Cargo.toml").write_text(f"[workspace]\nmembers = {list(PROGRAMS)}")
        (self.root / "main.rs").write_text('fn main() { print!(env!("CARGO_BIN_NAME")) }')
        for package, program in PROGRAMS.items():
            (self.root / package).mkdir()
            manifest = f"[package]\nname = '{package}'\n[[bin]]\nname = '{program}'\npath = '../main.rs'"
            (self.root / package / "Cargo.toml").write_text(manifest)
        self.assertEqual(self.call("cargo", "generate-lockfile", "--offline").returncode, 0)

    def call(self, *words):
        env = {**os.environ, "CARGO_INSTALL_ROOT": str(self.root), "CARGO_TARGET_DIR": "elsewhere"}
        return subprocess.run(words, cwd=self.root, env=env, capture_output=True, text=True, timeout=120, check=False)

    def test_both_programs_reach_the_default_or_the_named_directory(self):
        for arguments, directory in ([], "bin"), (["my bin"], "my bin"):
            installed = self.call("deploy/install", *arguments)
            self.assertEqual(installed.returncode, 0, installed.stderr)
            for program in PROGRAMS.values():
                self.assertEqual(self.call(f"{directory}/{program}").stdout, program)

    def test_wrong_argument_fails_before_the_build(self):
        for argument, code, text in ("--root", 2, "Usage"), ("main.rs/bin", 1, "main.rs"):
            refused = self.call("deploy/install", argument)
            self.assertEqual(refused.returncode, code)
            self.assertIn(text, refused.stderr)
        self.assertFalse((self.root / "elsewhere").exists())

    def test_failed_build_installs_nothing(self):
        (self.root / "main.rs").write_text("broken")
        self.assertNotEqual(self.call("deploy/install").returncode, 0)
        self.assertEqual(list((self.root / "bin").iterdir()), [])
