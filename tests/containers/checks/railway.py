"""Railway's image serves clients at the port that the platform names, with a volume that belongs to root."""

from compose import READY_SECONDS, ROOT
from engine import LABEL, docker
from http_status import is_ready
from nodes import fixed
from until import until
from vauchi import Client


async def check() -> str:
    name = "as-on-railway"
    await docker("run", "--detach", "--label", LABEL, "--name", name, "--env-file", ROOT / "deploy/railway.env",
                 "--env", "PORT=3000", "--publish", "127.0.0.1::3000", "--volume", "/data", "waystation:railway")
    address = (await docker("port", name, "3000")).strip()
    await until(lambda: is_ready(address), READY_SECONDS, "the node is ready")
    recipient = Client(fixed(address))
    assert await Client(fixed(address)).store(recipient.mailbox, b"hello") == "Stored"
    assert not await recipient.read([b"hello"], 10), "the blob was not delivered"
    return "a blob was stored and delivered"
