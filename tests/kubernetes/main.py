"""Runs the scenarios that the arguments name, or all, in order. The first that fails ends them."""

import asyncio
import contextlib
import sys
import tempfile
import time
import traceback
from pathlib import Path

import scenarios
from shell import ROOT, attempt

LAST_WORDS = """
kubectl get pods --all-namespaces
for namespace in default eu us; do
  kubectl logs --namespace $namespace --selector app.kubernetes.io/instance=relay --prefix --tail 15
done"""


async def run_all(chosen):
    """Returns how many scenarios have passed."""
    for passed, scenario in enumerate(chosen):
        began = time.monotonic()
        try:
            summary = await scenario()
        except Exception:  # noqa: BLE001 - whatever has failed, the logs of the pods are wanted
            traceback.print_exc()
            print(f"FAILED  {scenario.__name__}: {scenario.__doc__}\n{(await attempt(LAST_WORDS))[1]}")
            return passed
        print(f"ok      {scenario.__name__}: {summary} ({time.monotonic() - began:.0f} s)", flush=True)
    return len(chosen)


def main():
    chosen = [getattr(scenarios, name) for name in sys.argv[1:]] or scenarios.ALL
    with tempfile.TemporaryDirectory(prefix="waystation-operator-") as folder, contextlib.chdir(folder):
        Path("helm").symlink_to(ROOT / "helm")
        passed = asyncio.run(run_all(chosen))
    failed = int(passed < len(chosen))
    print(f"{passed} passed, {failed} failed, {len(chosen) - passed - failed} skipped")
    return failed


if __name__ == "__main__":
    sys.exit(main())
