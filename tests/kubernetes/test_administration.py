"""What an operator does with the chart. Each scenario begins with the release that the one before has left."""

import asyncio
import json
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from websockets.asyncio.client import connect

from tests.containers.load import Load
from tests.containers.nodes import fixed
from tests.harness.until import until
from tests.kubernetes import release
from tests.kubernetes.release import NAME, ROLLOUT, UPGRADE, pod_ids
from tests.kubernetes.shell import attempt, get, printed, refused, run

OBSTACLE = "refused for this scenario"


async def set_value(name, value):
    await run(f"sed -i '/^{name}:/d' values.yaml; echo '{name}: {value}' >>values.yaml")


async def live_nodes(pod):
    members = await run(f"kubectl exec {pod} -- waystation admin --json members")
    return len(members.splitlines())


async def test_install():
    """Three nodes are installed. None is ready alone, although DNS remembers that their name did not exist."""
    await attempt(f"getent hosts {NAME}-headless.default.svc.cluster.local.")
    await run(printed("Install", 1))
    logs = await run("kubectl logs --selector app.kubernetes.io/name=waystation --tail -1")
    assert '"nodes":1,' not in logs, logs
    assert await live_nodes(f"{NAME}-0") == 3
    assert f"{NAME}-test" not in await run("kubectl get pods")


async def test_call_by_grpc():
    """A stock gRPC client gets the status of the cluster."""
    forward = await asyncio.create_subprocess_exec(*printed("Operators").split(), stdout=asyncio.subprocess.PIPE)
    try:
        assert b"Forwarding" in await forward.stdout.readline()
        status = await run(printed("Operators", 1))
    finally:
        forward.terminate()
        await forward.wait()
    assert f"{NAME}-0" in status and json.loads(status), status


async def test_upgrade_under_load():
    """All nodes restart, and no request and no blob is lost."""
    before = await release.pods()
    await set_value("podAnnotations", "{changed: once}")
    async with Load(fixed(await release.service())) as load:
        await run(printed("Upgrade"))
    assert not set(before) & set(await release.pods())
    await load.check()


async def secrets():
    return (await get(f"secret {NAME}-cluster"))["data"]


async def replacement_step(number):
    """Types one step, which must restart all nodes before it returns. Returns the primary and the secondary secret."""
    before = await pod_ids()
    await run(printed("Replace a secret", number - 1))
    assert not before & await pod_ids(), f"step {number} has not waited for its rollout"
    data = await secrets()
    return data["cluster-secret"], data["cluster-secondary-secret"]


async def test_replace_the_secret_twice():
    """Step 2 cannot come first. No secret comes back, neither in the next replacement nor in a rollback."""
    replaced = []
    async with Load(fixed(await release.service())) as load:
        for _ in range(2):
            before = await secrets()
            await refused(printed("Replace a secret", 1))
            assert await secrets() == before
            old, new = await replacement_step(1)
            assert old == before["cluster-secret"] and new not in before.values()
            assert await replacement_step(2) == (new, old)
            primary, secondary = await replacement_step(3)
            assert primary == new and secondary not in (old, new)
            replaced.append(old)
        await run(f"helm rollback relay && {ROLLOUT} && {UPGRADE} && {ROLLOUT}")
    assert len({*replaced, *(await secrets()).values()}) == 4, "a secret has come back"
    await load.check()


