"""The MLS example in Chromium, with its own server and two nodes. Each device has a tab and its own database."""

import json
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Error, Route

from tests.client.scene import Scene
from tests.client.user import TIMEOUT_SECONDS
from tests.client.website import bundle
from tests.harness.ports import free_ports
from tests.harness.process import Process
from tests.harness.tools import ROOT
from tests.harness.until import until

PAIRS = 10
WEEK_MS = 7 * 24 * 3600 * 1000
SERVER = """
const [module, file, port] = process.argv.slice(1);
const { groupServer } = await import(module);
groupServer(file, ({ headers }) => headers.device).listen(port, "127.0.0.1", () => console.log("listening"));
"""


class Group:
    """The relay and the application's server, which the pages reach through this object."""

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        # The tests send more than an open relay takes in a minute.
        scene.settings["RELAY_RATE_LIMIT"] = "10000"
        self.nodes = scene.start_nodes(2)
        self.script = bundle("mls.js", scene.folder)
        [port], log = free_ports(1), scene.folder / "server.log"
        self.url = f"http://127.0.0.1:{port}"
        arguments: list[str | Path] = [ROOT / "examples/mls/server.js", scene.folder / "group.json", str(port)]
        scene.running.enter_context(Process("server", ["node", "--input-type=module", "-e", SERVER, *arguments], log))
        until("the server listens", lambda: "listening" in log.read_text())

    def forward(self, route: Route) -> None:
        route.fulfill(response=route.fetch(url=self.url))


class Tab:
    def __init__(self, group: Group, name: str, node: int = 0) -> None:
        self._group, self._name, self._relay = group, name, group.nodes[node].url
        self.reaches_server = True
        self._holds_commit = False
        self._held: list[Route] = []
        self.page = group.scene.open_tab()
        self.page.route("**/mls.js", lambda route: route.fulfill(path=group.script))
        self.page.route("**/group", self._request)
        # The bundle has its own copy of the library.
        self.page.route("**/page.js", lambda route: route.fulfill(content_type="text/javascript"))
        self.reload()
        self.id: str = self._member.evaluate("(member) => member.id")
        self.call("sync")

    def reload(self) -> None:
        self.page.reload()
        start = "async (values) => (await import('/mls.js')).start(...values, '/group')"
        self._member = self.page.evaluate_handle(start, [self._name, self._relay])

    def go_offline(self) -> None:
        self.page.reload()

    def call(self, method: str, *values: object) -> Any:
        return self._member.evaluate("(member, [method, values]) => member[method](...values)", [method, list(values)])

    def begin(self, method: str, *values: object) -> None:
        begin = "(member, [method, values]) => void (member.running = member[method](...values))"
        self._member.evaluate(begin, [method, list(values)])

    def finish(self) -> None:
        self._member.evaluate("async (member) => void (await member.running)")

    def begin_commit(self, method: str, *values: object) -> Route:
        """Returns the request that offers the commit, which has not reached the server."""
        self._holds_commit = True
        self.begin(method, *values)
        # Playwright hands requests over only during its own calls.
        until(f"{self._name} offers a commit", lambda: self.page.title() and self._held, TIMEOUT_SECONDS)
        return self._held.pop()

    def hears(self, *lines: str) -> None:
        """Waits for so many lines since the device's first start, which must be these, in any order."""
        until(f"{self._name} hears {lines}", lambda: len(self.call("heard")) >= len(lines), TIMEOUT_SECONDS)
        assert sorted(self.call("heard")) == sorted(lines)

    def has_failed_to_handle(self) -> None:
        failed = "(member) => member.errors.includes('handler_failed')"
        until(f"the handler of {self._name} fails", lambda: self._member.evaluate(failed), TIMEOUT_SECONDS)

    def _request(self, route: Route) -> None:
        if not self.reaches_server:
            route.abort()
        elif self._holds_commit and "entry" in json.loads(route.request.post_data or ""):
            self._holds_commit = False
            self._held.append(route)
        else:
            self._group.forward(route)


@pytest.fixture
def group(scene) -> Group:
    return Group(scene)


