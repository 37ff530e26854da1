"""`qute work` under systemd and as process 1."""

from hosts import until
from manual import BLOCKS


def test_worker_as_a_service_and_as_process_1(boot):
    (host,) = boot("worker")
    host.sh("systemd-analyze verify --man=no qute-work@mails.service; systemctl start qute-broker")
    host.write("/usr/local/bin/send-mail", "#!/bin/sh\ntouch began; until [ -e go ]; do sleep 0.1; done; cat > sent\n")
    host.sh("chmod 755 /usr/local/bin/send-mail")
    host.sh(*BLOCKS["WORK#As a service"])

    def show(name):
        return host.sh(f"systemctl show qute-work@mails --value --property {name}").strip()

    host.until("qute group describe send")
    host.sh(f"kill -HUP {show('MainPID')}")
    until("the restart", lambda: show("NRestarts") == "1")

    state = "/var/lib/qute-work/mails"
    host.sh("echo ann | qute produce mails")
    host.until(f"test -e {state}/began")
    host.sh("systemctl stop --no-block qute-work@mails")
    host.until("journalctl --unit qute-work@mails | grep --count 'stopping after' | grep 2")
    host.sh(f"touch {state}/go")
    until("the stop", lambda: show("ActiveState") == "inactive")
    assert host.sh(f"cat {state}/sent") == "ann"

    # A zombie keeps its folder in /proc.
    job = "orphan=$(sleep 0.1 & echo $!); while [ -e /proc/$orphan ]; do sleep 0.1; done; echo $PPID; kill $PPID"
    worker = "qute work mails -q first --attempt-timeout 20s --attempts-max 1"
    assert host.sh(f"unshare --pid --fork --mount-proc {worker} -- sh -c '{job}'") == "1\n"
