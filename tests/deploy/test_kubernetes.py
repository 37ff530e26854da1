"""The life of a cluster from the Helm chart, by the steps of docs/KUBERNETES.md."""

import json
import os
import re
from typing import Any

from chart import FIRST_USER, INSTALL, Release
from hosts import Host
from kubernetes import Kubernetes
from manual import BLOCKS
from pods import files_of

# At full size, the archive is ten times as large as a broker's volume.
HISTORY_ROUNDS, ROUND_BYTES = (40, 25 << 20) if os.environ.get("TEST_QUTE_FULL") == "1" else (1, 100 << 10)
QUTE = "kubectl exec qute-0 -- qute"
SHOP = "export QUTE_BOOTSTRAP=qutes://b0.example:7700 QUTE_CLIENT_CA=ca.pem QUTE_CLIENT_TOKEN_FILE=shop.token\n"
FAST = """
brokers: { minReadySeconds: 0, settings: { tail_cache_bytes: 8388608, broker_lost_after_ms: 21600000, segment_bytes: 1MiB } }
agents: { settings: { archive: { default: { every: 3s, object_bytes: 8388608 } } } }
"""


def start_minio(cluster: Kubernetes) -> None:
    """On loopback. The pods reach it through a proxy."""
    host, key = cluster.host, os.urandom(16).hex()
    host.start(f"""mkdir -p minio/backups; MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER=qute-test MINIO_ROOT_PASSWORD={key} \
        exec /mnt/target/minio/bin/minio server --quiet --address 127.0.0.1:9000 minio > minio.log 2>&1""")
    cluster.forward(f"{host.address}:9000", "127.0.0.1:9000")
    keys = f"AWS_ACCESS_KEY_ID=qute-test\nAWS_SECRET_ACCESS_KEY={key}\n"
    host.write("s3.env", f"{keys}AWS_ENDPOINT_URL=http://{host.address}:9000\nAWS_ALLOW_HTTP=true\n")
    host.until("curl --fail --silent http://127.0.0.1:9000/minio/health/cluster")


def start_load_balancers(cluster: Kubernetes, laptop: Host, values: str) -> None:
    """Each leads to the Service with its pod's name. The laptop knows only their names."""
    addresses = {}
    for number, (letter, index, port) in enumerate(re.findall(r"(\w)(\d)\.example:(\d+)", values)):
        address = addresses[f"{letter}{index}.example"] = f"10.77.0.{90 + number}"
        cluster.host.sh(f"ip address add {address}/24 dev host0")
        cluster.forward(f"{address}:{port}", f"{'qute' if letter == 'b' else 'qute-kafka'}-{index}.queue.svc:{port}")
    cluster.kubelet.outside_names = addresses
    laptop.know(addresses)


def lasting_uids(cluster: Kubernetes) -> set[str]:
    """Of claims and pods, other than those of Jobs."""
    found = cluster.get("pods,pvc -l '!job-name'").values()
    return {it["metadata"]["uid"] for it in found if "deletionTimestamp" not in it["metadata"]}


def check_outside_access(cluster: Kubernetes, laptop: Host) -> None:
    for file in "ca.pem", "shop.token":
        laptop.write(file, cluster.host.path(file).read_text())
    laptop.sh(f"{SHOP}qute topic create orders --partitions 6")
    laptop.sh(f"{SHOP}for p in 0 1 2 3 4 5; do echo $p | qute produce orders -p $p; done")
    kcat = """kcat -b k1.example -X security.protocol=SASL_SSL -X ssl.ca.location=ca.pem \
        -X sasl.mechanism=PLAIN -X sasl.username=shop -X sasl.password=$(cat shop.token) -t orders"""
    assert sorted(laptop.sh(f"echo 6 | {kcat} -P; {kcat} -C -e -q").split()) == list("0123456")
    assert {it["name"] for it in json.loads(laptop.sh(f"{kcat} -L -J"))["brokers"]} == {
        "k0.example:9092",
        "k1.example:9092",
    }


