"""The files for Docker and Kubernetes: their validators, and programs that are started as the files say."""

import base64
import json
import re
import shlex
import ssl
import time
import urllib.request
from pathlib import Path

import yaml

from checks import carry_flights, check_flights, racks, uncommented, wait_for_task, wait_until_ready
from hosts import ROOT, until
from manual import BLOCKS

STAGE = (ROOT / "deploy/Dockerfile").read_text().replace("\\\n", " ").rsplit("\nFROM ", 1)[1]
IMAGE = dict(line.split(" ", 1) for line in STAGE.splitlines()[1:] if not line.startswith("#"))


def command(environment, words):
    """Runs `words` as the image's user."""
    user, group = IMAGE["USER"].split(":")
    assert int(user) != 0
    variables = [f"{name}={value}" for name, value in environment.items()]
    setpriv = ["setpriv", "--reuid", user, "--regid", group, "--clear-groups", "--no-new-privs"]
    return f"cd {IMAGE['WORKDIR']}; exec " + shlex.join([*setpriv, "env", *variables, *words])


def start_container(host, name, environment, words):
    """With a volume of its own, and nothing else to write to."""
    volume = f"/volumes/{name}"
    host.sh(f"mkdir -p /volumes; [ -e {volume} ] || cp -a {IMAGE['VOLUME']} {volume}")
    mounts = f"mount --bind {volume} {IMAGE['VOLUME']}; mount -o remount,bind,ro /; "
    script = shlex.quote(mounts + command(environment, words))
    return host.start(f"echo $$ > {name}.pid; exec unshare --mount bash -ec {script} 2>> {name}.log")


def prepare_image(host):
    host.sh(f"userdel qute; rm -rf /var/lib/qute /etc/qute /etc/qute-agent; {IMAGE['RUN']}")
    # The last COPY is that of the entry point.
    host.sh("install " + IMAGE["COPY"].replace("--chmod", "--mode"))


def test_compose(boot):
    (host,) = boot("docker")
    prepare_image(host)
    services = json.loads(host.sh("docker-compose -f deploy/compose.yml config --format json"))["services"]
    for service in services.values():
        for volume in service.get("volumes", []):
            assert volume["type"] == "volume" or host.succeeds(f"test -f {volume['source']}"), volume

    def start(name):
        service = services[name]
        assert service["network_mode"] == "service:network"
        words = (service.get("entrypoint") or json.loads(IMAGE["ENTRYPOINT"])) + (service.get("command") or [])
        start_container(host, name, service["environment"], words)

    for name in "b0", "b1", "b2":
        assert [volume["target"] for volume in services[name]["volumes"]] == [IMAGE["VOLUME"]]
        start(name)
    (archive,) = re.findall(r"# command: (.*)", (ROOT / "deploy/compose.yml").read_text())
    services["agent"]["command"] = yaml.safe_load(archive)
    assert [volume["target"] for volume in services["agent"]["volumes"]] == [IMAGE["VOLUME"]]
    start("agent")
    start("exporter")
    wait_until_ready(host)
    published = {f"{port['host_ip']}:{port['published']}" for port in services["network"]["ports"]}
    assert {broker["address"] for broker in json.loads(host.sh("qute cluster brokers --output json"))} < published
    start("kafka")
    host.until("curl --fail --silent http://127.0.0.1:7792/readyz")
    (gateway,) = json.loads(host.sh(f"kcat -b {host.address}:9092 -L -J"))["brokers"]
    assert gateway["name"] in published
    for job in yaml.safe_load((ROOT / "deploy/prometheus.yml").read_text())["scrape_configs"]:
        for target in job["static_configs"][0]["targets"]:
            host.until(f"curl --fail --silent http://{target}/metrics | grep qute_")
    wait_for_task(host, "backup")
    host.sh("kill $(cat agent.pid)")
    carry_flights(host, lambda: host.sh("kill -9 $(cat b1.pid)"))
    start("b1")
    wait_until_ready(host)


