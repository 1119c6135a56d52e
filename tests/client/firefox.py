"""Debian's Firefox, driven through its own protocol, Marionette. Playwright drives only a patched Firefox."""

import json
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.harness.process import Process
from tests.harness.tools import installed
from tests.harness.until import until

TIMEOUT_SECONDS = 120
STOP_WORKERS = """async () => {
    const manager = Cc["@mozilla.org/serviceworkers/manager;1"].getService(Ci.nsIServiceWorkerManager);
    const registrations = [...manager.getAllRegistrations().enumerate(Ci.nsIServiceWorkerRegistrationInfo)];
    for (const { activeWorker } of registrations) await activeWorker.terminateWorker();
}"""


class Firefox:
    def __init__(self, marionette: socket.socket) -> None:
        self._socket = marionette
        self._reader = marionette.makefile("rb")
        self._read()  # This is the greeting.
        self._ask("WebDriver:NewSession", timeouts={"script": TIMEOUT_SECONDS * 1000})

    @contextmanager
    def tab(self, url: str) -> Iterator[None]:
        """Opens a tab for `evaluate`, and closes it when the `with` block ends."""
        blank = self._ask("WebDriver:GetWindowHandle")["value"]
        self._ask("WebDriver:SwitchToWindow", handle=self._ask("WebDriver:NewWindow", type="tab")["handle"])
        self._ask("WebDriver:Navigate", url=url)
        yield
        self._ask("WebDriver:CloseWindow")
        self._ask("WebDriver:SwitchToWindow", handle=blank)

    def evaluate(self, function: str, *arguments: object) -> Any:
        """Calls the function in the tab, and awaits its result."""
        script = f"return ({function})(...arguments)"
        return self._ask("WebDriver:ExecuteScript", script=script, args=arguments)["value"]

    def answer_for_notifications(self, state: str) -> None:
        """Gives the user's answer, "granted" or "denied", for the tab's origin."""
        self._ask("WebDriver:SetPermission", descriptor={"name": "notifications"}, state=state)

    def stop_workers(self) -> None:
        """Ends all service workers, as Firefox does by itself when they have been idle for 30 seconds."""
        self._ask("Marionette:SetContext", value="chrome")
        self.evaluate(STOP_WORKERS)
        self._ask("Marionette:SetContext", value="content")

    def _ask(self, command: str, **parameters: object) -> Any:
        # The numbers say that this is a command, and give it an id. One is enough, because commands never overlap.
        message = json.dumps([0, 1, command, parameters]).encode()
        self._socket.sendall(b"%d:%b" % (len(message), message))
        _, _, error, result = self._read()
        assert not error, f"{command} failed: {error['message']}"
        return result

    def _read(self) -> Any:
        length = b""
        while (byte := self._reader.read(1)) != b":":
            assert byte, "Firefox has closed the connection"
            length += byte
        return json.loads(self._reader.read(int(length)))


@contextmanager
def running_firefox(folder: Path, push_url: str) -> Iterator[Firefox]:
    """A Firefox with a new profile, whose push service is at `push_url`."""
    profile = folder / "firefox"
    profile.mkdir()
    command: list[str | Path] = [installed("firefox-esr"), "--headless", "--marionette", "--remote-allow-system-access"]
    environment = {"PATH": os.environ["PATH"], "HOME": str(profile)}
    with socket.socket() as dead_proxy:
        dead_proxy.bind(("127.0.0.1", 0))
        _write_preferences(profile, push_url, dead_proxy.getsockname()[1])
        with Process("Firefox", [*command, "--profile", profile], folder / "firefox.log", environment):
            port = until("Firefox listens", (profile / "MarionetteActivePort").read_text, TIMEOUT_SECONDS)
            with socket.create_connection(("127.0.0.1", int(port)), TIMEOUT_SECONDS) as marionette:
                yield Firefox(marionette)


def _write_preferences(profile: Path, push_url: str, proxy_port: int) -> None:
    preferences = {
        "marionette.port": 0,
        "dom.push.serverURL": push_url,
        "dom.push.testing.allowInsecureServerURL": True,
        "dom.push.connection.enabled": True,
        # Firefox calls its makers by itself. All but loopback goes to a proxy that refuses each connection.
        "network.proxy.type": 1,
        "network.proxy.http": "127.0.0.1",
        "network.proxy.http_port": proxy_port,
        "network.proxy.ssl": "127.0.0.1",
        "network.proxy.ssl_port": proxy_port,
        "network.proxy.allow_bypass": False,
        "network.proxy.failover_direct": False,
        "network.dns.disabled": True,
        # Notifications stay off the desktop of whoever runs the test.
        "alerts.useSystemBackend": False,
    }
    lines = (f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in preferences.items())
    (profile / "user.js").write_text("".join(lines))
