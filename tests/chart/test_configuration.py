"""The relay accepts the configuration that a pod of the chart has."""

import base64
import os
import re
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.chart import helm
from tests.chart.helm import VALUE_SETS

REFERENCE = re.compile(r"\$\(([A-Z_]+)\)")
# The fields of the first pod, as Kubernetes fills them in.
POD = {
    "metadata.name": f"{helm.RELEASE}-0",
    "metadata.labels['apps.kubernetes.io/pod-index']": "0",
    "status.podIP": "10.0.0.7",
}
PATHS = ("/data", "/etc/")


@pytest.fixture(scope="module")
def issued(authority):
    """The content of a Secret that cert-manager would make."""
    certificate, key = authority.issue("relay", "DNS:relay")
    return {"tls.crt": certificate.read_text(), "tls.key": key.read_text(), "ca.crt": authority.certificate.read_text()}


@pytest.mark.parametrize("values", VALUE_SETS)
def test_the_relay_accepts_the_configuration(values, binary, issued):
    objects = helm.rendered(values)
    pods = [item["spec"]["template"]["spec"] for item in objects if item["kind"] == "StatefulSet"]
    assert pods, "there are no nodes"
    for pod in pods:
        check_config(binary, pod, objects, issued)


def check_config(relay: Path, pod: dict, objects: list[dict], issued: dict[str, str]) -> None:
    with tempfile.TemporaryDirectory() as root:
        write_files(Path(root), pod, objects, issued)
        environment = variables(pod["containers"][0]["env"], objects)
        moved = {name: root + value if value.startswith(PATHS) else value for name, value in environment.items()}
        done = subprocess.run([relay, "check-config"], env=moved, check=False, capture_output=True, text=True, timeout=60)
    said = done.stdout + done.stderr
    assert done.returncode == 0, said
    unknown = [name for name in environment if name.startswith("RELAY_") and name in said]
    assert not unknown, f"the relay remarks on {unknown}: {said}"


def variables(env: list[dict], objects: list[dict]) -> dict[str, str]:
    """The variables as the container sees them: each may refer to those before it."""
    found: dict[str, str] = {}
    for variable in env:
        match variable.get("valueFrom"):
            case {"fieldRef": {"fieldPath": path}}:
                value = POD[path]
            case {"secretKeyRef": {"name": name, "key": key}}:
                value = secret(objects, name)[key]
            case {"configMapKeyRef": {"name": name, "key": key}}:
                value = helm.find(objects, "ConfigMap", name)["data"][key]
            case None:
                value = REFERENCE.sub(lambda match: found.get(match[1], match[0]), variable["value"])
        found[variable["name"]] = value
    return found


def secret(objects: list[dict], name: str) -> dict[str, str]:
    for job in (item["spec"]["template"]["spec"] for item in objects if item["kind"] == "Job"):
        if keys := [Path(key).name for key in job["containers"][0]["command"] if key.startswith(f"{name}/")]:
            return {key: os.urandom(24).hex() for key in keys}
    item = helm.find(objects, "Secret", name)
    decoded = {key: base64.b64decode(value).decode() for key, value in item.get("data", {}).items()}
    return decoded | item.get("stringData", {})


def write_files(root: Path, pod: dict, objects: list[dict], issued: dict[str, str]) -> None:
    """The files of the volumes, below another root."""
    (root / "data").mkdir()
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    for mount in pod["containers"][0]["volumeMounts"]:
        volume = volumes.get(mount["name"], {})
        folder = root / mount["mountPath"].lstrip("/")
        for source in volume.get("projected", {}).get("sources", []):
            if "kubernetes/" in str(source):
                # Only a stopping node reads its service account.
                continue
            if "configMap" in source:
                for name, text in helm.find(objects, "ConfigMap", source["configMap"]["name"])["data"].items():
                    write(folder / name, text)
                continue
            for item in source["secret"]["items"]:
                content = issued if item["key"] in issued else secret(objects, source["secret"]["name"])
                write(folder / item["path"], content[item["key"]])
        if "secret" in volume:
            for name, text in secret(objects, volume["secret"]["secretName"]).items():
                write(folder / name, text)


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")
