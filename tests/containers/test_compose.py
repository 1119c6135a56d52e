"""The Compose cluster. Each test builds on what the one before has left, so the first failure ends them."""

import asyncio
import json
import os
import secrets
import time
from urllib.error import HTTPError

import jwt
import pytest
import yaml

from tests.containers.compose import (
    CADDY_ADDRESS,
    CONTAINERS,
    EU,
    NETWORK,
    NODES,
    PROJECT,
    US,
    clients_of,
    compose,
    execute,
    ready,
    start_beside,
)
from tests.containers.dcp import Agent, Refused, Vault
from tests.containers.engine import docker, inspect, last_words, remove_labelled, start
from tests.containers.load import Load
from tests.containers.nodes import OverTls, fixed
from tests.containers.vauchi import Client, handshake, new_mailbox
from tests.harness import loopback
from tests.harness.certificates import Authority
from tests.harness.tools import ROOT, provided
from tests.harness.until import until

# Clients that a test leaves connected go on answering their nodes.
pytestmark = pytest.mark.asyncio(loop_scope="module")

FILES = ROOT / "deploy/compose"
HEALTHY_SECONDS = 15
LARGEST_TOKEN = "a" * 16 * 1024
POSTGRES = ("--env-file", FILES / "postgres.env")
# The profile's image cannot be pulled everywhere, so this machine's PostgreSQL does what that image does at its start.
SYSTEM = ("/usr", "/bin", "/lib", "/lib64", "/etc/passwd")
START_POSTGRES = """
echo "$PASSWORD" >/tmp/password
initdb --username="$POSTGRES_USER" --pwfile=/tmp/password --auth=scram-sha-256 --no-sync
echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
echo "CREATE DATABASE $POSTGRES_USER" | postgres --single postgres
exec postgres -h '*' -k ''
"""


@pytest.fixture(scope="module", autouse=True)
def no_cluster_before_or_after():
    down = ("down", "--volumes", "--timeout", "0")
    asyncio.run(compose(*down))
    yield
    # These containers are on the cluster's network.
    remove_labelled()
    asyncio.run(compose(*down))


async def test_nodes_are_soon_healthy():
    """Five nodes are healthy within 15 seconds of `up`, and each sees its own region."""
    began = time.monotonic()
    await compose("up", "--detach")
    healthy = ("ps", "--quiet", "--filter", CONTAINERS, "--filter", "health=healthy")
    seconds_left = HEALTHY_SECONDS - (time.monotonic() - began)
    until("all nodes are healthy", lambda: len(docker(*healthy).split()) == len(NODES), seconds_left)
    for region in (EU, US):
        for name in region:
            members = execute(name, "waystation", "admin", "--json", "members")
            seen = {json.loads(line)["node_id"] for line in members.splitlines()}
            assert seen == set(region), f"{name} sees {seen}"


async def _request(agents, vaults):
    vault = Vault(vaults)
    serving = asyncio.create_task(vault.serve())
    await vault.registered.wait()
    sent, answered = await Agent(agents).ask(vault.id)
    serving.cancel()
    assert answered == sent


async def _blob(senders, recipients):
    recipient = Client(recipients)
    assert await Client(senders).store(recipient.mailbox, b"across") == "Stored"
    assert not await recipient.read([b"across"], 10), "a blob did not reach the other region"


async def test_messages_cross_regions():
    """Messages that are sent in one region reach their recipients in the other."""
    eu, us = clients_of(EU), clients_of(US)
    async with asyncio.timeout(30):
        for here, there in ((eu, us), (us, eu)):
            await _request(here, there)
            await _blob(here, there)
    # The manual's first trial, with a file in place of standard input.
    bob = execute("eu-1", "waystation", "id", "--key", "/dev/shm/bob.key")
    execute("us-2", "waystation", "send", "--key", "/dev/shm/alice.key", "--file", "/etc/hosts", bob.strip())
    received = execute("eu-1", "waystation", "receive", "--key", "/dev/shm/bob.key", "--follow", "--count", "1")
    assert "localhost" in received, received
    report = execute("us-2", "waystation", "bench", "vault", "--vault-url", "ws://eu-1:8080",
                     "--in-flight", "1", "--seconds", "1")
    assert "errors: 0" in report, report


