"""The rendered objects fit the schemas of Kubernetes, strictly, and a real API server accepts them."""

from functools import cache
from itertools import cycle

import pytest
from kubernetes_validate import utils as kubernetes

from tests.chart import helm
from tests.chart.api import ApiServer, path_of
from tests.chart.custom_resources import custom_resource_errors
from tests.chart.helm import CHART, VALUE_SETS

OLDEST, *BETWEEN, NEWEST = (f"1.{minor}" for minor in range(30, 38))

# It reads two files for each object, the same ones again and again.
kubernetes.schema_contents = cache(kubernetes.schema_contents)


def test_helm_lints_the_chart(program):
    for values in VALUE_SETS.values():
        helm.succeed(program, "lint", "--strict", CHART, "--values", values)


@pytest.mark.parametrize(("values", "between"), list(zip(VALUE_SETS, cycle(BETWEEN))))
def test_the_objects_fit_kubernetes(values, between, server):
    """Every set of values meets the oldest and the newest version, and those between them take turns."""
    for program in helm.PROGRAMS:
        for item in helm.rendered(values, program):
            wrong = [error for version in (OLDEST, between, NEWEST) for error in errors(item, version)]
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