def start_api_server(host):
    host.sh("qute cert ca --dir api; qute cert broker 127.0.0.1 --dir api; echo secret,admin,1,system:masters > tokens")
    host.start("echo $$ > etcd.pid; exec etcd --data-dir etcd 2> etcd.log")
    host.sh("openssl genrsa -out accounts.pem 2048")
    host.start(f"""echo $$ > api.pid; exec kube-apiserver --etcd-servers http://127.0.0.1:2379 --token-auth-file tokens \
        --bind-address 127.0.0.1 --advertise-address {host.address} --service-cluster-ip-range 10.78.0.0/24 \
        --tls-cert-file api/127.0.0.1.pem --tls-private-key-file api/127.0.0.1-key.pem \
        --service-account-issuer https://127.0.0.1 \
        --service-account-key-file accounts.pem --service-account-signing-key-file accounts.pem 2> api.log""")
    host.sh("""kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority api/ca.pem
        kubectl config set-credentials test --token secret
        kubectl config set-context test --cluster test --user test
        kubectl config use-context test""")
    host.until("kubectl get --raw /readyz")


def apply_manifests(host, steps, file):
    host.sh(steps)
    host.sh("kubectl label --overwrite namespace queue pod-security.kubernetes.io/warn=restricted")
    host.sh(f"kubectl -n queue replace --validate=strict --warnings-as-errors --dry-run=server -f deploy/{file}")


def accepted(host, kind, name):
    """Returns the pods' template, and the files and the mode of each volume, as the API server has accepted them."""

    def get(what):
        return json.loads(host.sh(f"kubectl -n queue get -o json {what}"))

    template = get(f"{kind} {name}")["spec"]["template"]
    assert get(f"service {name}")["spec"]["selector"] == template["metadata"]["labels"]
    assert get(f"poddisruptionbudget {name}")["spec"]["selector"]["matchLabels"] == template["metadata"]["labels"]
    volumes = {}
    for volume in template["spec"]["volumes"]:
        if source := volume.get("secret"):
            encoded = get(f"secret {source['secretName']}")["data"]
            files = {file: base64.b64decode(content).decode() for file, content in encoded.items()}
        else:
            source = volume["configMap"]
            files = get(f"configmap {source['name']}")["data"]
        volumes[volume["name"]] = files, source["defaultMode"]
    return template["spec"], volumes


def check_agent_backups(admin, steps, spec, volumes):
    """`--check` connects to nothing."""
    admin.write("s3.env", "AWS_ACCESS_KEY_ID=key\nAWS_SECRET_ACCESS_KEY=secret\nAWS_ENDPOINT_URL=https://127.0.0.1:1\n")
    admin.sh(steps)
    (source,) = spec["containers"][0]["envFrom"]
    assert source["secretRef"]["optional"]
    admin.sh(f"kubectl -n queue get secret {source['secretRef']['name']}")
    files, _ = volumes["settings"]
    admin.write("agent.toml", uncommented(files["agent.toml"]))
    admin.sh("env $(cat s3.env) qute agent --config agent.toml --check")


