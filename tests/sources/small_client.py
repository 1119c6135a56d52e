"""Sends a message with the small client through a relay: small_client.py RELAY CLIENT."""

import subprocess
import sys
import tempfile
from pathlib import Path

from node import Node
from report import Report
from until import until

MESSAGE = "Hello, Bob"


def carry_message(relay: Path, client: Path, folder: Path) -> None:
    node = Node("node", "here", folder)

    def is_ready() -> bool:
        node.check_ready()
        return True

    def run(*arguments: str, text: str = "") -> str:
        command, settings = [str(client), *arguments], {"WAYSTATION_URL": node.url}
        return subprocess.check_output(command, cwd=folder, env=settings, input=text, text=True, timeout=60).strip()

    with node.start(relay, {}):
        until("the node is ready", is_ready)
        run("send", "--key=alice.key", run("id", "--key=bob.key"), text=MESSAGE)
        assert run("receive", "--key=bob.key") == MESSAGE
    assert client.stat().st_size < relay.stat().st_size / 2, "the client is not small"


def main() -> int:
    relay, client = (Path(argument).resolve() for argument in sys.argv[1:])
    report = Report()
    with report.check("the small client carries a message"), tempfile.TemporaryDirectory() as folder:
        carry_message(relay, client, Path(folder))
    with report.check("its commands have the relay's arguments"):
        for command in "id", "send", "receive":
            whole, small = (subprocess.check_output([binary, command, "--help"]) for binary in (relay, client))
            assert whole == small, command
    with report.check("it says why it cannot run a node"):
        for arguments in [], ["serve"]:
            ended = subprocess.run([client, *arguments], capture_output=True, text=True, check=False)
            assert ended.returncode == 64 and "small client" in ended.stderr, ended
    print(report)
    return 1 if report.failed else 0


if __name__ == "__main__":
    sys.exit(main())
