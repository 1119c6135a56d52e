"""Chooses the scenarios, and gives them an operator's folder. A failed one shows the end of each pod's log."""

import contextlib
import os
import subprocess

import pytest

from tests.harness.tools import ROOT

pytest.register_assert_rewrite("tests.kubernetes.release")

LAST_WORDS = """
kubectl get pods --all-namespaces
for namespace in default eu us; do
  kubectl logs --namespace $namespace --selector app.kubernetes.io/instance=relay --prefix --tail 15
done"""


def pytest_collection_modifyitems(items):
    if wanted := {f"test_{name}" for name in os.environ.get("SCENARIOS", "").split()}:
        items[:] = [item for item in items if item.originalname in wanted]
        if unknown := wanted - {item.originalname for item in items}:
            raise pytest.UsageError(f"SCENARIOS: there is no {', '.join(unknown)}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed and call.when == "call":
        if item.path.name == "test_administration.py":
            item.parent.add_marker(pytest.mark.skip(reason=f"it builds on {item.name}, which has failed"))
        report.sections.append(("pods", subprocess.getoutput(LAST_WORDS)))
    return report


@pytest.fixture(scope="module", autouse=True)
def folder_with_the_chart(module_path):
    # The scenarios delete releases and volumes, so they must never reach a cluster of whoever runs them.
    if os.environ.get("KUBECONFIG") != f"{os.environ.get('CLUSTER_DIR')}/state/kubeconfig":
        pytest.fail("these tests need a cluster of their own; type: make kubernetes", pytrace=False)
    (module_path / "helm").symlink_to(ROOT / "helm")
    with contextlib.chdir(module_path):
        yield
