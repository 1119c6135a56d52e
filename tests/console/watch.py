"""The console's page, as a test sees it."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.request import ProxyHandler, build_opener

from playwright.sync_api import Locator, Page, Route, expect

from tests.console.cluster import Cluster
from tests.harness.node import Node
from tests.harness.process import Process

PHONE = {"width": 360, "height": 740}
SIZE = r"[\d.]+ [KMGT]iB"

# Any valid public key will do, so this is the base point of Ed25519.
RECIPIENT = "58" + "66" * 31

# Whether a text is on one line, and within its box.
IS_WHOLE = """(name) => {
    const range = document.createRange();
    range.selectNodeContents(name);
    const [text, box] = [range.getBoundingClientRect(), name.parentElement.getBoundingClientRect()];
    return range.getClientRects().length === 1 && text.right <= box.right;
}"""


def post(node: Node, body: bytes) -> None:
    """Stores a blob. Its sender has no key, and so is known by its address."""
    url = f"http://{node.addresses['LISTEN']}/v1/mailboxes/{RECIPIENT}"
    build_opener(ProxyHandler({})).open(url, body, timeout=30).close()


@contextmanager
def edited(page: Page, edit: Callable[[dict[str, Any]], None]) -> Iterator[None]:
    """Changes each reading on its way to the page, for clusters that would be too large or too old to start here."""

    def answer(route: Route) -> None:
        reading = route.fetch().json()
        edit(reading["cluster"])
        route.fulfill(json=reading)

    page.route("**/api/cluster*", answer)
    try:
        yield
    finally:
        page.unroute_all(behavior="wait")


class Watch:
    """The page of a cluster's console, and all that went wrong in it."""

    def __init__(self, cluster: Cluster, page: Page) -> None:
        self.cluster = cluster
        self.page = page
        self.console = cluster.start_console()
        self.url = f"http://{cluster.console_address}/"
        self.errors: list[str] = []
        page.on("console", lambda message: self.errors.append(f"{message.type}: {message.text}"))
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("request", lambda sent: sent.url.startswith(self.url) or self.errors.append(f"loaded {sent.url}"))
        page.goto(self.url)

    def node(self, node: Node) -> Locator:
        return self.page.locator(f'.node[data-id="{node.name}"]')

    def all_serve(self) -> None:
        expect(self.page.locator(".node .state")).to_have_text(["serving"] * 3)
        expect(self.page.locator("#link-summary")).to_have_text("3 links up")

    def admin(self, node: Node, *arguments: str) -> None:
        self.cluster.run("admin", "--addr", node.addresses["ADMIN"], *arguments).finish(60)

    def send_blobs(self, node: Node) -> Process:
        light = ["--clients", "1", "--mailboxes", "1000", "--in-flight", "1", "--seconds", "300"]
        return self.cluster.run("bench", "mailbox", "--url", node.url, *light)

    def fact(self, term: str) -> Locator:
        return self.page.locator("#facts > div", has=self.page.get_by_text(term, exact=True)).locator("dd")

    @contextmanager
    def panel(self, node: Node) -> Iterator[None]:
        self.node(node).click()
        try:
            yield
        finally:
            self.page.keyboard.press("Escape")
