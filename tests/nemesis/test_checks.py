"""Shows on small histories that each check can fail, and that it admits no more than it should."""


import pytest

from tests.nemesis.checks.nodes import listed_in
from tests.nemesis.checks.requests import RETRY_ELSEWHERE, TWICE
from tests.nemesis.clients.dcp import REFUSED
from tests.nemesis.histories import UNREAD, Cluster


@pytest.fixture
def history():
    return Cluster()


def test_a_stored_blob_must_be_delivered(history):
    history.read_to_end("once1")
    history.store(1, "n1")
    history.expect("stored blob lost")
    history.deliver(2, "n2")
    history.expect()


@pytest.mark.parametrize(("is_purged", "title"), [(False, "stored blob lost"), (True, "purge deleted a later blob")])
def test_a_blob_is_gone_only_if_a_later_visit_read_its_mailbox_to_the_end(history, is_purged, title):
    if is_purged:
        history.purge(1, "n1")
    history.store(5, "n1")
    history.read_to_end("once2")
    history.read_to_end("once1", 4.5)
    history.expect(UNREAD)
    history.read_to_end("once1")
    history.expect(title)


def test_a_blob_was_missing_at_the_first_visit_only_if_that_read_to_the_end(history):
    history.store(1, "n1")
    history.note(60, "last-visit")
    history.note(70, "last-visit")
    history.read_to_end("once1", 71)
    history.deliver(71.5, "n1")
    history.expect(UNREAD)
    history.read_to_end("once1", 61)
    history.expect("blob missing at a visit")


def test_only_the_wipe_of_its_own_disk_excuses_a_lost_blob(history):
    history.read_to_end("once1")
    history.store(1, "n1")
    history.note(21, "wiped", node="n2")
    history.expect("stored blob lost")
    history.note(22, "wiped", node="n1")
    history.expect()
    history.expect("stored blob lost", setup="postgres")


def test_blobs_of_one_connection_keep_their_order(history):
    history.store(1, "n1", "b1")
    history.store(2, "n1", "b2")
    history.deliver(3, "n1", "b2")
    history.deliver(4, "n1", "b1")
    history.expect("order of one sender broken/calm")


def test_moved_blobs_may_be_overtaken_in_an_outage(history):
    history.store(1, "n1", "b1")
    history.store(2, "n1", "b2")
    history.deliver(25, "n1", "b2")
    history.deliver(31, "n1", "b1")
    history.expect("order of one sender broken/fault")
    history.expect(small_stores=True)


def test_a_connected_recipient_gets_its_blob_once_the_fault_has_settled(history):
    history.store(21, "n1", box="stay1")
    history.deliver(50, "n2", box="stay1")
    history.expect("blob late for a connected recipient")


def test_an_acknowledged_blob_comes_back_only_in_a_fault(history):
    history.store(1, "n1")
    history.note(2, "acked", blobs=["b1"], node="n1")
    history.deliver(25, "n2")
    history.expect()
    history.deliver(60, "n2")
    history.expect("acknowledged blob came back/calm")


def test_a_purged_blob_comes_back_only_in_a_fault_and_from_a_disk(history):
    history.store(1, "n2")
    history.purge(21, "n1")
    history.deliver(25, "n2")
    history.expect()
    history.expect("purged blob came back/fault", setup="postgres")
    history.deliver(60, "n2")
    history.expect("purged blob came back/calm")


def test_a_node_never_delivers_what_it_has_purged(history):
    history.store(1, "n1")
    history.purge(21, "n2")
    history.deliver(25, "n2")
    history.expect("node delivered a blob that it had purged/fault")


def test_a_purge_takes_only_earlier_blobs(history):
    history.read_to_end("once1")
    history.store(21, "n3", "b1")
    history.purge(22, "n2")
    history.expect(skew=-20)
    history.store(23, "n3", "b2")
    history.expect("purge deleted a later blob", skew=-20)


def test_no_fault_lets_a_stranger_read(history):
    history.intrude(25, "n1", holder="n2")
    history.expect("stranger read a bound mailbox/fault")


def test_no_second_key_takes_an_established_name(history):
    history.note(1, "bound", name="vault", node="n1")
    history.register(25, "squat", "n3")
    history.register(60, "register", "n3", REFUSED)
    history.expect("vault name taken by a second key/fault", "vault refused its own name/calm")


def test_a_young_name_goes_back_to_the_older_key(history):
    history.note(21, "bound", name="vault", node="n1")
    history.register(25, "squat", "n2")
    history.expect()
    history.expect("young vault name taken by a second key/fault", setup="postgres")
    history.register(60, "squat", "n2")
    history.expect("young vault name taken by a second key/calm")


def test_a_request_has_one_outcome_from_its_own_vault(history):
    history.note(1, "request", id="r1", name="vault", node="n1", opened=1)
    history.note(2, "outcome", id="r1", said="stranger n2 r1")
    history.note(3, "outcome", id="r1", said="RELAY_TIMEOUT")
    history.expect("two outcomes of one request/calm", "request answered by a second key/calm")


def ask(history, time, node, action="sign", deduplicates=False):
    history.note(time, "asked", id="r1", name="vault", node=node, action=action, deduplicates=deduplicates)


@pytest.mark.parametrize(
    ("action", "deduplicates", "titles"),
    [("sign", False, [TWICE]), ("write", False, [TWICE]), ("read", False, []), ("sign", True, [])],
)
def test_no_fault_excuses_asking_a_vault_twice_to_sign_or_write(history, action, deduplicates, titles):
    history.fault("kill", 50, 70)
    ask(history, 51, "n1", action, deduplicates)
    history.expect()
    ask(history, 55, "n2", action, deduplicates)
    history.expect(*titles)


def test_a_retry_may_reach_a_vault_again_only_once_in_a_fault_and_at_another_node(history):
    ask(history, 51, "n1")
    history.note(52, "retry", id="r1", node="n2")
    ask(history, 53, "n2")
    history.expect(f"{RETRY_ELSEWHERE}/calm")
    history.fault("halves", 50, 70)
    history.expect()
    history.note(54, "retry", id="r1", node="n2")
    ask(history, 55, "n2")
    history.expect(TWICE)


def test_a_healthy_node_serves_in_time_unless_another_fault_hits(history):
    history.fault("tcp", 50, 70)
    history.note(55, "probe", client="a new key", node="n2", opened=51, is_served=True)
    history.expect()
    history.note(57, "probe", client="a new key", node="n2", opened=51, is_served=True)
    history.expect("healthy node did not serve in time/fault")
    history.fault("pause", 52, 58)
    history.expect()


def test_only_the_wipe_of_its_own_disk_explains_a_listed_loss(history):
    history.note(90, "problem", node="n1", problem={"kind": "data_lost", "subject": "n2", "node_ids": ["n1"]})
    history.note(21, "wiped", node="n1")
    history.expect("a problem is listed after healing")
    history.note(22, "wiped", node="n2")
    history.expect()
    history.expect("a problem is listed after healing", setup="postgres")


def test_a_wipe_explains_no_other_problem(history):
    history.note(21, "wiped", node="n2")
    history.note(90, "problem", node="n1", problem={"kind": "data_damaged", "subject": "n2", "node_ids": ["n1"]})
    history.expect("a problem is listed after healing")


def test_losses_are_read_even_if_they_are_not_among_the_problems():
    new, old = ({"kind": "data_lost", "subject": node} for node in ("n1", "n2"))
    assert listed_in({"problems": {"problems": [new], "losses": [new, old]}}) == [new, old]
