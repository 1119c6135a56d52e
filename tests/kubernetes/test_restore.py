"""A backup leaves a pod, and comes back into a new release whose pods a company has adapted."""

import asyncio
import contextlib
import json
import os
import re
from pathlib import Path

from tests.kubernetes import release
from tests.kubernetes.release import IMAGE, ROLLOUT, UPGRADE
from tests.kubernetes.shell import printed, run

FILE_MB = 20
FILES = max(1, int(os.environ.get("BACKUP_MB", "1000")) // FILE_MB)
VALUES = f"image: {json.dumps(IMAGE)}\nsettings: {{RELAY_FAIR_SHARING: false}}\n"
OPENSHIFT = "podSecurityContext: {runAsUser: 1000680000, runAsGroup: 0, fsGroup: 1000680000}\n"


async def with_peaks(script):
    """Runs a script, and returns the most anonymous memory that each of the relay's commands had meanwhile, in MiB."""
    running, peaks = asyncio.create_task(run(script)), {}
    while not running.done():
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                command = re.match(b"waystation\0(serve|admin|verify|restore)", (process / "cmdline").read_bytes())
                if command and (size := re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text())):
                    name = command[1].decode()
                    peaks[name] = max(peaks.get(name, 0), int(size[1]) >> 10)
        await asyncio.wait([running], timeout=0.1)
    await running
    return peaks


async def test_back_up_and_restore():
    """The new release delivers every file, under a user id such as OpenShift assigns."""
    await release.remove()
    Path("values.yaml").write_text(VALUES)
    await run(f"{UPGRADE} --install && {ROLLOUT}")
    Path("file").write_bytes(os.urandom(FILE_MB * 10**6))
    url = f"--url ws://{await release.service()}"
    for user in range(FILES):
        await run(f'"$BINARY" send {url} --key {user}.key --attach file $("$BINARY" id --key {user}.key)')
    before = await with_peaks("true")
    out = await with_peaks(printed("Back up and restore"))
    assert not await run(f"kubectl exec {release.NAME}-0 -- waystation admin --json backups")
    await release.remove()
    Path("values.yaml").write_text(VALUES + OPENSHIFT + printed("Adapt the pods", language="yaml"))
    back = await with_peaks(printed("Back up and restore", 1))
    await run("helm test relay")
    url = f"--url ws://{await release.service()}"
    for user in range(FILES):
        await run(f'mkdir in && "$BINARY" receive {url} --key {user}.key --output in && cmp file in/*/file && rm -r in')
    print(f"{Path('node-0.tar').stat().st_size // 10**6} MB; memory in MiB: before {before}, out {out}, back {back}")
