"""The relay accepts the configuration that a pod of the chart has."""

import base64
import os
import re
import subprocess
import tempfile
from functools import cache, partial
from pathlib import Path

import helm
from check import Check
from paths import VALUE_SETS

REFERENCE = re.compile(r"\$\(([A-Z_]+)\)")
# The fields of the first pod, as Kubernetes fills them in.
POD = {
    "metadata.name": f"{helm.RELEASE}-0",
    "metadata.labels['apps.kubernetes.io/pod-index']": "0",
    "status.podIP": "10.0.0.7",
}
PATHS = ("/data", "/etc/")


def accepted(values: Path) -> None:
    objects = helm.rendered("helm 4", values)
    pods = [item["spec"]["template"]["spec"] for item in objects if item["kind"] == "StatefulSet"]
    assert pods, "there are no nodes"
    for pod in pods:
        check_config(pod, objects)


def check_config(pod: dict, objects: list[dict]) -> None:
    relay = relay_program()
    with tempfile.TemporaryDirectory() as root:
        write_files(Path(root), pod, objects)
        environment = variables(pod["containers"][0]["env"], objects)
        moved = {name: root + value if value.startswith(PATHS) else value for name, value in environment.items()}
        done = subprocess.run([relay, "check-config"], env=moved, capture_output=True, text=True, timeout=60)
    said = done.stdout + done.stderr
    assert done.returncode == 0, said
    unknown = [name for name in environment if name.startswith("RELAY_") and name in said]
    assert not unknown, f"the relay remarks on {unknown}: {said}"


def relay_program() -> Path:
    if named := os.environ.get("BINARY"):
        return Path(named)
    target = Path(os.environ.get("CARGO_TARGET_DIR", "target"))
    built = [path for profile in ("debug", "release") if (path := target / profile / "waystation").is_file()]
    assert built, "the relay is not built; type: make build"
    return max(built, key=lambda path: path.stat().st_mtime)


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


def write_files(root: Path, pod: dict, objects: list[dict]) -> None:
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
                write(folder / item["path"], secret_file(objects, source["secret"]["name"], item["key"]))
        if "secret" in volume:
            for name, text in secret(objects, volume["secret"]["secretName"]).items():
                write(folder / name, text)


def secret_file(objects: list[dict], name: str, key: str) -> str:
    # cert-manager would make it.
    return certificate()[key] if key in ("tls.crt", "tls.key", "ca.crt") else secret(objects, name)[key]


@cache
def certificate() -> dict[str, str]:
    """A certificate that trusts itself, and its key."""
    with tempfile.TemporaryDirectory() as folder:
        files = {"tls.crt": f"{folder}/tls.crt", "tls.key": f"{folder}/tls.key"}
        command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-noenc", "-subj", "/CN=relay"]
        command += ["-keyout", files["tls.key"], "-out", files["tls.crt"]]
        subprocess.run(command, check=True, capture_output=True, timeout=60)
        made = {key: Path(path).read_text(encoding="utf-8") for key, path in files.items()}
    return made | {"ca.crt": made["tls.crt"]}


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


CHECKS = [
    Check(f"the relay accepts the configuration of {values.stem}", partial(accepted, values)) for values in VALUE_SETS
]
