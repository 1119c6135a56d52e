"""Runs the checks in order. The first that fails ends them: those after it build on what it leaves."""

import asyncio
import os
import sys
import time
import traceback

import compose
import engine
from checks import (compose_application, compose_down, compose_observe, compose_postgres, compose_regions,
                    compose_restart, compose_tls, compose_tls_port, compose_up, full_volume, image, railway)

CHECKS = (image, compose_up, compose_regions, compose_observe, compose_tls, compose_restart, compose_tls_port,
          compose_down, compose_postgres, compose_application, full_volume)
# Railway's image can only be compiled from source.
if not os.environ["BINARY"]:
    CHECKS += (railway,)


async def _run(check):
    began = time.monotonic()
    summary = await check.check()
    print(f"ok      {check.__name__.removeprefix('checks.')}: {summary} ({time.monotonic() - began:.0f} s)", flush=True)


async def _clean_up():
    # First what is on the cluster's network.
    await engine.remove_labelled()
    await compose.compose("down", "--volumes", "--timeout", "0")


async def main():
    """Returns how many checks have passed, and how many have failed."""
    await _clean_up()
    passed = 0
    try:
        for check in CHECKS:
            await _run(check)
            passed += 1
        return passed, 0
    except Exception:
        traceback.print_exc()
        print(f"FAILED  {check.__name__.removeprefix('checks.')}: {check.__doc__}")
        print(await engine.last_words(f"label={engine.LABEL}", compose.CONTAINERS))
        return passed, 1
    finally:
        await _clean_up()


if __name__ == "__main__":
    passed, failed = asyncio.run(main())
    skipped = len(CHECKS) - passed - failed
    print(f"{passed} passed, {failed} failed" + (f", {skipped} skipped" if skipped else ""))
    sys.exit(1 if failed else 0)
