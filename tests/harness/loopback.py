"""HTTP to programs on this machine, whatever proxy the environment names for others."""

import urllib.request

TIMEOUT_SECONDS = 10
_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def get(address: str, path: str) -> bytes:
    """The body at this path; a status that is no success raises `urllib.error.HTTPError`."""
    with _OPENER.open(f"http://{address}{path}", timeout=TIMEOUT_SECONDS) as answer:
        return bytes(answer.read())