def scrape(cluster: Kubernetes) -> dict[str, str]:
    """As the Prometheus Operator would, with the ServiceMonitors' settings alone. Returns the metrics of each pod."""
    secrets, slices, pages = cluster.secrets(), cluster.get("endpointslices").values(), {}
    for monitor in cluster.get("servicemonitors -l release=prometheus").values():
        (settings,) = monitor["spec"]["endpoints"]
        labels = {it["targetLabel"]: it.get("replacement") for it in settings["relabelings"]}
        assert labels["cluster"] == "queue/qute"
        selected = monitor["spec"]["selector"]["matchLabels"].items()
        for item in (it for it in slices if selected <= it["metadata"]["labels"].items()):
            (port,) = [it["port"] for it in item["ports"] if it["name"] == settings["port"]]
            for endpoint in item["endpoints"]:
                (address,), pod = endpoint["addresses"], endpoint["targetRef"]["name"]
                curl = f"{address}:{port}/metrics"
                if tls := settings.get("tlsConfig"):
                    curl = f"--resolve {tls['serverName']}:{port}:{address} {tls['serverName']}:{port}/metrics"
                    files = {"cacert": tls["ca"]["secret"], "cert": tls["cert"]["secret"], "key": tls["keySecret"]}
                    for flag, source in files.items():
                        cluster.host.write(flag, secrets[source["name"]][source["key"]].decode())
                        curl += f" --{flag} {flag}"
                assert pod not in pages and re.fullmatch(rf"{labels['job']}-(\d|\w+-\w+)", pod)
                pages[pod] = cluster.sh(f"curl --fail -sS --proto-default {settings.get('scheme', 'http')} {curl}")
    return pages


def broker_metric(cluster: Kubernetes, name: str) -> list[float]:
    pages = scrape(cluster)
    return [float(re.findall(rf"^{name} (\S+)", pages[f"qute-{number}"], re.MULTILINE)[0]) for number in range(3)]


def check_console(cluster: Kubernetes) -> None:
    (name,) = cluster.get("pods -l app.kubernetes.io/name=qute-console")
    assert "console http://127.0.0.1:7791/#token=" in cluster.host.path(f"{name}.log").read_text()
    console = f"kubectl exec {name} -c console -- qute"
    assert cluster.sh(f"{console} cluster brokers; {console} group list; {console} consume orders -p 0 -o start -n 1")
    assert "console may not" in cluster.attempt(f"{console} topic delete orders --yes")[1]


def check_renewal(release: Release) -> None:
    """The certificates had 20 days."""
    cluster, metric = release.cluster, "qute_certificate_expires_seconds"
    uids, ends = lasting_uids(cluster), max(broker_metric(cluster, metric))
    release.install("tls: { days: 365 }")
    cluster.until("new certificates", lambda: min(broker_metric(cluster, metric)) > ends + 340 * 86400)
    assert lasting_uids(cluster) == uids


def fill(cluster: Kubernetes) -> None:
    """A log with expired history, a ledger, a table, and a group."""
    cluster.sh(f"""{QUTE} topic create orders-log --partitions 1 --config retention_groups=qute-archive
        {QUTE} topic create orders-ledger --partitions 2 --config retention_ms=-1
        {QUTE} topic create orders-prices --partitions 1 --config cleanup=compact
        seq 1000 | {QUTE} produce orders-ledger
        seq 1000 | sed -E 's/.*(.)/\\1=&/' | {QUTE} produce orders-prices -K =""")
    for _ in range(HISTORY_ROUNDS):
        cluster.sh(
            f"head -c {ROUND_BYTES * 3 // 4} /dev/urandom | base64 -w 1000 | {QUTE} produce orders-log --compression none"
        )
        wait_for_archiver(cluster)
        cluster.sh(f"{QUTE} topic trim orders-log --before end --yes")
    cluster.sh(f"seq 5 | {QUTE} produce orders-log; {QUTE} consume orders-log -g shop-billing -o start -n 2")
    wait_for_backup(cluster)
    assert int(cluster.sh("du -sb minio/backups").split()[0]) > HISTORY_ROUNDS * ROUND_BYTES


def wait_for_archiver(cluster: Kubernetes) -> None:
    def has_caught_up() -> bool:
        status, output = cluster.attempt(f"{QUTE} group lag qute-archive --output json", "")
        return status == 0 and {it["lag"] for it in json.loads(output) if it["topic"] == "orders-log"} == {0}

    cluster.until("the archiver has caught up", has_caught_up)


def wait_for_backup(cluster: Kubernetes) -> None:
    """Of all that has been written. That takes two rounds, since one may have begun earlier."""
    seen: set[int] = set()

    def has_three() -> bool:
        tasks = json.loads(cluster.sh(f"{QUTE} task list --output json"))
        seen.update(it["last_success_ms"] or 0 for it in tasks if it["kind"] == "backup")
        return len(seen) > 2

    wait_for_archiver(cluster)
    cluster.until("a backup", has_three)


def contents(laptop: Host) -> list[str]:
    read = "for t in orders orders-log orders-ledger; do qute consume $t -o start -e -f '%t %p %o %v\\n'; done"
    return sorted(laptop.sh(f"{SHOP}{read}; qute table orders-prices").splitlines())