@pytest.fixture
def members(group) -> list[Tab]:
    """Alice, Bob and Carol, who is added while she is offline and has not come back yet."""
    alice, bob, carol = tabs = [Tab(group, "Alice"), Tab(group, "Bob", node=1), Tab(group, "Carol", node=1)]
    carol.go_offline()
    alice.call("add", bob.id)
    bob.call("add", carol.id)
    return tabs


def agreed_epoch(*tabs: Tab) -> int:
    """The tabs must be the group's devices, and all be at the same epoch."""
    views = [tab.call("sync") for tab in tabs]
    assert views == [views[0]] * len(tabs)
    assert sorted(views[0]["members"]) == sorted({tab.id for tab in tabs})
    return int(views[0]["epoch"])


def send(sender: Tab, line: str, *recipients: Tab) -> list[str]:
    """Returns the line as somebody has recorded it who knows the secrets of the mailboxes."""
    message = sender.call("write", line)
    for recipient in recipients:
        sender.call("pass", recipient.id, message)
    return [sender.id, message]


def test_an_absent_member_reads_every_line_after_simultaneous_commits_two_tabs_and_reloads(group, members):
    alice, bob, carol = members
    alices_tabs = [alice, Tab(group, "Alice", node=1)]
    first_epoch = bob.call("sync")["epoch"]
    of_alice, of_bob = [], []
    late = bob.call("write", "twenty commits late")
    for pair in range(PAIRS):
        racing = bob.call("write", f"racing {pair}")
        # Both commits are made for the same epoch before the server sees either.
        rivals = [alices_tabs[pair % 2], bob]
        offers = [tab.begin_commit("rotate") for tab in rivals]
        for offer in offers if pair % 4 < 2 else reversed(offers):
            group.forward(offer)
        for tab in rivals:
            tab.finish()

        for at, tab in enumerate(alices_tabs):
            of_alice.append(f"line {pair} of tab {at}")
            tab.begin("say", of_alice[-1])
        bob.call("say", f"line {pair} of Bob")
        for tab in (alice, carol):
            bob.call("pass", tab.id, racing)
        of_bob += [f"line {pair} of Bob", f"racing {pair}"]
        for tab in alices_tabs:
            tab.finish()
        [*alices_tabs, bob][pair % 3].reload()
    bob.call("pass", carol.id, late)

    alice.hears(*of_bob)
    bob.hears(*of_alice)
    carol.reload()
    carol.call("rotate")
    carol.hears(*of_alice, *of_bob, "twenty commits late")
    assert agreed_epoch(*alices_tabs, bob, carol) == first_epoch + 2 * PAIRS + 1


def test_a_removed_member_reads_no_later_line_until_she_is_added_again(members):
    alice, bob, carol = members
    carol.reload()
    carol.call("sync")
    carol.go_offline()
    bob.call("say", "before")
    alice.call("remove", carol.id)
    # Bob has not been told of the removal.
    assert [copy["to"] for copy in bob.call("say", "after")] == [alice.id]
    secret = send(bob, "secret", carol)

    carol.reload()
    carol.hears("before")
    assert carol.call("stolen", [secret]) == []
    assert alice.call("stolen", [secret]) == ["secret"]
    with pytest.raises(Error, match="no member"):
        carol.call("say", "still here")

    alice.call("add", carol.id)
    bob.call("say", "welcome back")
    carol.hears("before", "welcome back")
    assert carol.call("stolen", [secret]) == []


def test_a_copy_of_the_state_opens_no_line_that_the_device_has_read(group, members):
    alice, bob, carol = members
    lines = [send(bob, "in her first epoch", carol)]
    carol.reload()
    carol.hears("in her first epoch")
    lines += [send(bob, "overtaken"), send(bob, "overtaking", carol)]
    bob.call("pass", carol.id, lines[1][1])
    heard = ["in her first epoch", "overtaken", "overtaking"]
    carol.hears(*heard)

    # Her saved commit has the keys of this line, too.
    carol.begin_commit("rotate")
    lines.append(send(bob, "during her commit", carol))
    carol.reload()
    heard.append("during her commit")
    carol.hears(*heard)
    assert carol.call("stolen", lines) == []

    alice.call("rotate")
    lines += [send(alice, "in the last epoch", carol), send(alice, "unread")]
    carol.hears(*heard, "in the last epoch")
    assert carol.call("stolen", lines) == ["unread"]


