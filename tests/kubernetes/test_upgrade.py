"""Helm upgrades what the last release has installed."""

import json
from pathlib import Path

from tests.chart import released
from tests.containers.load import Load
from tests.containers.nodes import fixed
from tests.kubernetes import release
from tests.kubernetes.release import IMAGE, NAME, ROLLOUT
from tests.kubernetes.shell import get, printed, run


async def test_upgrade_the_released_chart_with_default_values(tmp_path):
    """With the values of the README's installation, the upgrade needs no step, and keeps the secret and all blobs."""
    await release.remove()
    values = Path("values.yaml")
    values.write_text(json.dumps({"image": IMAGE | {"tag": "released"}, "replicaCount": 3}))
    await run(f"helm install relay {released.chart(tmp_path)} --values values.yaml && {ROLLOUT}")
    secret, before = await get(f"secret {NAME}-cluster"), await release.pod_ids()
    written, address = await release.store_at_each_pod(), await release.service()
    values.write_text(json.dumps({"image": IMAGE, "replicaCount": 3}))
    async with Load(fixed(address)) as load:
        await run(printed("Upgrade"))
    assert not before & await release.pod_ids()
    assert await get(f"secret {NAME}-cluster") == secret
    await run("helm test relay")
    await release.read(written, address)
    await load.check()
