"""The chat's notification from end to end. Unlike Chromium, Firefox can subscribe at a push service on loopback."""

from pathlib import Path

from tests.client.firefox import TIMEOUT_SECONDS, running_firefox
from tests.harness.until import until

TEXT = "Are you awake? ☕"
SEND = """(text) => {
    document.querySelector("#text").value = text;
    document.querySelector("#send").click();
}"""
NOTIFICATIONS = """async (scope) => {
    const registration = await navigator.serviceWorker.getRegistration(scope);
    return (await registration.getNotifications()).map(({ title, body }) => [title, body]);
}"""


def notify_a_closed_page(work: Path, push_url: str, alice: str, bob: str) -> None:
    with running_firefox(work, push_url) as firefox:

        def wait_for(selector: str) -> None:
            is_there = "(selector) => document.querySelector(selector) !== null"
            until(f"the page has {selector}", lambda: firefox.evaluate(is_there, selector), TIMEOUT_SECONDS)

        def click_bell(then: str) -> None:
            firefox.evaluate("() => document.querySelector('#bell').click()")
            wait_for(f"#bell[aria-pressed={then}]")

        until("Firefox is at the push service", lambda: '"hello"' in (work / "push-service.log").read_text())
        with firefox.tab(bob):
            firefox.answer_for_notifications("granted")
            wait_for("#bell:not([hidden])")
            click_bell(then="true")
        firefox.stop_workers()

        with firefox.tab(alice):
            wait_for("#send:enabled")
            firefox.evaluate(SEND, TEXT)
            shown = until("Bob is notified", lambda: firefox.evaluate(NOTIFICATIONS, bob), TIMEOUT_SECONDS)
            assert shown == [["Alice", TEXT]], shown

        with firefox.tab(bob):
            wait_for(".bubble.received")
            wait_for("#bell[aria-pressed=true]")
            click_bell(then="false")
