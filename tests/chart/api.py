"""A real API server of Kubernetes on free ports of loopback. It has no controllers, so no pod ever starts."""

import json
import secrets
import ssl
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path

from tests.chart.helm import NAMESPACE
from tests.harness.certificates import Authority
from tests.harness.ports import free_ports
from tests.harness.process import Process
from tests.harness.tools import provided
from tests.harness.until import until

KUBERNETES = ("kubernetes-server", "1.34.3")
ETCD = ("etcd", "3.4.16")
TIMEOUT_SECONDS = 120
NAMESPACES = (NAMESPACE, "monitoring")
CUSTOM_KINDS = {
    "Certificate": ("cert-manager.io/v1", "certificates"),
    "HTTPRoute": ("gateway.networking.k8s.io/v1", "httproutes"),
    "PrometheusRule": ("monitoring.coreos.com/v1", "prometheusrules"),
    "ServiceMonitor": ("monitoring.coreos.com/v1", "servicemonitors"),
}
KINDS = CUSTOM_KINDS | {
    "ConfigMap": ("v1", "configmaps"),
    "HorizontalPodAutoscaler": ("autoscaling/v2", "horizontalpodautoscalers"),
    "Ingress": ("networking.k8s.io/v1", "ingresses"),
    "Job": ("batch/v1", "jobs"),
    "NetworkPolicy": ("networking.k8s.io/v1", "networkpolicies"),
    "PersistentVolumeClaim": ("v1", "persistentvolumeclaims"),
    "Pod": ("v1", "pods"),
    "PodDisruptionBudget": ("policy/v1", "poddisruptionbudgets"),
    "Role": ("rbac.authorization.k8s.io/v1", "roles"),
    "RoleBinding": ("rbac.authorization.k8s.io/v1", "rolebindings"),
    "Secret": ("v1", "secrets"),
    "Service": ("v1", "services"),
    "ServiceAccount": ("v1", "serviceaccounts"),
    "StatefulSet": ("apps/v1", "statefulsets"),
}


class Refused(OSError):
    """The server has answered with an error."""


def path(kind: str, name: str = "", namespace: str = NAMESPACE) -> str:
    """The path of an object or, without a name, of all objects of its kind."""
    version, plural = KINDS[kind]
    return f"/{'api' if version == 'v1' else 'apis'}/{version}/namespaces/{namespace}/{plural}/{name}".rstrip("/")


def path_of(item: dict) -> str:
    return path(item["kind"], item["metadata"]["name"], item["metadata"].get("namespace", NAMESPACE))


class ApiServer:
    """A kube-apiserver with its own etcd. Both end when `running` is closed."""

    def __init__(self, folder: Path, authority: Authority, running: ExitStack) -> None:
        certificate, key = authority.issue("api-server", "IP:127.0.0.1")
        trusted, tokens = authority.certificate, folder / "tokens"
        self._trust, self._token = ssl.create_default_context(cafile=trusted), secrets.token_hex(16)
        tokens.write_text(f"{self._token},admin,admin,system:masters\n")
        self._port, etcd_port, peer_port = free_ports(3)
        url, etcd_url = f"https://127.0.0.1:{self._port}", f"http://127.0.0.1:{etcd_port}"
        self.helm_options = ["--kube-apiserver", url, "--kube-ca-file", trusted, "--kube-token", self._token]
        etcd = [
            "etcd", f"--data-dir={folder}/etcd", "--unsafe-no-fsync", f"--listen-client-urls={etcd_url}",
            f"--advertise-client-urls={etcd_url}", f"--listen-peer-urls=http://127.0.0.1:{peer_port}",
        ]  # fmt: skip
        server = [
            "kube-apiserver", f"--etcd-servers={etcd_url}", "--watch-cache=false", f"--secure-port={self._port}",
            "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", f"--token-auth-file={tokens}",
            f"--service-account-key-file={certificate}", f"--service-account-signing-key-file={key}",
            "--service-account-issuer=chart", "--service-cluster-ip-range=10.96.0.0/16",
            # These two rely on controllers.
            "--disable-admission-plugins=ServiceAccount,StorageObjectInUseProtection",
        ]  # fmt: skip
        self._processes = []
        for package, (name, *options) in ((ETCD, etcd), (KUBERNETES, server)):
            process = Process(name, [provided("tools/conda.sh", *package) / name, *options], folder / f"{name}.log")
            running.callback(process.kill)
            self._processes.append(process)
        self._wait_for("/readyz")
        for namespace in NAMESPACES:
            self.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        for kind in CUSTOM_KINDS:
            self.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", _definition(kind))
            self._wait_for(path(kind))

    def call(self, method: str, target: str, body: dict | None = None, form: str = "json") -> dict:
        """Returns the server's answer, which is empty unless it is JSON."""
        for process in self._processes:
            process.check_runs()
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": f"application/{form}"}
        with closing(HTTPSConnection("127.0.0.1", self._port, timeout=TIMEOUT_SECONDS, context=self._trust)) as https:
            https.request(method, target, body and json.dumps(body), headers)
            answer = https.getresponse()
            if answer.status >= 300:
                raise Refused(f"{method} {target}: {answer.read().decode()}")
            return json.load(answer) if answer.headers.get_content_subtype() == "json" else {}

    def names(self, kind: str) -> list[str]:
        lists = [self.call("GET", path(kind, namespace=namespace)) for namespace in NAMESPACES]
        return [item["metadata"]["name"] for found in lists for item in found["items"]]

    def clear(self) -> None:
        """Deletes all objects. Namespaces would not keep tests apart, because node ports are cluster-wide."""
        for namespace in NAMESPACES:
            for kind in KINDS:
                self.call("DELETE", path(kind, namespace=namespace))

    def _wait_for(self, target: str) -> None:
        until(f"the API server answers at {target}", lambda: self.call("GET", target) is not None, TIMEOUT_SECONDS)


def _definition(kind: str) -> dict:
    """Defines a custom resource that may have any fields. They are checked by custom_resources.py."""
    group_version, plural = CUSTOM_KINDS[kind]
    group, version = group_version.split("/")
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": version, "served": True, "storage": True, "schema": schema}]
    names = {"kind": kind, "plural": plural}
    return {
        "metadata": {"name": f"{plural}.{group}", "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {"group": group, "scope": "Namespaced", "names": names, "versions": versions},
    }
