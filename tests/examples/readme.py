"""Reads the code blocks of a Markdown page, and types them into a shell.

Each `sh` block is typed and must succeed. Each line of a `text` block must appear in the output of its section, where
`…` stands for any text. Blocks in other languages are only shown to the reader.
"""

import os
import re
import signal
import subprocess
import textwrap
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.harness.terminal import watched
from tests.harness.until import until

TIMEOUT_SECONDS = 120
HEADING_OR_BLOCK = re.compile(r"^## ([^\n]*)|^ *```(\w*)[^\n]*\n(.*?)^ *```", re.MULTILINE | re.DOTALL)


def sections(page: Path) -> dict[str, list[tuple[str, str]]]:
    """The language and the text of the `sh` and `text` blocks, by their `##` heading. The introduction's is empty."""
    blocks: dict[str, list[tuple[str, str]]] = {}
    current = ""
    for heading, language, text in HEADING_OR_BLOCK.findall(page.read_text(encoding="utf-8")):
        current = heading or current
        if language in ("sh", "text"):
            blocks.setdefault(current, []).append((language, textwrap.dedent(text)))
    return blocks


class Shell:
    """One Bash. Its output, and that of its jobs, is in a file."""

    def __init__(self, bash: subprocess.Popen[str], output: Path, page: Path, timeout: float) -> None:
        self._bash = bash
        self._output = output
        self._start = 0
        self._timeout = timeout
        self.untyped = sections(page)

    def follow(self, heading: str) -> None:
        """Types the commands below a heading, and waits for the output that is shown there."""
        self._start = len(self.all_output())
        for language, text in self.untyped.pop(heading):
            if language == "sh":
                self.type(text)
            else:
                for line, times in Counter(text.splitlines()).items():
                    self.expect(line, times)

    def type(self, commands: str) -> None:
        """Returns when the commands have ended. Raises an error if one has failed."""
        done = f"typed {os.urandom(8).hex()}"
        assert self._bash.stdin
        self._bash.stdin.write(f"{{\n{watched(commands)}\n}} </dev/null\necho {done} $?\n")
        self._bash.stdin.flush()
        [ended] = self.expect(f"…{done} …", seconds=self._timeout)
        assert ended.endswith(" 0"), f"one of these has failed:\n{commands}"

    def expect(self, line: str, times: int = 1, seconds: float = TIMEOUT_SECONDS) -> list[str]:
        """Waits for such lines in the output of this section, and returns them. `…` stands for any text."""
        pattern = re.compile("^" + ".*".join(map(re.escape, line.split("…"))) + "$", re.MULTILINE)

        def printed() -> list[str]:
            assert self._bash.poll() is None, "the shell has exited"
            lines = pattern.findall(self.all_output()[self._start :])
            return lines if len(lines) >= times else []

        return until(f"the shell prints `{line}`", printed, seconds)

    def all_output(self) -> str:
        return self._output.read_text(encoding="utf-8", errors="replace")


@contextmanager
def running_shell(
    page: Path,
    directory: Path,
    output: Path,
    environment: Mapping[str, str],
    timeout: float = TIMEOUT_SECONDS,
    prefix: Sequence[Path] = (),
) -> Iterator[Shell]:
    """A shell in `directory`, under the command in `prefix`. It ends with the `with` block, and so do its jobs."""
    command: list[str | Path] = [*prefix, "bash"]
    with output.open("ab") as file:
        streams: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": file, "stderr": file}
        bash = subprocess.Popen(command, cwd=directory, env=environment, text=True, process_group=0, **streams)
    try:
        yield Shell(bash, output, page, timeout)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(bash.pid, signal.SIGKILL)
        bash.wait()
