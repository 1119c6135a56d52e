"""A machine with a clean Debian and a running systemd, in a container that reaches nothing outside."""

import itertools
import os
import platform
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.harness.tools import ROOT
from tests.harness.until import until

START_TIMEOUT_SECS = 60
STOP_TIMEOUT_SECS = 30
COMMAND_TIMEOUT_SECS = 120
SETTINGS = "/etc/waystation/waystation.toml"


def clean_debian(*further: str) -> Path:
    """The folder of a Debian of this machine's release, so with the same libraries. It is fetched once."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "waystation")
    root = cache / "-".join(["debian", platform.freedesktop_os_release()["VERSION_CODENAME"], *further])
    if not root.is_dir():
        new = Path(tempfile.mkdtemp(prefix="debian.", dir=cache))
        packages = ["systemd", "systemd-sysv", "libstdc++6", *further]
        subprocess.run([ROOT / "scripts/tools/debian.sh", new, *packages], check=True)
        new.chmod(0o755)
        new.rename(root)
    return root


class Machine:
    """Boots from a folder that it leaves as it is: what changes is kept in memory until the machine stops."""

    _numbers = itertools.count(1)

    def __init__(self, root: Path, shared: list[Path]) -> None:
        command = ["systemd-nspawn", f"--directory={root}", "--volatile=overlay", "--boot", "--private-network"]
        command += [f"--machine=waystation-{os.getpid()}-{next(self._numbers)}", "--console=pipe", "--register=no"]
        command += [f"--bind-ro={folder}" for folder in shared]
        if not os.path.isdir("/run/systemd/system"):
            command.append("--keep-unit")
        with tempfile.TemporaryFile("w+") as console:
            self._container = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=console, stderr=console, start_new_session=True
            )
            try:
                until("the machine has booted", self._has_booted, START_TIMEOUT_SECS)
            except (AssertionError, TimeoutError) as late:
                self.stop()
                console.seek(0)
                raise AssertionError(console.read()) from late

    def run(self, *command: str | Path, stdin: str = "") -> str:
        """Runs a command on the machine, which must succeed, and returns what it prints."""
        done = self._attempt(*command, stdin=stdin)
        if done.returncode != 0:
            raise AssertionError(f"{' '.join(map(str, command))}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
        return done.stdout

    def succeeds(self, *command: str) -> bool:
        return self._attempt(*command).returncode == 0

    def await_relay(self) -> None:
        """Waits until the relay takes clients."""
        try:
            until("the relay is ready", lambda: self.succeeds("waystation", "health", "--ready"))
        except TimeoutError as late:
            raise AssertionError(self.run("journalctl", "--unit=waystation")) from late

    def configure(self, settings: str) -> None:
        """Restarts the service with these settings."""
        self.write(SETTINGS, settings)
        self.run("systemctl", "restart", "waystation")

    def write(self, path: str, text: str) -> None:
        self.run("install", "-D", "--mode=0600", "/dev/stdin", path, stdin=text)

    def get(self, url: str) -> str:
        """Reads a URL on the machine's own loopback. The machine has no program for that, so one from outside enters its network."""
        program = f"import urllib.request; print(urllib.request.urlopen({url!r}, timeout=10).read().decode())"
        enter = ["nsenter", f"--target={self._init()}", "--net", sys.executable, "-c", program]
        return subprocess.run(enter, capture_output=True, text=True, check=True, timeout=COMMAND_TIMEOUT_SECS).stdout

    def connect(self, other: "Machine") -> list[str]:
        """Lays a cable between two machines, and returns their addresses on it."""
        addresses = ["10.99.0.1", "10.99.0.2"]
        cable = [["name", "cable", "netns", self._init()], ["name", "cable", "netns", other._init()]]
        subprocess.run(["ip", "link", "add", *cable[0], "type", "veth", "peer", *cable[1]], check=True)
        for machine, address in zip([self, other], addresses):
            enter = ["nsenter", f"--target={machine._init()}", "--net", "ip"]
            subprocess.run([*enter, "address", "add", f"{address}/24", "dev", "cable"], check=True)
            subprocess.run([*enter, "link", "set", "cable", "up"], check=True)
        return addresses

    def stop(self) -> None:
        self._container.terminate()
        try:
            self._container.wait(STOP_TIMEOUT_SECS)
        except subprocess.TimeoutExpired:
            self._container.kill()
            self._container.wait()

    def _has_booted(self) -> bool:
        assert self._container.poll() is None, "the container has ended"
        return self._attempt("systemctl", "is-system-running").stdout == "running\n"

    def _attempt(self, *command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
        enter = ["nsenter", f"--target={self._init()}", "--all", "--root", "--wd", "env", "--ignore-environment"]
        enter += ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]
        return subprocess.run(
            [*enter, *command], input=stdin, check=False, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_SECS
        )

    def _init(self) -> str:
        """The process id of the machine's systemd, as it is known outside; 0, which no command can enter, before the start."""
        with open(f"/proc/{self._container.pid}/task/{self._container.pid}/children") as children:
            return (children.read().split() or ["0"])[0]
