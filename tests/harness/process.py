"""A process that ends with the block that started it."""

import os
import subprocess
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Self

STOP_SECONDS = 10
# Of its log, in an error.
SHOWN_LINES = 20


class Process:
    """A program that runs in the background and logs to a file. Leaving the `with` block ends it."""

    def __init__(
        self, name: str, command: list[str | Path], log: Path, environment: Mapping[str, str] | None = None
    ) -> None:
        self._name = name
        self._log = log
        with log.open("wb") as output:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, env=environment
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def exit_code(self) -> int | None:
        """None while the process runs."""
        return self._process.poll()

    def signal(self, number: int) -> None:
        self._process.send_signal(number)

    def stop(self, seconds: float = STOP_SECONDS) -> int:
        """Asks the process to end, kills it if that takes too long, and returns its exit code."""
        self._process.terminate()
        try:
            self._process.wait(seconds)
        except subprocess.TimeoutExpired:
            self._process.kill()
        return self._process.wait()

    def check_runs(self) -> None:
        """Raises an error with the end of the log if the process has ended."""
        if (code := self._process.poll()) is not None:
            raise RuntimeError(f"{self._name} ended with {code}:\n{self._last_lines()}")

    def kill(self) -> None:
        """Ends the process as a power failure would."""
        self._process.kill()
        self._process.wait()

    def finish(self, seconds: float, codes: tuple[int, ...] = (0,)) -> None:
        """Waits until the process has done its work; raises an error if it ends with another code or takes longer."""
        if (code := self._process.wait(seconds)) not in codes:
            raise RuntimeError(f"{self._name} ended with {code}:\n{self._last_lines()}")

    def _last_lines(self) -> str:
        return "\n".join(self._log.read_text(errors="replace").splitlines()[-SHOWN_LINES:])


def in_control_group(group: Path) -> list[str]:
    """Returns the start of a command that runs in this control group."""
    return ["sh", "-ec", 'echo $$ >"$0"; exec "$@"', str(group / "cgroup.procs")]


@contextmanager
def cpu_group(name: str) -> Iterator[Path]:
    """Yields a new control group for CPU time, of cgroup v1 or v2. Its processes must end before the block does."""
    top = Path("/sys/fs/cgroup")
    if is_v2 := (top / "cgroup.subtree_control").exists():
        (top / "cgroup.subtree_control").write_text("+cpu")
    group = (top if is_v2 else top / "cpu") / f"waystation-{name}-{os.getpid()}"
    group.mkdir()
    try:
        yield group
    finally:
        group.rmdir()


def limit_cpu(group: Path, millicores: int) -> None:
    """Grants a group its time in periods of 100 ms, which is the default of the kernel and of Kubernetes."""
    (group / ("cpu.max" if (group / "cpu.max").exists() else "cpu.cfs_quota_us")).write_text(str(millicores * 100))


def cpu_seconds(process_ids: Iterable[int]) -> float:
    """Returns the CPU time of all threads of these processes. Linux derives a clock's id from the process id."""
    return sum(time.clock_gettime(~process << 3 | 2) for process in process_ids)
