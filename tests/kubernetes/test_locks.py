"""A release with TLS and tokens, as a stranger on another machine finds it."""

import asyncio
import base64
import json
import subprocess
import time
from pathlib import Path

import jwt

from tests.harness.until import until
from tests.kubernetes import release
from tests.kubernetes.release import IMAGE, NAME, ROLLOUT, UPGRADE
from tests.kubernetes.shell import get, printed, refused, run

# The kubelet looks at a pod's Secrets every minute or so.
KUBELET_SECONDS = 180


async def test_close_with_tls_and_tokens(authority):
    """Only the TLS port serves, and only with a token. A deleted secret ends, and a forgotten option opens nothing."""
    await release.remove()
    certificate, key = authority.issue("relay", "DNS:relay.example")
    tls = {"existingSecret": "relay-tls", "publicAddress": "relay.example"}
    Path("values.yaml").write_text(json.dumps({"image": IMAGE, "service": {"type": "NodePort"}, "tls": tls}))
    await run(f"""kubectl create secret tls relay-tls --cert {certificate} --key {key} &&
        {UPGRADE} --install --set auth.enabled=true && {ROLLOUT} && helm test relay""")
    service = (await get(f"service {NAME}"))["spec"]
    assert [port["port"] for port in service["ports"]] == [443]

    def status(url: str) -> str:
        trust = ["--cacert", authority.certificate, "--resolve", f"relay.example:443:{service['clusterIP']}"]
        command = ["curl", "--silent", "--noproxy", "*", "--max-time", "10", "--write-out", "%{stderr}%{http_code}"]
        return subprocess.run([*command, *trust, url], capture_output=True, text=True, check=False).stderr

    await run(printed("Replace the secret of tokens"))
    await run(f"{UPGRADE} --set auth.enabled=true,auth.secondary=true && {ROLLOUT}")
    secret = base64.b64decode((await get(f"secret {NAME}-auth"))["data"]["auth-secondary-secret"])
    path = f"/pubkey?access_token={jwt.encode({'sub': 'bob', 'exp': int(time.time()) + 3600}, secret)}"
    await asyncio.to_thread(until, "the token is accepted", lambda: status(f"https://relay.example{path}") == "200")
    assert status("https://relay.example/pubkey") == "401"
    [pod] = await release.pods()
    assert status(f"http://{pod}{path}") == "403"

    await run(f"""kubectl patch secret {NAME}-auth --patch '{{"data": {{"auth-secondary-secret": null}}}}'""")
    await asyncio.to_thread(
        until, "the deleted secret ends", lambda: status(f"https://relay.example{path}") == "401", KUBELET_SECONDS
    )
    assert "the nodes require tokens" in await refused(f"{UPGRADE} --set replicaCount=1")
