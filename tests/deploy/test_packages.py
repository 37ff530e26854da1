"""What only the packages of deploy/package can show."""

import re

import pytest

from manual import BLOCKS


@pytest.mark.parametrize("package, prefix", [("deb", "/usr"), ("archive", "/usr/local")])
def test_contents(boot, package, prefix):
    (host,) = boot("one", package=package)
    for program in "qute", "qute-broker":
        assert host.sh(f"command -v {program}") == f"{prefix}/bin/{program}\n"
        sections = host.sh(f"readelf --sections {prefix}/bin/{program}")
        assert ".symtab" in sections and ".debug_line" not in sections
        assert "--help" in host.sh(f"MANWIDTH=200 man {program}")
        host.sh(f". {prefix}/share/bash-completion/completions/{program}; complete -p {program}")
        assert "jemalloc" in host.sh(f"cat {prefix}/share/doc/qute/notices/{program}.txt")
    assert host.sh("stat -c %a /etc/qute-agent/agent.{env,toml}") == "600\n644\n"
    host.sh(f"sudo -u qute cat {prefix}/share/doc/qute/docs/DEPLOY.md")


@pytest.mark.parametrize("package, block", [("deb", 0), ("archive", 1)])
def test_backtrace_names_functions_and_with_the_debug_package_also_lines(boot, package, block):
    (host,) = boot("one", package=package)
    # tokio panics at this value.
    panic = "RUST_BACKTRACE=1 TOKIO_WORKER_THREADS=0 qute-broker 2>&1 || true"
    backtrace = host.sh(panic).split("stack backtrace:")[1]
    assert "qute_broker::main" in backtrace and ".rs:" not in backtrace
    host.sh(BLOCKS["DEPLOY#Backtraces"][0].splitlines()[block])
    assert re.search(r": main\n +at \S*broker/daemon/src/main.rs:\d+", host.sh(panic))


def test_upgrade_and_removal_keep_settings_and_records(boot):
    (host,) = boot("one")
    assert not host.succeeds("systemctl is-active qute-broker") and not host.succeeds(
        "systemctl is-enabled qute-broker"
    )
    host.sh("echo 'rack = \"mine\"' >> /etc/qute/broker.toml")
    host.sh("echo '# mine' | tee -a /etc/qute-agent/agent.{env,toml}")
    host.sh(*BLOCKS["DEPLOY#One broker"])
    host.until("systemctl is-active qute-agent")
    pid = host.sh("systemctl show qute-broker qute-agent --property MainPID")

    host.sh("dpkg-deb --raw-extract qute_*.deb next; sed -i '/^Version/s/$/.1/' next/DEBIAN/control")
    assert "previous version" in host.sh("dpkg-deb -Z none --build next next.deb; dpkg --install next.deb")
    assert host.sh("systemctl show qute-broker qute-agent --property MainPID") == pid
    host.sh("systemctl is-enabled qute-broker; systemctl restart qute-broker")
    assert "mine" in host.sh("qute cluster brokers")
    assert host.sh("tail -q -n 1 /etc/qute-agent/agent.{env,toml}") == "# mine\n" * 2

    host.sh("dpkg --remove qute")
    assert not host.succeeds("pgrep -x 'qute|qute-broker'")
    host.sh("dpkg --purge qute; dpkg --install qute_*.deb; systemctl start qute-broker")
    assert host.sh("qute consume greetings -o start -e") == "hello\n"
