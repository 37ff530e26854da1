"""The manual of archiving, and the agent and `qute archive` under systemd."""

from manual import BLOCKS


def archived_by(host, unit, port, directory):
    """Stops the unit after its first round."""
    metrics = f"curl -s http://127.0.0.1:{port}/metrics"
    host.until(f"{metrics} | grep '^qute_archive_backup_timestamp_seconds.* [1-9]'")
    host.sh(f"systemctl stop {unit}")
    assert host.sh(f"systemctl show {unit} --value --property Result") == "success\n"
    return host.sh(f"qute archive --verify --to {directory} 2>&1")


def test_archive_by_hand_and_as_a_service(boot):
    (host,) = boot("archiver")
    host.sh("systemd-analyze verify --man=no qute-archive@main.service; systemctl start qute-broker")
    assert "1\n2\n3\n4\n" in host.sh(*BLOCKS["ARCHIVE#Archiving"])

    host.sh("qute group delete qute-archive")
    host.sh(*BLOCKS["ARCHIVE#Without an agent"])
    assert "1 record and 1 backup" in archived_by(host, "qute-archive@main", 7791, "/var/lib/qute-archive/main")

    host.sh("echo 5 | qute produce events")
    host.sh(*BLOCKS["UPGRADING#The agent"])
    assert "2 records and 2 backups" in archived_by(host, "qute-agent", 7793, "/var/lib/qute-archive/main")

    host.sh("qute group delete qute-archive; cp deploy/systemd/agent.toml /etc/qute-agent")
    host.sh("qute topic create plain --partitions 1; echo 6 | qute produce plain")
    host.sh(*BLOCKS["ARCHIVE#As a service"])
    host.until("qute topic config plain | grep qute-archive")
    assert "3 records and 1 backup" in archived_by(host, "qute-agent", 7793, "/var/lib/qute-agent/archive")
