"""Shows that an orderly stop excuses no failed request, and that a real failure does."""

import pytest

from tests.nemesis.checks.requests import FAILED_IN_ORDER, TWICE, UNKNOWN, UNKNOWN_IN_ORDER
from tests.nemesis.histories import Cluster


def stopped(said, is_busy=False, travels=False):
    """A node drains from second 50 to 55, and a request of second 51 ends like this at second 69."""
    history = Cluster()
    history.fault("drain", 50, 55)
    if is_busy:
        history.note(0, "busy-vaults")
    history.note(51, "request", id="r1", name="vault", node="n1", opened=51, travels=travels)
    history.note(69, "outcome" if said else "unanswered", id="r1", said=said)
    return history


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_drain_excuses_no_unknown_outcome_but_a_crash_does(is_busy):
    history = stopped(UNKNOWN, is_busy)
    history.expect(UNKNOWN_IN_ORDER)
    history.fault("leave", 56, 58)
    history.expect(UNKNOWN_IN_ORDER)
    history.fault("kill", 60, 62)
    history.expect()


def test_a_vault_that_travels_may_lose_a_request_itself():
    stopped(UNKNOWN, travels=True).expect()


@pytest.mark.parametrize(
    ("said", "titles"),
    [
        ("owner n2 r1", []),
        ("RELAY_VAULT_NOT_CONNECTED", [FAILED_IN_ORDER]),
        ("RELAY_UNAVAILABLE", [FAILED_IN_ORDER]),
        (None, ["request without outcome/fault"]),
    ],
)
def test_a_busy_vault_answers_every_request_in_a_drain(said, titles):
    stopped(said, is_busy=True).expect(*titles)


def test_a_request_that_was_sent_again_after_a_cut_reaches_its_vault_once():
    history = stopped("owner n2 r1", is_busy=True)
    history.note(52, "cut", id="r1", node="n1")
    for time, node in ((53, "n2"), (54, "n3")):
        history.note(time, "asked", id="r1", action="sign", name="vault", node=node, deduplicates=False)
    history.expect(TWICE)
