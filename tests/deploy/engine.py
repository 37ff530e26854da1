"""podman in the namespaces of `run-podman`, with its state in the target directory, and the image that it builds."""

import os
import resource
import shutil
import subprocess
from pathlib import Path

from hosts import ROOT, TARGET, Host, run

STATE = TARGET / "podman/state"
PROGRAMS = Path(os.environ["TEST_QUTE_PROGRAMS"])
DOCKERFILE = ROOT / "deploy/Dockerfile"


class Laptop(Host):
    """The host of the containers: scripts run in the namespaces of the tests themselves."""

    def __init__(self, directory):
        self.name, self.directory = "laptop", directory
        self.path("deploy").symlink_to(ROOT / "deploy")

    def path(self, path):
        return self.directory / path

    def start(self, script):
        output = self.directory / f"output-{os.urandom(6).hex()}"
        words = ["env", f"HOME={self.directory}", "bash", "-e", "-o", "pipefail", "-c", script]
        with output.open("a") as file:
            process = subprocess.Popen(words, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=file)
        process.output = output
        return process


def configure():
    """Starts from nothing, whatever an earlier run has left."""
    shutil.rmtree(STATE, ignore_errors=True)
    (STATE / "tmp").mkdir(parents=True)
    # Besides its storage, podman keeps a cache there whose place no setting changes.
    Path("/var/lib/containers").mkdir(exist_ok=True)
    run("mount", "--bind", STATE, "/var/lib/containers")
    # Root's default limits can exceed the hard ones of this process.
    limits = {"nofile": resource.RLIMIT_NOFILE, "nproc": resource.RLIMIT_NPROC}
    ulimits = [f"{name}={hard}:{hard}" for name, kind in limits.items() for hard in resource.getrlimit(kind)[1:]]
    (STATE / "containers.conf").write_text(f"""
        [containers]
        default_ulimits = {ulimits}
        log_driver = "k8s-file"
        [engine]
        # crun refuses a machine with both versions of cgroups.
        runtime = "runc"
        cgroup_manager = "cgroupfs"
        events_logger = "file"
        image_copy_tmp_dir = "storage"
        pull_policy = "never"
        [network]
        network_backend = "netavark"
        network_config_dir = "/var/lib/containers/networks"
    """)
    (STATE / "storage.conf").write_text("""
        [storage]
        driver = "overlay"
        graphroot = "/var/lib/containers/storage"
        runroot = "/run/containers/storage"
    """)
    os.environ["CONTAINERS_CONF"] = str(STATE / "containers.conf")
    os.environ["CONTAINERS_STORAGE_CONF"] = str(STATE / "storage.conf")
    os.environ["TMPDIR"] = str(STATE / "tmp")


def build_image(command):
    """Runs the manual's command, with stand-ins for the base image and for the stage `build`."""
    base = DOCKERFILE.read_text().rsplit("\nFROM ", 1)[1].split()[0]
    run("podman", "import", "--quiet", TARGET / "podman/base.tar", base)
    built = STATE / "built"
    run("install", "-D", "-t", built / "out", PROGRAMS / "qute", PROGRAMS / "qute-broker")
    run("install", "-D", "-m", "644", "-t", built / "etc/ssl/certs", "/etc/ssl/certs/ca-certificates.crt")
    *words, context = command.split()
    flags = ["--pull=never", "--layers=false", "--build-context", f"build={built}"]
    subprocess.run([*words, *flags, context], cwd=ROOT, check=True, timeout=900)
