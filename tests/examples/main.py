"""Types the commands of examples/README.md, and uses its pages in Chromium: `make examples`.

usage: main.py DIRECTORY   which has copies of examples/, with its libraries, and of clients/, proto/, scripts/ and
                           the Makefile

Run it in a network of its own, in which nobody else has the README's ports.
"""

import shutil
import signal
import sys
from pathlib import Path

import chat
import frames
import loopback
import refusals
import tokens
from browser import TIMEOUT_SECONDS, Browser, running_browser
from readme import ROOT, Shell, bare_environment, running_shell
from report import Report
from until import until

README = ROOT / "examples/README.md"
NODES = ["ws://127.0.0.1:8081", "ws://127.0.0.1:8082"]
MAX_LINES = 79
# Of each log, after a failure.
LOG_LINES = 60


def main() -> int:
    work = Path(sys.argv[1])
    # By default the signal would end this process and leave those that it has started.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    report = Report()
    logs: dict[str, str] = {}
    with report.check("each client to paste is short"):
        files = [file for pattern in ("[!.]*/*.py", "[!.]*/*.js") for file in README.parent.glob(pattern)]
        files = [file for file in files if file.parent.name not in ("chat", "node_modules")]
        assert not [file for file in files if len(file.read_bytes().splitlines()) > MAX_LINES]
    with report.check("the Python client waits as long as it is told, and gives the reason of a refusal"):
        refusals.fill_a_mailbox(work)
    with (
        report.check("two nodes start, and stop"),
        running_shell(README, work / "examples", bare_environment(work)) as shell,
    ):
        try:
            [(_, start)] = shell.untyped["Start two nodes"]
            shell.follow("Start two nodes")
            _use_nodes(report, shell, work)
            with report.check("the libp2p peer stays connected until its node restarts, and is then reached again"):
                _restart_first_node(shell, start)
        finally:
            logs = {log.name: log.read_text(errors="replace") for log in sorted(work.glob("tmp.*/*.log"))}
            logs["shell"] = shell.all_output()
        shell.follow("Stop")
        assert list(shell.untyped) == ["Install the libraries"], f"not typed: {list(shell.untyped)}"
    if report.failed:
        for name, log in logs.items():
            print(f"--- {name}", *log.splitlines()[-LOG_LINES:], sep="\n")
    tokens.check(report, work)
    chat.check(report, work)
    print(report)
    return 1 if report.failed else 0


def _use_nodes(report: Report, shell: Shell, work: Path) -> None:
    on_mailboxes = ("A mailbox", "A shared document", "A group with forward secrecy")
    on_peers = ("Two libp2p peers", "A message for an offline peer")
    for heading in (*on_mailboxes, "A vault and its agent", *on_peers, "A call", "An admin call"):
        with report.check(f"the commands of '{heading}' print what is shown"):
            shell.follow(heading)
    with report.check("both mailbox clients have proven their keys, and show no forged message"):
        _forge(shell)
    with report.check("Python takes the key of `waystation id`, reads a group's message, and leaves a file"):
        _leave_a_file(shell)
    with report.check("the page on mailboxes has every frame, as the nodes send it"):
        assert not frames.missing_types(), frames.missing_types()
        frames.play(NODES)
    chromium = shutil.which("chromium")
    assert chromium, "Chromium is missing"
    pages = [line for line in shell.all_output().splitlines() if line.startswith("http://127.0.0.1:8000/")]
    until("the web server answers", lambda: loopback.get("127.0.0.1:8000", "/"))
    with running_browser(chromium, work) as browser:
        with report.check("a node's own page has its address"), browser.open("http://127.0.0.1:8081/") as page:
            page.shows("dl", NODES[0])
        with report.check("a browser and Python write to each other"):
            _write(browser, shell, pages[0])
        with report.check("two windows call each other through the TURN servers of both nodes"):
            _call(browser, pages[1], pages[2])


def _restart_first_node(shell: Shell, start: str) -> None:
    assert "Lost the relay" not in shell.all_output(), "the peer has lost its connection to a running node"
    shell.type("kill %1; wait %1")
    shell.expect("…Lost the relay …")
    shell.type(start[start.index("for n in 1 2") :].replace("for n in 1 2", "for n in 1"))
    shell.type('until node circuit/peer.js $(address 2) $(cat $tmp/peer.id) "Welcome back"; do sleep 1; done')
    shell.expect("Welcome back to you too, …")


def _forge(shell: Shell) -> None:
    shell.type("for n in 1 2; do waystation admin --addr 127.0.0.1:909$n sessions; done; echo ids $alice $bob")
    shell.expect("mailbox-… yes …", times=2)
    _, alice, bob = shell.expect("ids …")[0].split()
    frames.forge(NODES[0], sender=alice, recipient=bob)
    frames.forge(NODES[1], sender=bob, recipient=alice)
    shell.expect("…Dropped a message that does not decrypt.…")
    shell.expect("…Left a blob in the mailbox that this client cannot read…")


def _leave_a_file(shell: Shell) -> None:
    shell.type('carol=$(waystation id --key $tmp/carol.key) send="waystation send --url $one --key $tmp/dave.key"')
    shell.type("head -c 600000 /dev/zero | $send $carol; printf 'To both' | $send $carol $bob")
    shell.expect('…: "To both"')
    shell.type("python mailbox/client.py $tmp/carol.key $one &")
    shell.expect("Left a blob…it is a chunk of a file", times=2)
    shell.expect('…: "To both"')
    shell.type("kill $!; echo size $(waystation receive --url $one --key $tmp/carol.key | head -c 600000 | wc -c)")
    shell.expect("size 600000")


def _write(browser: Browser, shell: Shell, url: str) -> None:
    with browser.open(url) as page:
        me = page.shows("#me")
        page.shows("#state", "connected")
        page.submit(text="Grüße from a browser")
        page.shows("#log", "Stored")
        shell.expect(f'{me[:8]}: "Grüße from a browser"')
        shell.type(f"python mailbox/client.py $tmp/alice.key $one {me} '<b>Grüße</b> from Python'")
        page.shows("#log", "<b>Grüße</b> from Python")


def _call(browser: Browser, first: str, second: str) -> None:
    with browser.open(first) as caller, browser.open(second) as callee:
        caller.shows("#me")
        caller.submit(to=callee.shows("#me"))
        callee.shows("#log", "Hello through turn:127.0.0.1")
        caller.shows("#log", "Hello through turn:127.0.0.2")
        width = "document.querySelector('video').videoWidth"
        until("both have a picture", lambda: caller.evaluate(width) and callee.evaluate(width), TIMEOUT_SECONDS)


if __name__ == "__main__":
    sys.exit(main())
