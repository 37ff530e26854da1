"""Stands in for what the nodes of a cluster would bring: their kubelets, a provisioner of volumes, and DNS."""

import collections
import http.client
import json
import ssl
import threading
import time
from datetime import datetime, timezone

from hosts import Host
from pods import Object, Objects, Pod

LISTS = {
    "Pod": "/api/v1/pods",
    "Secret": "/api/v1/secrets?fieldSelector=type!=helm.sh/release.v1",
    "ConfigMap": "/api/v1/configmaps?fieldSelector=metadata.namespace!=kube-system",
    "PersistentVolumeClaim": "/api/v1/persistentvolumeclaims",
    "EndpointSlice": "/apis/discovery.k8s.io/v1/endpointslices",
}


class Kubelet(threading.Thread):
    def __init__(self, host: Host, zones: dict[str, str]) -> None:
        super().__init__(daemon=True)
        self.host, self.zones = host, zones
        context = ssl.create_default_context(cafile=host.path("api/ca.pem"))
        self.connection = http.client.HTTPSConnection(host.address, 6443, timeout=60, context=context)
        self.runs_pods = True
        # For how long DNS answers with what was true before.
        self.dns_seconds = 0.0
        self.outside_names: dict[str, str] = {}
        # By their UIDs.
        self.pods: dict[str, Pod] = {}
        self.sizes: dict[str, str] = {}
        self.answers: collections.deque[tuple[float, str]] = collections.deque()
        self.stopping = threading.Event()
        self.error: Exception | None = None

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": "Bearer secret", "Content-Type": f"application/{kind}"}
        self.connection.request(method, path, json.dumps(body) if body else None, headers)
        response = self.connection.getresponse()
        answer: Object = json.load(response)
        # Objects can be deleted or replaced at any time.
        assert response.status < 300 or response.status in (404, 409), answer
        return answer

    def run(self) -> None:
        try:
            while not self.stopping.wait(0.5):
                self.step()
        except Exception as error:
            self.error = error
            raise

    def close(self) -> None:
        self.stopping.set()
        self.join(120)
        for pod in self.pods.values():
            pod.close()
        assert not self.error, self.error

    def find(self, name: str) -> Pod | None:
        return next((pod for pod in list(self.pods.values()) if pod.name == name), None)

    def step(self) -> None:
        objects: Objects = {}
        for kind, path in LISTS.items():
            for item in self.call("GET", path)["items"]:
                objects[kind, item["metadata"]["namespace"], item["metadata"]["name"]] = item | {"kind": kind}
        for (kind, namespace, name), item in objects.items():
            path = f"/api/v1/namespaces/{namespace}/{kind.lower()}s/{name}"
            if kind == "PersistentVolumeClaim":
                self.provide(path, item)
            elif kind == "Pod" and item["spec"].get("nodeName"):
                self.run_pod(path, item, objects)
        for uid in set(self.pods) - {item["metadata"]["uid"] for item in objects.values()}:
            self.pods.pop(uid).close()
        self.publish_names([item for item in objects.values() if item["kind"] == "EndpointSlice"])

    def provide(self, path: str, claim: Object) -> None:
        """A volume has four MiB of memory for each GiB of its claim, which holds all flights and a full journal."""
        uid, size = claim["metadata"]["uid"], claim["spec"]["resources"]["requests"]["storage"]
        if self.sizes.get(uid) == size:
            return
        options, directory = f"size={4 * int(size.removesuffix('Gi'))}M", f"/volumes/{uid}"
        if uid in self.sizes:
            self.host.sh(f"mount -t tmpfs -o remount,{options} volume {directory}")
            self.call("PATCH", f"{path}/status", {"status": {"capacity": {"storage": size}}})
        else:
            self.host.sh(f"mount --mkdir -t tmpfs -o {options},gid=10001,mode=2775 volume {directory}")
            spec = {key: claim["spec"][key] for key in ("accessModes", "storageClassName")}
            spec["claimRef"] = {key: claim["metadata"][key] for key in ("namespace", "name", "uid")}
            spec |= {"capacity": {"storage": size}, "hostPath": {"path": directory}}
            self.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": spec})
        self.sizes[uid] = size

    def run_pod(self, path: str, item: Object, objects: Objects) -> None:
        uid = item["metadata"]["uid"]
        if "deletionTimestamp" in item["metadata"]:
            if uid not in self.pods or self.pods[uid].stop():
                self.call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
            return
        if not self.runs_pods:
            return
        if uid not in self.pods:
            self.pods[uid] = Pod(self.host, item, self.zones[item["spec"]["nodeName"]])
        pod = self.pods[uid]
        pod.step(objects)
        status, old = pod.status(), item["status"]
        ready = [it["status"] for it in old.get("conditions", []) if it["type"] == "Ready"]
        if (old["phase"], ready) != (pod.phase, [str(pod.is_ready)]):
            status["conditions"][0]["lastTransitionTime"] = f"{datetime.now(timezone.utc):%FT%TZ}"
            self.call("PATCH", f"{path}/status", {"status": status})

    def publish_names(self, slices: list[Object]) -> None:
        """The name of a Service leads straight to its pods, as that of a headless one does."""
        lines = ["127.0.0.1 localhost", *(f"{address} {name}" for name, address in self.outside_names.items())]
        for item in slices:
            service = f"{item['metadata']['labels']['kubernetes.io/service-name']}.{item['metadata']['namespace']}.svc"
            for endpoint in item.get("endpoints") or []:
                if endpoint["conditions"]["ready"]:
                    lines.append(f"{endpoint['addresses'][0]} {service}")
                    if "hostname" in endpoint:
                        lines.append(f"{endpoint['addresses'][0]} {endpoint['hostname']}.{service}")
        self.answers.append((time.monotonic() + self.dns_seconds, "\n".join(lines) + "\n"))
        while self.answers and self.answers[0][0] <= time.monotonic():
            self.host.write("/etc/hosts.new", self.answers.popleft()[1])
            self.host.path("/etc/hosts.new").rename(self.host.path("/etc/hosts"))
