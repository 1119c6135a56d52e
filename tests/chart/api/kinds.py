"""The kinds of objects that the stand-in knows."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Kind:
    group_version: str
    name: str
    plural: str
    namespaced: bool = True

    @property
    def root(self) -> str:
        """The path below which objects of this kind are."""
        return f"/{'apis' if '/' in self.group_version else 'api'}/{self.group_version}"


KINDS = [
    Kind("v1", "Namespace", "namespaces", namespaced=False),
    Kind("v1", "ConfigMap", "configmaps"),
    Kind("v1", "PersistentVolumeClaim", "persistentvolumeclaims"),
    Kind("v1", "Pod", "pods"),
    Kind("v1", "Secret", "secrets"),
    Kind("v1", "Service", "services"),
    Kind("apps/v1", "StatefulSet", "statefulsets"),
    Kind("autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers"),
    Kind("cert-manager.io/v1", "Certificate", "certificates"),
    Kind("gateway.networking.k8s.io/v1", "HTTPRoute", "httproutes"),
    Kind("monitoring.coreos.com/v1", "PrometheusRule", "prometheusrules"),
    Kind("monitoring.coreos.com/v1", "ServiceMonitor", "servicemonitors"),
    Kind("networking.k8s.io/v1", "Ingress", "ingresses"),
    Kind("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies"),
    Kind("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets"),
]
VERBS = ["create", "delete", "get", "list", "patch", "update"]


def discovery(path: str) -> dict | None:
    """The answer to a client that asks what there is."""
    grouped = {kind.group_version for kind in KINDS if "/" in kind.group_version}
    if path == "/version":
        return {"major": "1", "minor": "35", "gitVersion": "v1.35.0"}
    if path == "/api":
        return {"kind": "APIVersions", "versions": ["v1"]}
    if path == "/apis":
        return {"kind": "APIGroupList", "apiVersion": "v1", "groups": [group(version) for version in sorted(grouped)]}
    kinds = [kind for kind in KINDS if kind.root == path]
    return resource_list(kinds) if kinds else None


def group(group_version: str) -> dict:
    name, version = group_version.split("/")
    served = {"groupVersion": group_version, "version": version}
    return {"name": name, "versions": [served], "preferredVersion": served}


def resource_list(kinds: list[Kind]) -> dict:
    resources = [
        {"name": kind.plural, "singularName": "", "namespaced": kind.namespaced, "kind": kind.name, "verbs": VERBS}
        for kind in kinds
    ]
    return {
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": kinds[0].group_version,
        "resources": resources,
    }