@asynccontextmanager
async def refusing(group: str, resource: str, trial: str) -> AsyncIterator[None]:
    """Has the API server refuse to write objects of one kind, as a policy or a broken webhook does."""
    rule = {"apiGroups": [group], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": [resource]}
    ours = {"matchLabels": {"app.kubernetes.io/instance": "relay"}}
    # Only an existing Secret may be changed, so one that was deleted could not come back.
    allowed = "request.operation == 'UPDATE' && request.resource.resource == 'secrets'"
    specs = {
        "ValidatingAdmissionPolicy": {
            "matchConstraints": {"resourceRules": [rule], "objectSelector": ours},
            "validations": [{"expression": allowed, "message": OBSTACLE}],
        },
        "ValidatingAdmissionPolicyBinding": {"policyName": resource, "validationActions": ["Deny"]},
    }
    common = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": resource}}
    file = Path(f"{resource}.json")
    file.write_text("\n".join(json.dumps(common | {"kind": kind, "spec": spec}) for kind, spec in specs.items()))

    def is_refused() -> bool:
        return OBSTACLE in subprocess.getoutput(trial)

    await run(f"kubectl create --filename {file}")
    try:
        await asyncio.to_thread(until, f"{resource} are refused", is_refused, 60)
        yield
    finally:
        await run(f"kubectl delete --filename {file}")
    await asyncio.to_thread(until, f"{resource} are accepted", lambda: not is_refused(), 60)


async def test_replace_the_secret_despite_failed_upgrades():
    """No Secret can be created. Steps 1 and 3 fail at first, one is rolled back, and nothing is lost."""
    written, address = await release.store_at_each_pod(), await release.service()
    before = await get(f"secret {NAME}-cluster")
    old = before["data"]["cluster-secret"]
    new_secret = """kubectl create secret generic trial --dry-run=client --output json |
        kubectl label --local --filename - app.kubernetes.io/instance=relay --output json |
        kubectl create --dry-run=server --filename -"""
    new_pods = f"kubectl annotate statefulset {NAME} trial=yes --dry-run=server"
    async with Load(fixed(address)) as load, refusing("", "secrets", new_secret):
        async with refusing("apps", "statefulsets", new_pods):
            assert OBSTACLE in await refused(printed("Replace a secret", 0))
        await run("helm rollback relay")
        await refused(printed("Replace a secret", 1))
        primary, new = await replacement_step(1)
        assert primary == old
        await refused(printed("Replace a secret", 0))
        assert await replacement_step(2) == (new, old)
        async with refusing("apps", "statefulsets", new_pods):
            assert OBSTACLE in await refused(printed("Replace a secret", 2))
        assert await secrets() == {"cluster-secret": new, "cluster-secondary-secret": old}
        primary, secondary = await replacement_step(3)
        assert primary == new and secondary != old
    assert (await get(f"secret {NAME}-cluster"))["metadata"]["uid"] == before["metadata"]["uid"], "it was deleted"
    assert await live_nodes(f"{NAME}-0") == 3
    await release.read(written, address)
    await load.check()


async def test_scale_down_and_up():
    """The third node is emptied and removed, and no new client is refused meanwhile. Then it comes back."""
    written, address = await release.store_at_each_pod(), await release.service()
    removal = asyncio.create_task(run(printed("Remove nodes")))
    while not removal.done():
        await (await connect(f"ws://{address}/ws", proxy=None)).close()
        await asyncio.wait([removal], timeout=0.2)
    await removal
    await release.read(written, address)
    await set_value("replicaCount", 3)
    await run(printed("Upgrade"))
    assert await live_nodes(f"{NAME}-2") == 3


async def test_scale_by_hand():
    """`kubectl scale` evacuates too. Then Helm changes the number of nodes again as the README says."""
    written = await release.store_at_each_pod()
    await run(f"kubectl scale statefulset/{NAME} --replicas=2")
    await run(f"kubectl wait --for=delete pod/{NAME}-2 --timeout 2m")
    await release.read(written, await release.service())
    assert ".spec.replicas" in await refused(UPGRADE)
    await run(f"{UPGRADE} --force-conflicts; {ROLLOUT}")
    assert await live_nodes(f"{NAME}-0")


async def test_failing_tests():
    """`helm test` fails if one node is not ready, and the log of its pod names that node."""
    await run(f"kubectl exec {NAME}-1 -- waystation admin drain --stay")
    await refused("helm test relay")
    log = await run(f"kubectl logs {NAME}-test")
    assert f"{NAME}-1." in log, log
    await run(f"kubectl exec {NAME}-1 -- waystation admin undrain; helm test relay")


async def test_missing_image():
    """`helm test` fails for an image that cannot be pulled, and the log of its pod says so."""
    await run("helm install other helm/waystation --set persistence.enabled=false")
    await refused("helm test other --timeout 20s")
    reason = await refused("kubectl logs other-waystation-test")
    assert "pull" in reason, reason
    await run(f"{release.UNINSTALL} other; kubectl delete pod other-waystation-test")


async def test_install_again():
    """A new release with fewer nodes than there are claims is refused. With all, it has all blobs."""
    written = await release.store_at_each_pod()
    await run(f"{release.UNINSTALL} relay")
    assert not (await get("pods"))["items"]
    message = await refused("helm install relay helm/waystation --values values.yaml --set replicaCount=1")
    assert f"data-{NAME}-1, data-{NAME}-2; set it to 3" in message, message
    await run(printed("Install", 1))
    await release.read(written, await release.service())
    await run(f"{release.UNINSTALL} relay")


async def regions_deliver():
    """Stores blobs at each pod of one region, and reads them at each pod of the other."""
    for region, other in (("eu", "us"), ("us", "eu")):
        await run(f"helm test relay --namespace {region}")
        for address in await release.pods(other):
            await release.read(await release.store_at_each_pod(region), address)


async def test_two_regions():
    """Two regions of two nodes meet by a shared secret."""
    await set_value("replicaCount", 2)
    await run(printed("Several regions"))
    await regions_deliver()


async def test_regions_with_certificates():
    """The regions change to certificates. Blobs from before are delivered, and every pair of pods is linked."""
    written = await release.store_at_each_pod("eu")
    await run(printed("Certificates for regions"))
    await release.read(written, await release.service("us"))
    await regions_deliver()
