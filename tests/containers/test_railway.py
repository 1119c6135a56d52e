"""The image for Railway."""



from tests.containers.compose import READY_SECONDS
from tests.containers.engine import docker, run, start
from tests.containers.nodes import fixed
from tests.containers.vauchi import Client
from tests.harness import loopback
from tests.harness.tools import ROOT
from tests.harness.until import until


async def test_it_serves_at_the_port_of_the_platform_with_a_volume_of_root():
    run(ROOT / "scripts/image.sh", "--railway")
    node = start("--env-file", ROOT / "deploy/railway.env", "--env", "PORT=3000", "--publish", "127.0.0.1::3000",
                 "--volume", "/data", "waystation:railway")
    address = docker("port", node, "3000").strip()
    until("the node is ready", lambda: loopback.get(address, "/ready") is not None, READY_SECONDS)
    recipient = Client(fixed(address))
    assert await Client(fixed(address)).store(recipient.mailbox, b"hello") == "Stored"
    assert not await recipient.read([b"hello"], 10), "the blob was not delivered"