def check_restore(release: Release, laptop: Host) -> None:
    cluster, before, secrets = release.cluster, contents(laptop), release.cluster.secrets()
    cluster.sh("helm uninstall qute -n queue --wait")
    assert cluster.secrets() == secrets
    cluster.sh("kubectl get secret qute-ca -o yaml > ca.yaml; kubectl delete pvc,secrets --all")
    cluster.sh(f"kubectl apply -f ca.yaml; {BLOCKS['KUBERNETES#Backups'][0]}")
    release.install()
    plan, restore = BLOCKS["KUBERNETES#Restoring a lost cluster"]
    assert "orders-ledger" in cluster.sh(plan) and "orders" not in cluster.sh(f"{QUTE} topic list")
    log = cluster.sh(restore)
    assert cluster.attempt("kubectl wait job/restore --for condition=Complete")[0] == 0, log
    # With the old token and the old CA, and without the expired history.
    assert contents(laptop) == before
    assert laptop.sh(f"{SHOP}qute consume orders-log -g shop-billing -e").split() == ["3", "4", "5"]
    cluster.sh(f"{QUTE} user remove shop")


def check_growing(release: Release) -> None:
    cluster = release.cluster
    uids, secrets = lasting_uids(cluster), cluster.secrets()
    claims, stateful_set, values = BLOCKS["KUBERNETES#Growing the volumes"]
    assert "KUBERNETES.md#growing-the-volumes" in release.refusal("--set brokers.storage.size=200Gi")
    cluster.sh(claims + stateful_set)
    release.install(values)
    cluster.until("more space", lambda: broker_metric(cluster, "qute_storage_capacity_bytes") == [800 << 20] * 3)
    assert (lasting_uids(cluster), cluster.secrets()) == (uids, secrets)
    (claim,) = cluster.get("statefulset qute")["qute"]["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] == "200Gi"


def replace_claim_by_a_snapshot(cluster: Kubernetes) -> None:
    """Of the pod that is held."""
    name = "data-qute-1"
    old = cluster.get(f"pvc {name}")[name]
    cluster.sh(f"kubectl delete statefulset qute --cascade=orphan; kubectl delete pod/qute-1 pvc/{name}")
    del old["spec"]["volumeName"]
    cluster.apply(old | {"metadata": {"name": name, "labels": old["metadata"]["labels"]}, "status": {}})
    new = cluster.sh(f"kubectl get pvc {name} -o jsonpath={{.metadata.uid}}")
    cluster.host.until(f"mountpoint /volumes/{new}")
    cluster.sh(f"cp -a /volumes/{old['metadata']['uid']}/qute-data /volumes/{new}")
    cluster.sh(INSTALL.split(" --wait")[0])


def check_maintenance(cluster: Kubernetes) -> None:
    hold, check, resume = BLOCKS["KUBERNETES#Commands on a stopped broker's volume"]
    cluster.sh(hold)
    replace_claim_by_a_snapshot(cluster)
    cluster.until("the pod is held", lambda: cluster.host.path("/pods/qute-1/maintenance").exists())
    replica = cluster.sh(check).splitlines()[-1].split()[0]
    program, directory = check.strip().split(" check ")
    assert "would end at" in cluster.sh(f"{program} truncate --dry-run {directory} {replica}")
    assert "__cluster" in cluster.sh(f"{program} recover --unsafe --lost qute-0,qute-2 --survivors 1 {directory}")
    assert "orders-ledger/0" in cluster.sh(f"{program} restore --unsafe {directory}")
    assert not cluster.host.path("/pods/qute-1/broker").exists()
    cluster.sh(resume)
    cluster.until("all brokers are ready", lambda: cluster.attempt(f"{QUTE} cluster info")[0] == 0)


def test_kubernetes(kubernetes: Any) -> None:
    cluster, laptop = kubernetes(["", "", ""], "laptop")
    release = Release(cluster)
    assert "no backups" in release.install()
    assert len({it["spec"]["nodeName"] for it in cluster.get("pods -l app.kubernetes.io/name=qute").values()}) == 3
    cluster.sh(FIRST_USER)
    ca = files_of(cluster.get("secret qute-ca")["qute-ca"])

    start_minio(cluster)
    cluster.define_custom_kinds()
    secret, archive = BLOCKS["KUBERNETES#Backups"]
    (outside,) = BLOCKS["KUBERNETES#Access from outside"]
    start_load_balancers(cluster, laptop, outside)
    cluster.sh(secret)
    release.install(archive, outside, *BLOCKS["KUBERNETES#Gateways, console and monitoring"], FAST, "tls: { days: 20 }")
    cluster.sh("kubectl rollout status statefulset/qute")
    assert cluster.secrets()["qute-ca"] == ca
    check_outside_access(cluster, laptop)
    check_console(cluster)
    assert len(scrape(cluster)) == 3 + 2 + 2
    check_renewal(release)

    fill(cluster)
    check_restore(release, laptop)
    check_growing(release)
    # That was an upgrade, which must not repeat the restore.
    assert "shop" not in cluster.sh(f"{QUTE} user list")
    check_maintenance(cluster)
    wait_for_backup(cluster)
