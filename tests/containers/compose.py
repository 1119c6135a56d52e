"""The cluster of docker-compose.cluster.yml, under a project name of its own."""

import asyncio
import os
import shutil

from tests.containers.engine import docker, run, start
from tests.containers.nodes import fixed
from tests.harness import loopback
from tests.harness.tools import ROOT
from tests.harness.until import until

PROJECT = "waystation-test"
CONTAINERS = f"label=com.docker.compose.project={PROJECT}"
NETWORK = f"{PROJECT}_default"
SUBNET = "10.203.7"
CADDY_ADDRESS = f"{SUBNET}.200"
EU = {"eu-1": "127.0.0.1:8081", "eu-2": "127.0.0.1:8082", "eu-3": "127.0.0.1:8083"}
US = {"us-1": "127.0.0.1:8084", "us-2": "127.0.0.1:8085"}
NODES = EU | US
READY_SECONDS = 20
# The default rate would refuse most of what `waystation bench vault` sends.
VARIABLES = {"SUBNET": SUBNET, "RELAY_VAULT_RATE_LIMIT": "1000000"}


async def compose(*arguments, **variables):
    """Runs Compose on the cluster, with further variables for its files. Clients go on meanwhile."""
    program = ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]
    command = [*program, "--project-name", PROJECT, "--file", ROOT / "docker-compose.cluster.yml", *arguments]
    return await asyncio.to_thread(run, *command, env=os.environ | VARIABLES | variables)


def execute(node, *command):
    """Runs a command in a node's container."""
    service = f"label=com.docker.compose.service={node}"
    container = docker("ps", "--quiet", "--filter", CONTAINERS, "--filter", service)
    return docker("exec", container.strip(), *command)


async def ready(*names):
    """Waits until these nodes take clients."""
    await asyncio.to_thread(until, f"{names} are ready", lambda: [loopback.get(NODES[name], "/ready") for name in names],
                            READY_SECONDS)


def start_beside(program, options, arguments):
    """Starts a server on the cluster's network. It comes from Debian, because its image cannot be pulled everywhere."""
    image = f"waystation-{program}"
    run(ROOT / "scripts/image.sh", "--debian", image, program, "libc6", "libzstd1")
    return start("--network", NETWORK, *options, image, program, *arguments)


def clients_of(region):
    """The nodes of a region, as clients on this machine reach them."""
    return fixed(*region.values())
