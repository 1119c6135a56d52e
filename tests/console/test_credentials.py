"""The page of a node whose admin port has TLS and a token."""

import secrets
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.console.browser import tab
from tests.console.cluster import Cluster
from tests.harness.certificates import Authority
from tests.harness.node import Node


class LockedNode(Cluster):
    def __init__(self, binary: Path, folder: Path, running: ExitStack) -> None:
        super().__init__(binary, folder, 1, running)
        self.authority = Authority(folder)
        self.token = folder / "token"
        self.token.write_text(secrets.token_hex(16))

    def settings(self, _node: Node) -> dict[str, str]:
        certificate, key = self.authority.issue("admin", "IP:127.0.0.1")
        files = {"RELAY_ADMIN_TLS_CERT": certificate, "RELAY_ADMIN_TLS_KEY": key, "RELAY_ADMIN_TOKEN_FILE": self.token}
        return {name: str(file) for name, file in files.items()} | {"RELAY_STORAGE_BACKEND": "memory"}


@pytest.fixture(scope="module")
def cluster(binary, module_path):
    with ExitStack() as running:
        cluster = LockedNode(binary, module_path, running)
        cluster.start(cluster.nodes[0])
        yield cluster


def test_the_page_names_what_is_missing_until_the_node_accepts_the_console(cluster, tmp_path):
    token, trust = tmp_path / "token", ["--ca", str(cluster.authority.certificate)]
    token.write_text(secrets.token_hex(16))
    with tab() as page:
        for options, notice in (([], "cannot connect to the node"), (trust, "The node asks for a token")):
            with cluster.start_console(*options):
                page.goto(f"http://{cluster.console_address}/")
                expect(page.get_by_role("alert")).to_contain_text(notice)
        with cluster.start_console(*trust, "--token-file", str(token)):
            page.reload()
            expect(page.get_by_role("alert")).to_contain_text("The node has refused the token")
            expect(page.get_by_role("alert")).to_contain_text("--token-file")
            expect(page.get_by_role("alert")).not_to_contain_text("comes back by itself")
            token.write_text(cluster.token.read_text())
            expect(page.locator(".node .state")).to_have_text("serving")
            expect(page.get_by_role("alert")).to_have_count(0)