async def test_prometheus_observes_the_nodes():
    """Prometheus, started on the files of the profile `observe`, reads every node and can evaluate every rule."""
    prometheus = start_beside(
        "prometheus",
        ["--volume", f"{FILES}/prometheus.yml:/etc/prometheus/prometheus.yml:ro",
         "--volume", f"{ROOT}/helm/waystation/alerts.yaml:/etc/prometheus/alerts.yaml:ro"],
        ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/tmp/prometheus"])
    address = inspect(prometheus)["NetworkSettings"]["Networks"][NETWORK]["IPAddress"]

    def ask(what):
        return json.loads(loopback.get(f"{address}:9090", f"/api/v1/{what}"))["data"]

    def nodes_read():
        return {target["labels"]["pod"] for target in ask("targets")["activeTargets"] if target["health"] == "up"}

    def health_of_rules():
        return {rule["health"] for group in ask("rules")["groups"] for rule in group["rules"]}

    until("Prometheus reads all nodes", lambda: nodes_read() == set(NODES), 20)
    until("Prometheus can evaluate all rules", lambda: health_of_rules() == {"ok"}, 20)
    docker("rm", "--force", "--volumes", prometheus)


async def test_caddy_takes_websockets_and_logs_no_token(tmp_path):
    """Caddy, started on the file of the profile `tls`, takes WebSockets over TLS, and nodes learn whose they are."""
    caddy = start_beside(
        "caddy",
        ["--ip", CADDY_ADDRESS, "--env", "SITE=localhost", "--env", "XDG_DATA_HOME=/tmp", "--env", "HOME=/tmp",
         "--volume", f"{FILES}/Caddyfile:/etc/caddy/Caddyfile:ro"],
        ["run", "--config", "/etc/caddy/Caddyfile", "--adapter", "caddyfile"])
    copy = ("cp", f"{caddy}:/tmp/caddy/pki/authorities/local/root.crt", tmp_path)
    until("Caddy has made its authority", lambda: docker(*copy) is not None, 10)
    proxy = OverTls(CADDY_ADDRESS, 443, tmp_path / "root.crt")
    client = Client(proxy)
    assert await client.store(client.mailbox, b"sealed") == "Stored"
    sessions = "".join(execute(name, "waystation", "admin", "--json", "sessions") for name in EU)
    addresses = {json.loads(line)["address"] for line in sessions.splitlines()}
    assert addresses and CADDY_ADDRESS not in addresses, "nodes take Caddy for the client"
    await client.close()
    await (await proxy.connect(f"/?access_token={LARGEST_TOKEN}")).close()

    # Caddy logs a request that it cannot pass on, such as one with a broken body.
    _, writer = await asyncio.open_connection(CADDY_ADDRESS, 443, ssl=proxy.trusted, server_hostname="localhost")
    path, token = f"/v1/mailboxes/{new_mailbox()}", "not-for-logs"
    head = f"POST {path}?access_token={token} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked"
    writer.write(f"{head}\r\n\r\nno length\r\n".encode())
    await asyncio.to_thread(until, "Caddy logs the request", lambda: path in last_words(caddy, 100), 10)
    assert token not in last_words(caddy, "all")
    writer.close()
    docker("rm", "--force", "--volumes", caddy)


async def test_restarts_under_load_lose_nothing():
    """All nodes are restarted one by one, and one is killed, while clients of both regions ask and write."""
    async with Load(clients_of(NODES)) as load:
        for name in NODES:
            await compose("restart", name)
            await ready(name)
        await compose("kill", "eu-2")
        await compose("start", "eu-2")
        await ready("eu-2")
    await load.check()


async def test_a_node_takes_tls_without_a_proxy(module_path):
    """With deploy/compose/tls-files.yml, a node without capabilities opens 443, and stores a blob that comes over TLS."""
    # No node starts with this file, because it would call a public authority.
    with_acme = await compose("--file", FILES / "tls-acme.yml", "config", SITE="relay.example")
    assert "RELAY_TLS_DOMAINS: relay.example" in with_acme
    authority = Authority(module_path)
    certificate, key = authority.issue("tls", "DNS:localhost")
    certificate.rename(module_path / "tls.crt")
    # The image's user has to read them.
    module_path.chmod(0o755)
    key.chmod(0o644)
    # The first node would take port 443 of this machine.
    await compose("--file", FILES / "tls-files.yml", "up", "--detach", "--no-deps", "eu-2",
                  CERTIFICATES=str(module_path), BIND="127.0.0.1")
    await ready("eu-2")
    mailbox, blob = new_mailbox(), os.urandom(64)
    sender = Client(OverTls("127.0.0.1", 8442, authority.certificate))
    assert await sender.store(mailbox, blob) == "Stored"
    await sender.close()
    recipient = Client(clients_of(EU), mailbox)
    assert not await recipient.read([blob], 10), "the blob is not delivered"
    await recipient.close()


async def test_data_outlives_the_containers():
    """`down` and `up` again: blobs are still there, and so is the key that owns a vault's name."""
    owner, stranger = Vault(clients_of(EU)), Vault(clients_of(EU))
    stranger.id = owner.id
    await (await owner.register()).close()
    written = {new_mailbox(): os.urandom(64) for _ in NODES}
    for address, (mailbox, blob) in zip(NODES.values(), written.items()):
        assert await Client(fixed(address)).store(mailbox, blob) == "Stored"

    await compose("down")
    await compose("up", "--detach")
    await ready(*NODES)

    for mailbox, blob in written.items():
        assert not await Client(clients_of(EU), mailbox).read([blob], 10), "a blob is gone"
    with pytest.raises(Refused, match="^RELAY_UNAUTHORIZED$"):
        await stranger.register()
    await (await owner.register()).close()


async def _start_database():
    service = yaml.safe_load(await compose(*POSTGRES, "config"))["services"]["postgres"]["environment"]
    password = docker("run", "--rm", "--volume", f"{PROJECT}_secrets:/secrets:ro", "busybox:1.37",
                      "cat", service["POSTGRES_PASSWORD_FILE"])
    programs = provided("tools/postgres-programs.sh")
    variables = {"POSTGRES_USER": service["POSTGRES_USER"], "PASSWORD": password, "PGDATA": "/tmp/data",
                 "PATH": f"{programs}:/usr/bin:/bin"}
    start("--network", NETWORK, "--network-alias", "postgres", "--user", "65534", "--tmpfs", "/tmp",
          *(f"--volume={path}:{path}:ro" for path in {*SYSTEM, os.path.dirname(programs)} if os.path.exists(path)),
          *(f"--env={name}={value}" for name, value in variables.items()),
          "busybox:1.37", "sh", "-ec", START_POSTGRES)


async def test_blobs_move_into_postgres():
    """With the settings of the profile `postgres`, nodes move their blobs into a database, where they outlive a volume."""
    written = {name: (new_mailbox(), os.urandom(64)) for name in NODES}
    for name, (mailbox, blob) in written.items():
        assert await Client(fixed(NODES[name])).store(mailbox, blob) == "Stored"

    await _start_database()
    await compose(*POSTGRES, "up", "--detach", *NODES)
    await ready(*NODES)

    lost = [name for region in (EU, US) for name in list(region)[1:]]
    await compose(*POSTGRES, "kill", *lost)
    await compose(*POSTGRES, "rm", "--force", *lost)
    docker("volume", "rm", *(f"{PROJECT}_{name}" for name in lost))
    for region in (EU, US):
        left = fixed(next(iter(region.values())))
        for mailbox, blob in (written[name] for name in region):
            assert not await Client(left, mailbox).read([blob], 20), "a blob is gone"


async def test_admission_and_push_work_in_both_regions(tmp_path):
    """With auth.env and push.env, nodes ask for a token, take a second secret while they run, and share a key for push."""
    # The test before this one leaves these nodes running, on PostgreSQL.
    names = ("eu-1", "us-1")
    (tmp_path / "env").write_text("".join((FILES / f"{name}.env").read_text() for name in ("postgres", "auth", "push")))
    await compose("--env-file", tmp_path / "env", "up", "--detach", "--no-deps", *names,
                  RELAY_WEB_PUSH_CONTACT="mailto:you@relay.example", RELAY_AUTH_ISSUER="our-server",
                  RELAY_AUTH_AUDIENCE="web,phone", RELAY_AUTH_AUDIENCE_CLAIM="client_id")
    await ready(*names)
    token = execute("eu-1", "waystation", "token", "--subject", "alice").strip()
    eu, us = [await handshake(fixed(NODES[name]), token) for name in names]
    assert "token" in eu["features"] and "token" in us["features"]
    assert eu["push_key"] == us["push_key"]

    def ask_with(token):
        return loopback.get(NODES["eu-1"], f"/pubkey?access_token={token}")

    secret = secrets.token_hex(32)
    second = jwt.encode({"sub": "bob", "iss": "our-server", "client_id": "phone", "exp": int(time.time()) + 600}, secret)
    with pytest.raises(HTTPError):
        ask_with(second)
    write = f"echo {secret} >/secrets/auth-secondary"
    docker("run", "--rm", "--volume", f"{PROJECT}_secrets:/secrets", "busybox:1.37", "sh", "-c", write)
    until("the second secret is accepted", lambda: ask_with(second), 20)
    assert ask_with(token)


async def test_a_lost_secret_does_not_open_a_node(tmp_path):
    """A node takes its secret from .env. If that is empty or missing, it starts only when it is told to be open."""
    secret, env = secrets.token_hex(32), tmp_path / "env"
    token = jwt.encode({"sub": "bob", "exp": int(time.time()) + 600}, secret)

    async def start_with(lines: str) -> None:
        env.write_text((FILES / "postgres.env").read_text() + lines)
        await compose("--env-file", env, "up", "--detach", "--no-deps", "us-1")

    async def refuses(lines: str, reason: str) -> None:
        await start_with(lines)
        node = (await compose("ps", "--all", "--quiet", "us-1")).strip()
        await asyncio.to_thread(until, f"the node refuses {lines!r}", lambda: inspect(node)["RestartCount"])
        assert reason in last_words(node, 20)

    await start_with(f"RELAY_AUTH_SECRET={secret}")
    await ready("us-1")
    assert loopback.get(NODES["us-1"], f"/pubkey?access_token={token}")
    with pytest.raises(HTTPError):
        loopback.get(NODES["us-1"], "/pubkey")

    await refuses("RELAY_AUTH_SECRET=", "is set but empty")
    await refuses("", "RELAY_AUTH_SERVICES=none")
    await start_with("RELAY_AUTH_SERVICES=none")
    await ready("us-1")
    assert loopback.get(NODES["us-1"], "/pubkey")

    # The .env of 0.5.0, whose stores do not remember that they have required tokens.
    earlier = "NODES_AUTH_SECRET_FILE=/secrets/auth\nNODES_AUTH_SECONDARY_SECRET_FILE=/secrets/auth-secondary"
    await refuses(earlier, "RELAY_AUTH_SECRET")
