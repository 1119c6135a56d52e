"""The rendered objects fit the schemas of Kubernetes, strictly, and a real API server accepts them."""

from functools import cache, partial
from pathlib import Path

from kubernetes_validate import utils as kubernetes

import helm
from api import ApiServer, empty_server, path_of
from check import Check
from custom_resources import custom_resource_errors
from paths import VALUE_SETS

OLDEST, *BETWEEN, NEWEST = (f"1.{minor}" for minor in range(30, 38))

# It reads two files for each object, the same ones again and again.
kubernetes.schema_contents = cache(kubernetes.schema_contents)


def fits(values: Path, versions: list[str]) -> None:
    with empty_server() as server:
        for program in helm.PROGRAMS:
            for item in helm.rendered(program, values):
                wrong = [error for version in versions for error in errors(item, version)]
                assert not wrong, f"{program}, {item['kind']} {item['metadata']['name']}: {'; '.join(wrong)}"
                check_accepted(server, item)


def check_accepted(server: ApiServer, item: dict) -> None:
    # Only server-side apply refuses duplicates in lists, such as two variables with one name.
    server.call("PATCH", f"{path_of(item)}?dryRun=All&fieldManager=checks", item, "apply-patch+yaml")
    if item["kind"] == "StatefulSet":
        assert len(item["metadata"]["name"]) <= 52, "the controller would give pods a label of over 63 characters"
        for container in item["spec"]["template"]["spec"]["containers"]:
            sleep = container.get("lifecycle", {}).get("preStop", {}).get("sleep")
            assert not sleep or sleep["seconds"] > 0, f"Kubernetes {OLDEST} refuses a sleep of no time"


def errors(item: dict, version: str) -> list[str]:
    known = custom_resource_errors(item)
    if known is not None:
        return known
    try:
        kubernetes.validate(item, version, strict=True)
    except kubernetes.ValidationError as wrong:
        return [f"Kubernetes {version}: {'.'.join(map(str, wrong.path))}: {wrong.message}"]
    return []


def versions(index: int) -> list[str]:
    """The oldest and the newest for every set of values, and one between them, so that all have their turn."""
    return [OLDEST, BETWEEN[index % len(BETWEEN)], NEWEST]


CHECKS = [
    Check(f"{values.stem} fits Kubernetes {', '.join(versions(index))}", partial(fits, values, versions(index)))
    for index, values in enumerate(VALUE_SETS)
]
