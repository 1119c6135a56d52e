"""Runs exchange.js in a page with IndexedDB, and prints its events until the input is closed.

Its argument is the plan.
"""

import json
import select
import sys

from tests.client.website import LIBRARY_PAGE, serving
from tests.console.browser import tab
from tests.harness.tools import ROOT

POLL_SECONDS = 0.2
START = """async (plan) => {
    const { exchange } = await import("/tests/nemesis/clients/library/exchange.js");
    window.lines = [];
    window.client = exchange(plan, library.indexedDbStore, (line) => lines.push(line + "\\n"));
}"""


def main() -> None:
    uncaught: list[Exception] = []
    with serving(ROOT) as site, tab() as page:
        page.on("pageerror", lambda error: uncaught.append(error))
        page.goto(site + LIBRARY_PAGE)
        page.evaluate(START, json.loads(sys.argv[1]))
        is_over = False
        while not is_over:
            if is_over := bool(select.select([sys.stdin], [], [], POLL_SECONDS)[0]):
                page.evaluate("(hasStalled) => client.close(hasStalled)", sys.stdin.read() == "stalled")
            print(page.evaluate("lines.splice(0).join('')"), end="", flush=True)
    if uncaught:
        sys.exit(f"the page has uncaught errors: {uncaught}")


if __name__ == "__main__":
    main()
