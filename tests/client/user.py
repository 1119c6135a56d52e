"""A `User` of page.js, as a test sees it. Every wait has a deadline."""

from collections.abc import Callable, Sequence
from typing import Any

from playwright.sync_api import Page

from tests.harness.node import Node
from tests.harness.until import until

TIMEOUT_SECONDS = 60


class User:
    def __init__(
        self, page: Page, name: str, nodes: list[Node], is_persistent: bool = False, tokens: Sequence[str] = ()
    ) -> None:
        self._name = name
        urls = [node.url for node in nodes]
        self._user = page.evaluate_handle("(values) => new User(...values)", [name, urls, is_persistent, list(tokens)])

    def evaluate(self, function: str) -> Any:
        return self._user.evaluate(function)

    def read(self, member: str) -> Any:
        return self.evaluate(f"(user) => user.{member}")

    def reaches(self, seconds: float = TIMEOUT_SECONDS, **wanted: object) -> dict[str, Any]:
        """Waits until the client's state has these members, and returns all of it."""
        self._until(f"has the state {wanted}", lambda: wanted.items() <= self.read("client.state").items(), seconds)
        return dict(self.read("client.state"))

    def put_into_outbox(self, to: str, *texts: str) -> None:
        """Returns when the client's store has all texts."""
        self._user.evaluate("(user, values) => void user.send(...values)", [to, list(texts)])
        self._until("has saved the messages", lambda: self.read("saved") >= len(texts))

    def send(self, to: str, *texts: str) -> None:
        """Returns when the relay has stored all texts."""
        self._user.evaluate("(user, values) => user.send(...values)", [to, list(texts), TIMEOUT_SECONDS * 1000])

    def has_received(self, *texts: str) -> None:
        """Waits for so many messages, which must be these, in this order."""
        self._until(f"gets {texts}", lambda: self.read("received.length") >= len(texts))
        received = tuple(message["text"] for message in self.read("received"))
        assert received == texts, f"{self._name} got {received} instead of {texts}"

    def close(self) -> None:
        self._user.evaluate("(user) => user.client.close()")

    def _until(self, what: str, condition: Callable[[], bool], seconds: float = TIMEOUT_SECONDS) -> None:
        try:
            until(f"{self._name} {what}", condition, seconds)
        except TimeoutError as error:
            raise TimeoutError(f"{error}; states: {self.read('states')}; got: {self.read('received')}") from None
