"""The calls of DCP by plain HTTP. Each has a connection of its own, and raises `OSError` if that fails."""

import json
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Any, NamedTuple

from tests.nemesis.testbed.node import CLIENT_PORT, Node

# This is longer than a poll or a node's search for a vault.
CALL_SECONDS = 20


class Reply(NamedTuple):
    status: int
    body: dict[str, Any]

    @property
    def code(self) -> str:
        """The code of the error."""
        return str(self.body["error"]["code"])


def call(node: Node, path: str, body: object = None) -> Reply:
    """Posts the body, or gets the path if there is none."""
    with closing(HTTPConnection(node.ip, CLIENT_PORT, CALL_SECONDS)) as connection:
        try:
            if body is None:
                connection.request("GET", path)
            else:
                connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            reply = connection.getresponse()
            return Reply(reply.status, json.loads(reply.read()))
        except HTTPException as error:
            raise ConnectionError(error) from error
