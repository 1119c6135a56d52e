import subprocess

import pytest

from tests.harness.node import Node


@pytest.fixture
def carry_message(tmp_path):
    """A function that sends a message with a small client through a relay."""

    def carry(relay, client):
        node = Node("node", "here", tmp_path)

        def run(*arguments, text=""):
            command, settings = [client, *arguments], {"WAYSTATION_URL": node.url}
            return subprocess.check_output(command, cwd=tmp_path, env=settings, input=text, text=True, timeout=60).strip()

        with node.start(relay, {}) as process:
            node.wait_until_ready(process)
            run("send", "--key=alice.key", run("id", "--key=bob.key"), text="Hello, Bob")
            assert run("receive", "--key=bob.key") == "Hello, Bob"
        assert client.stat().st_size < relay.stat().st_size / 2, "the client is not small"

    return carry
