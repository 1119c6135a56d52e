"""The cluster of docker-compose.cluster.yml, under a project name of its own."""

import asyncio
import os
import pathlib
import shutil

from engine import docker, run
from http_status import is_ready
from nodes import fixed
from until import until

ROOT = pathlib.Path(__file__).parents[2]
PROJECT = "waystation-test"
CONTAINERS = f"label=com.docker.compose.project={PROJECT}"
NETWORK = f"{PROJECT}_default"
SUBNET = "10.203.7"
CADDY_ADDRESS = f"{SUBNET}.200"
EU = {"eu-1": "127.0.0.1:8081", "eu-2": "127.0.0.1:8082", "eu-3": "127.0.0.1:8083"}
US = {"us-1": "127.0.0.1:8084", "us-2": "127.0.0.1:8085"}
NODES = EU | US
READY_SECONDS = 20
# Compose as a program of its own, or else as the plugin of `docker`.
COMMAND = ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]


async def compose(*arguments, **variables):
    """Runs Compose on the cluster, with further variables for its files."""
    return await run(*COMMAND, "--project-name", PROJECT, "--file", ROOT / "docker-compose.cluster.yml", *arguments,
                     env=os.environ | {"SUBNET": SUBNET} | variables)


async def execute(node, *command):
    """Runs a command in a node's container."""
    service = f"label=com.docker.compose.service={node}"
    container = await docker("ps", "--quiet", "--filter", CONTAINERS, "--filter", service)
    return await docker("exec", container.strip(), *command)


async def ready(*names):
    """Waits until these nodes take clients."""
    await asyncio.gather(*(until(lambda name=name: is_ready(NODES[name]), READY_SECONDS, f"{name} is ready")
                           for name in names))


def clients_of(region):
    """The nodes of a region, as clients on this machine reach them."""
    return fixed(*region.values())