class Pod:
    def __init__(self, host, zone, spec, volumes):
        self.host, (self.container,) = host, spec["containers"]
        self.name = f"{host.name}.qute.queue.svc"
        fields = {"metadata.name": host.name, "metadata.namespace": "queue"}
        fields["metadata.labels['topology.kubernetes.io/zone']"] = zone
        fields["metadata.labels['apps.kubernetes.io/pod-index']"] = host.name.rpartition("-")[2]
        self.environment = {}
        for variable in self.container["env"]:
            field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            self.environment[variable["name"]] = fields[field] if field else self.expand(variable["value"])

        context = spec["securityContext"]
        assert IMAGE["USER"] == f"{context['runAsUser']}:{context['fsGroup']}"
        mounts = {mount["name"]: mount["mountPath"] for mount in self.container["volumeMounts"]}
        if self.container["name"] == "broker":
            assert mounts["data"] == IMAGE["VOLUME"]
            prepare_image(host)
            host.sh(f"chown 0:{context['fsGroup']} {mounts['data']}; chmod 2775 {mounts['data']}")
        for name, (files, mode) in volumes.items():
            for file, content in files.items():
                path = Path(mounts[name], file)
                host.write(path, content)
                host.sh(f"chown 0:{context['fsGroup']} {path}; chmod {mode:o} {path}")

    def expand(self, text):
        return re.sub(r"\$\((\w+)\)", lambda name: self.environment[name[1]], text)

    def start(self):
        program = self.container.get("command") or json.loads(IMAGE["ENTRYPOINT"])
        words = program + [self.expand(word) for word in self.container["args"]]
        self.process = start_container(self.host, self.container["name"], self.environment, words)
        until("the startup probe", lambda: self.probe("startupProbe"))

    def probe(self, kind):
        """As the kubelet, which has no certificate and checks none."""
        get = self.container[kind]["httpGet"]
        (port,) = [port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"]]
        url = f"{get['scheme'].lower()}://{self.host.address}:{port}{get['path']}"
        try:
            return urllib.request.urlopen(url, timeout=5, context=ssl._create_unverified_context()).status == 200
        except OSError:
            return False


def check_gateway(admin, pod):
    """The second of the two serves alone."""
    pod.start()
    until("the gateway's probes", lambda: pod.probe("readinessProbe") and pod.probe("livenessProbe"))
    admin.sh(f"echo {pod.host.address} {{,qute-kafka-1.}}qute-kafka.queue.svc >> /etc/hosts")
    kcat = """kcat -b qute-kafka.queue.svc -X security.protocol=SASL_SSL -X ssl.ca.location=kafka-certs/ca.pem \
        -X sasl.mechanism=PLAIN -X sasl.username=shop -X sasl.password=$(cat shop.token) -t letters"""
    assert admin.sh(f"echo hello | {kcat} -P; {kcat} -C -c 1") == "hello\n"
    pod.host.sh("kill $(cat gateway.pid)")
    assert pod.process.wait(60) == 0


def test_kubernetes(boot):
    admin, *hosts = boot("admin", "qute-0", "qute-1", "qute-2")
    start_api_server(admin)
    _, install, agents_rule, backups = BLOCKS["DEPLOY#Kubernetes"]
    apply_manifests(admin, install, "kubernetes.yml")
    broker = accepted(admin, "statefulset", "qute")
    agent = accepted(admin, "deployment", "qute-agent")
    check_agent_backups(admin, backups, *agent)
    gateways_rule, steps = BLOCKS["KAFKA#Containers"][0].split("\n", 1)
    apply_manifests(admin, steps, "kubernetes-kafka.yml")
    gateway = accepted(admin, "statefulset", "qute-kafka")
    admin.sh("kill -9 $(cat api.pid etcd.pid)")
    pods = [Pod(host, zone, *broker) for host, zone in zip(hosts, "abc", strict=True)]

    def publish_names():
        for host in admin, *hosts:
            host.know({pod.name: pod.host.address for pod in pods} | {"qute.queue.svc": hosts[0].address})

    # It has to wait for the brokers, their names and its rights.
    agent_pod = Pod(hosts[0], "a", *agent)
    agent_pod.start()
    assert agent_pod.probe("livenessProbe") and agent_pod.probe("readinessProbe")

    # DNS records follow their pods.
    for pod in pods:
        pod.start()
        assert pod.probe("livenessProbe") and not pod.probe("readinessProbe")
    publish_names()
    until("the readiness probes", lambda: all(pod.probe("readinessProbe") for pod in pods))

    def execute(script):
        return hosts[0].sh(command(pods[0].environment, ["bash", "-ec", script]))

    admin.write(
        "shop.token", execute("qute acl add shop all 'topic:*'; qute acl add shop all cluster; qute user add shop")
    )
    shop = (
        "export QUTE_BOOTSTRAP=qutes://qute.queue.svc QUTE_CLIENT_CA=certs/ca.pem QUTE_CLIENT_TOKEN_FILE=shop.token; "
    )
    assert racks(admin, shop) == ["a", "b", "c"]
    execute(agents_rule.split(" -- ")[1])
    execute("qute acl add shop describe 'group:*'")
    execute(gateways_rule.split(" -- ")[1])
    check_gateway(admin, Pod(hosts[1], "b", *gateway))
    carry_flights(admin, lambda: hosts[2].sh("kill -9 $(cat broker.pid)"), shop)

    # The pod comes back with another address, while all still resolve its name to the old one.
    old, hosts[2].address = hosts[2].address, "10.77.0.250"
    hosts[2].sh(f"ip address del {old}/24 dev host0; ip address add {hosts[2].address}/24 dev host0")
    pods[2].start()
    time.sleep(3)
    publish_names()
    wait_until_ready(admin, shop)
    assert racks(admin, shop) == ["a", "b", "c"]
    check_flights(admin, shop)
    wait_for_task(admin, "lag", shop)

    for pod in agent_pod, *pods:
        pod.host.sh(f"kill $(cat {pod.container['name']}.pid)")
        assert pod.process.wait(60) == 0