def test_rotating_erases_the_key_package_and_after_a_week_the_keys_of_lines_that_never_came(group, members):
    alice, bob, _ = members
    missing = send(bob, "never sent")
    alice.call("rotate")
    alice.call("rotate")
    assert alice.call("stolen", [missing]) == ["never sent"]
    alice.page.evaluate("(ms) => { const { now } = Date; Date.now = () => now() + ms; }", WEEK_MS)
    alice.call("rotate")
    assert alice.call("stolen", [missing]) == []

    # The commit has Dave's old key package, whose secret is gone before the server sees the commit.
    dave = Tab(group, "Dave")
    offer = alice.begin_commit("add", dave.id)
    dave.call("rotate")
    group.forward(offer)
    alice.finish()
    alice.call("say", "Hello, Dave")
    dave.hears("Hello, Dave")


@pytest.mark.parametrize("fate", ["accepted", "never arrived", "lost the race"])
def test_a_crash_during_a_commit_strands_neither_its_author_nor_the_new_member(group, members, fate):
    alice, bob, carol = members
    dave = Tab(group, "Dave")
    offer = alice.begin_commit("add", dave.id)
    if fate == "accepted":
        offer.fetch(url=group.url)
    elif fate == "lost the race":
        bob.call("rotate")
    alice.reload()
    assert (dave.id in alice.call("sync")["members"]) == (fate != "lost the race")

    alice.call("add", dave.id)
    alice.call("say", "back again")
    carol.reload()
    for tab in (bob, carol, dave):
        tab.hears("back again")
    agreed_epoch(alice, bob, carol, dave)


def test_a_line_stays_at_the_relay_while_the_server_does_not_answer(members):
    alice, _, carol = members
    alice.call("say", "kept")
    carol.reaches_server = False
    carol.reload()
    carol.has_failed_to_handle()
    carol.reaches_server = True
    carol.reload()
    carol.hears("kept")


def test_all_pass_over_invalid_commits_and_forged_credentials(group, members):
    alice, bob, carol = members
    dave = Tab(group, "Dave")
    epoch = bob.call("sync")["epoch"]
    bob.call("commitDamaged")
    for victim in (dave.id, "an id that the server does not list"):
        bob.call("sync")
        bob.call("commitForgery", victim)
    for named, reason in ((dave.id, "Could not validate credential"), (bob.id, "is another's")):
        dave.call("sync")
        dave.call("publishForgery", named)
        with pytest.raises(Error, match=reason):
            alice.call("add", dave.id)

    alice.call("rotate")
    alice.call("say", "unharmed")
    carol.reload()
    for tab in (bob, carol):
        tab.hears("unharmed")
    assert agreed_epoch(alice, bob, carol) == epoch + 1


def test_a_line_that_another_sender_forwards_is_dropped_and_does_not_use_up_its_key(members):
    alice, bob, carol = members
    carol.reload()
    alice.call("sync")
    _, line = send(alice, "mine")
    for message in (line, "no MLS"):
        bob.call("pass", carol.id, message)
    bob.call("say", "last")
    carol.hears("last")
    alice.call("pass", carol.id, line)
    carol.hears("last", "mine")


def test_members_join_a_tree_with_several_unmerged_leaves_unless_it_was_altered(group, members):
    """Without tree.js, ts-mls refuses the tree that Grace gets."""
    alice, bob, carol = members
    others = [Tab(group, name) for name in ("Dave", "Erin", "Frank", "Grace")]
    dave, erin, frank, grace = others
    for tab in (dave, erin):
        alice.call("add", tab.id)
    alice.call("remove", bob.id)
    dave.call("rotate")
    alice.call("add", frank.id)
    erin.call("rotate")
    alice.call("add", grace.id)
    # The second tree passes the check of tree.js, so ts-mls must find that its hashes are wrong.
    for unmerged_leaves, reason in (([99], "wrong unmerged leaf"), ([], r"Unable to verify \w+ hash")):
        with pytest.raises(Error, match=reason):
            grace.call("joinAltered", unmerged_leaves)
    carol.reload()
    agreed_epoch(alice, carol, *others)
