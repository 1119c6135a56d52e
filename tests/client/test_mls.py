"""The MLS example in Chromium. It needs the relay's order, because a member soon erases the keys of past epochs."""

from playwright.sync_api import JSHandle

from tests.client.user import TIMEOUT_SECONDS
from tests.client.website import bundle
from tests.harness.until import until

COMMITS = 10
# Alice has added Bob and Carol with one commit each.
FIRST_EPOCH = 2


def test_an_mls_member_who_was_away_for_ten_commits_loses_no_line(scene):
    node, carols_node = scene.start_nodes(2)
    script = bundle("mls.js", scene.folder)
    page = scene.open_tab()
    page.route("**/mls.js", lambda route: route.fulfill(path=script))
    start = "async (urls) => (await import('/mls.js')).startGroup(urls)"
    group = page.evaluate_handle(start, [node.url, node.url, carols_node.url])
    _reaches(group, "epochs()", [FIRST_EPOCH] * 3)

    scene.processes[carols_node].kill()
    said = []
    for commit in range(1, COMMITS + 1):
        for member in (0, 1):
            said.append(f"line {commit} of member {member}")
            group.evaluate("({ members }, [at, line]) => members[at].say(line)", [member, said[-1]])
            # Alice's handler must have finished with Bob's line before the commit uses her keys.
            _reaches(group, f"heard[{1 - member}].length", commit)
        group.evaluate("(group) => group.commit()")
        _reaches(group, "epochs()", [FIRST_EPOCH + commit] * 2 + [FIRST_EPOCH])

    # A handler that keeps up with the socket never has two messages to choose from, so hers waits for the backlog.
    frames = []
    page.on("websocket", lambda socket: socket.on("framereceived", lambda frame: frames.append(frame)))
    scene.start(carols_node)

    def has_backlog() -> bool:
        # Playwright hands events over only during its own calls.
        page.title()
        return b"".join(frames).count(b'"EncryptedUpdate"') >= len(said) + COMMITS

    until("the backlog has reached Carol", has_backlog, TIMEOUT_SECONDS)
    group.evaluate("(group) => group.releaseCarol()")
    _reaches(group, "epochs()", [FIRST_EPOCH + COMMITS] * 3)
    heard = group.evaluate("(group) => group.heard[2]")
    assert heard == said


def _reaches(group: JSHandle, expression: str, wanted: object) -> None:
    read = f"(group) => group.{expression}"
    until(f"{expression} is {wanted}", lambda: group.evaluate(read) == wanted, TIMEOUT_SECONDS)
