"""Shows on small histories that the checks of names in a federation can fail, and admit no more than they should."""

import pytest

from tests.nemesis.checks import regions
from tests.nemesis.checks.run import Run
from tests.nemesis.clients.dcp import REFUSED
from tests.nemesis.histories import NAME, TAKEN, TOKEN, UNREAD, Federation

OWNER_REFUSED = "owner refused its own routing token"


@pytest.fixture
def history():
    return Federation()


def test_no_kind_of_established_name_is_taken_in_a_cut(history):
    history.bind(16.5, "eu")
    history.squat(24, "us", REFUSED)
    history.squat(24, "us", None)
    history.expect()
    kinds = ("vault name", "mailbox id", TOKEN)
    for what in kinds:
        history.squat(25, "us", what=what)
    history.expect(*(f"{what} taken by a second key/fault" for what in kinds))


def test_nobody_else_reads_an_established_mailbox_in_a_cut(history):
    history.bind(1, "eu")
    history.leak(25, "us", holder="us", has_key=False)
    history.leak(26, "ap", holder="ap", has_key=True)
    history.expect("stranger read a bound mailbox/fault", "second key read a bound mailbox/fault")


def test_a_binding_has_three_seconds_to_reach_other_regions(history):
    history.bind(1, "eu")
    history.squat(3.5, "us")
    history.expect()
    history.squat(4.5, "us")
    history.expect(f"{TAKEN}/calm")


def test_a_healthy_region_knows_its_own_names_at_once(history):
    history.bind(1, "eu")
    history.squat(1.1, "eu")
    history.expect(f"{TAKEN}/calm")


def test_a_database_knows_its_own_names_in_a_cut(history):
    history.bind(21, "us")
    history.squat(22, "us")
    history.expect()
    history.expect(f"{TAKEN}/fault", database_cluster="us")


def test_the_older_key_wins_after_the_healing(history):
    history.bind(18, "eu")
    history.squat(22, "us")
    history.refuse_owner(23, "us")
    history.leak(24, "us", holder="us", has_key=True)
    history.expect()
    history.squat(60, "ap")
    history.refuse_owner(60, "us")
    history.leak(60, "us", holder="us", has_key=True)
    history.note(60, "vault-session", name=NAME, node="us", role="stranger", opened=22, is_last=True)
    kinds = (TAKEN, OWNER_REFUSED, "second key read a bound mailbox", "second key still registered after healing")
    history.expect(*(f"{kind}/calm" for kind in kinds))
    history.expect(skew=-20)


def test_a_wrong_clock_gives_no_established_name_away(history):
    history.bind(1, "eu")
    history.squat(25, "ap")
    history.expect(f"{TAKEN}/fault", skew=-20)


def test_a_name_from_one_cut_is_safe_in_the_next_if_there_was_time_to_copy_it(history):
    history.bind(21, "eu")
    history.fault("regions", 60, 70)
    history.squat(65, "us")
    history.expect(f"{TAKEN}/fault")
    history.fault("regions", 40, 45)
    history.expect()


def test_only_a_second_key_explains_a_refusal_and_never_that_of_an_id(history):
    history.bind(21, "eu")
    history.refuse_owner(25, "us")
    history.squat(22, "us", REFUSED)
    history.expect(f"{OWNER_REFUSED}/fault")
    history.squat(23, "us", None)
    history.expect()
    history.refuse_owner(26, "us", what="mailbox id")
    history.expect("owner refused its own mailbox id/fault")


def test_the_owner_gets_an_answer_after_the_healing(history):
    history.bind(1, "eu")
    history.note(60, "last-visit")
    history.refuse_owner(25, "us", None)
    history.expect()
    history.refuse_owner(61, "us", None)
    history.expect("owner cannot use its routing token after healing")


def test_only_the_wipe_of_its_own_disk_loses_a_young_name(history):
    history.bind(21, "us")
    history.squat(60, "eu")
    history.note(22, "wiped", node="ap")
    history.expect(f"{TAKEN}/calm")
    history.note(23, "wiped", node="us")
    history.expect()
    history.expect(f"{TAKEN}/calm", database_cluster="us")


def test_no_wipe_loses_an_established_name(history):
    history.bind(1, "us")
    history.note(23, "wiped", node="us")
    history.squat(25, "us")
    history.expect(f"{TAKEN}/fault")


def test_the_older_key_gets_the_blobs_from_the_time_of_a_conflict(history):
    history.read_to_end(NAME)
    history.bind(21, "eu")
    history.squat(22, "us")
    history.store(23, "us")
    history.expect("stored blob lost")


def test_the_summary_counts_only_attempts_in_other_regions_during_faults(history):
    history.bind(1, "eu")
    for time, node in ((10, "us"), (25, "eu"), (25, "us"), (25, "ap")):
        history.squat(time, node, REFUSED)
    assert "0 mailbox ids, 2 routing tokens" in regions.summary(Run([history.setup, *history.events]))


@pytest.fixture
def skewed(history):
    """A name is bound in the cut, where a wrong clock may leave it with a second key."""
    history.setup["skew"] = -20
    history.bind(21, "eu")
    return history


def test_only_the_blobs_of_a_second_keys_token_may_stay_with_it(skewed):
    skewed.read_to_end(NAME)
    skewed.store(22, "us")
    skewed.expect("stored blob lost")
    skewed.squat(25, "us")
    skewed.expect()


def test_only_a_second_key_excuses_an_ignored_acknowledgment(skewed):
    skewed.store(22, "us")
    skewed.note(60, "acked", blobs=["b22"], node="eu")
    skewed.note(62, "deliver", blob="b22", box=NAME, node="eu", role="owner", session=1, opened=61)
    skewed.expect("acknowledged blob came back/calm")
    skewed.squat(25, "us")
    skewed.expect()


def test_an_unread_blob_fails_the_run_unless_it_may_stay_with_a_second_key(skewed):
    skewed.store(22, "us")
    skewed.expect(UNREAD)
    skewed.squat(25, "us")
    skewed.expect()
