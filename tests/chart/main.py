"""Runs all checks of the chart. The last line says how many passed and failed."""

import os
import signal
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor

import api
from check import Check
from checks import (
    adapted,
    applications,
    configuration,
    databases,
    generated_parts,
    lint,
    postgres,
    refused_values,
    releases,
    rendered_objects,
    schemas,
)

PARTS = [
    generated_parts,
    lint,
    schemas,
    rendered_objects,
    refused_values,
    configuration,
    releases,
    postgres,
    databases,
    applications,
    adapted,
]
CHECKS: list[Check] = [check for part in PARTS for check in part.CHECKS]


def outcome(check: Check) -> tuple[str, str]:
    """Returns "ok" or "FAILED", and the reason."""
    try:
        check.run()
    except AssertionError as wrong:
        return "FAILED", str(wrong) or traceback.format_exc()
    except Exception:
        return "FAILED", traceback.format_exc()
    return "ok", ""


def main() -> int:
    # By default the signal would end this process and leave the API servers running.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    words = []
    # Most of the time goes to Helm, in processes of its own. Each thread may need an API server of 300 MB.
    with api.RUNNING, ThreadPoolExecutor(min(os.cpu_count(), 8)) as threads:
        for check, (word, reason) in zip(CHECKS, threads.map(outcome, CHECKS), strict=True):
            print(f"{word:8}{check.name}{': ' if reason else ''}{reason}", flush=True)
            words.append(word)
    print(f"{words.count('ok')} passed, {words.count('FAILED')} failed")
    return 1 if "FAILED" in words else 0


if __name__ == "__main__":
    sys.exit(main())
