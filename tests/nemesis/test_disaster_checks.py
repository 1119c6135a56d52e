"""Shows on small histories that the rule for erasures can fail, and that a disaster excuses only what it must lose."""


import pytest

from tests.nemesis.clients.dcp import REFUSED
from tests.nemesis.histories import NAME, TAKEN, Federation

BOX = "erase1"
ERASED = "erased blob delivered by a region that can reach another/fault"
PURGED = "purged blob delivered by a region that can reach another/fault"
LOST = "stored blob lost"


class Disasters(Federation):
    """The backup is made at second 60. A region dies at second 100, starts at 110, and is ready at 112."""

    def __init__(self) -> None:
        super().__init__()
        self.note(60, "backup")

    def disaster(self, name: str, region: str = "us", is_tried: bool = True) -> None:
        self.fault(name, 100, 112)
        self.note(109.9, "region-replaced", region=region)
        self.note(110, "started", node=region)
        if is_tried:
            self.delete(1, "eu", box="erase0")
            self.note(111, "open", box="erase0", node=region, opened=110)
            self.note(111, "squat", name="vault", node=region, said=REFUSED, opened=110)

    def cut(self, since: float, till: float, *others: str) -> None:
        self.note(till, "out-of-reach", since=since, sides=[others, ["us"]])

    def delete(self, time: float, node: str, role: str = "owner", is_confirmed: bool = False, box: str = BOX) -> None:
        members = {"box": box, "node": node, "session": time, "role": role}
        self.note(time, "purge", **members)
        self.note(time + 0.5, "purged", is_confirmed=is_confirmed, **members)

    def deliver(self, time: float, node: str = "us", stored: float = 5) -> None:
        members = {"blob": f"b{time}", "box": BOX, "session": time}
        for kind in ("send", "stored"):
            self.note(stored, kind, node="us", **members)
        self.note(time, "deliver", node=node, role="owner", opened=time - 0.1, **members)


@pytest.fixture
def history():
    return Disasters()


def test_a_restored_region_delivers_nothing_that_was_erased_before(history):
    history.disaster("restore")
    history.delete(70, "eu", "operator")
    history.deliver(110.5, stored=71)
    history.expect()
    history.deliver(111)
    history.expect(ERASED)


def test_it_learns_its_own_purges_again(history):
    history.disaster("restore")
    history.delete(99, "us")
    history.deliver(111)
    history.expect(PURGED)


def test_it_learns_the_purges_that_it_missed_while_it_was_down(history):
    history.disaster("restore")
    history.delete(105, "eu")
    history.deliver(111)
    history.expect(PURGED)


def test_no_other_region_delivers_its_restored_blobs(history):
    history.disaster("restore")
    history.delete(105, "eu")
    history.deliver(111, "ap")
    history.expect(PURGED)


def test_a_restarted_node_learns_of_purges(history):
    history.fault("kill", 100, 112)
    history.delete(105, "eu")
    history.deliver(111)
    history.expect()
    history.note(110, "started", node="us")
    history.expect(PURGED)


def test_only_a_long_cut_from_all_regions_is_an_excuse(history):
    history.disaster("restore")
    history.delete(70, "eu")
    history.deliver(126)
    history.cut(110, 113, "eu", "ap")
    history.expect(PURGED)
    history.cut(110, 129, "eu")
    history.expect(PURGED)
    history.cut(110, 129, "ap")
    history.expect()


def test_that_excuse_ends_and_a_later_fault_does_not_renew_it(history):
    history.disaster("restore")
    history.delete(70, "eu")
    history.cut(110, 129, "eu", "ap")
    history.fault("regions_isolate", 200, 220)
    history.cut(200, 220, "eu", "ap")
    history.deliver(210)
    history.expect(PURGED)


def test_no_cut_excuses_a_purge_that_is_in_the_backup(history):
    history.disaster("restore")
    history.delete(55, "eu")
    history.cut(110, 129, "eu", "ap")
    history.deliver(126)
    history.expect(PURGED)


def test_a_cut_delays_a_purge_but_not_an_erasure_that_all_regions_confirmed(history):
    history.delete(22, "eu")
    history.deliver(28)
    history.expect()
    history.delete(24, "eu", "operator", is_confirmed=True)
    history.expect(ERASED)


def test_a_purge_is_lost_if_a_cut_kept_it_in_the_region_that_died(history):
    history.fault("regions_isolate", 90, 99)
    history.disaster("restore")
    history.delete(95, "us")
    history.deliver(200)
    history.expect()


def test_a_run_fails_if_nobody_tried_the_region(history):
    history.disaster("rebuild", is_tried=False)
    history.expect("a region was not tried after its return")


def test_a_restore_loses_only_the_blobs_since_the_backup(history):
    history.read_to_end(NAME)
    history.disaster("restore")
    history.store(61, "us")
    history.expect(database_cluster="us")
    history.store(59, "us")
    history.expect(LOST)


def test_a_rebuild_loses_only_the_blobs_of_its_region(history):
    history.read_to_end(NAME)
    history.disaster("rebuild")
    history.store(59, "us")
    history.expect()
    history.store(61, "eu")
    history.expect(LOST)


def test_a_rebuilt_region_loses_no_new_blob(history):
    history.read_to_end(NAME)
    history.disaster("rebuild")
    history.store(111, "us")
    history.expect(LOST)


def test_a_rebuilt_region_gives_no_established_name_away_even_when_it_is_alone(history):
    history.disaster("rebuild")
    history.bind(96, "us")
    history.cut(110, 129, "eu", "ap")
    history.squat(126, "us")
    history.expect(f"{TAKEN}/fault")


def test_a_name_that_was_bound_while_it_was_down_is_established_too(history):
    history.disaster("rebuild")
    history.bind(105, "eu")
    history.squat(111, "us")
    history.expect(f"{TAKEN}/fault")


def test_a_young_name_may_die_with_its_region(history):
    history.disaster("rebuild")
    history.bind(99, "us")
    history.squat(200, "eu")
    history.expect()


def test_a_young_name_does_not_die_with_another_region(history):
    history.disaster("rebuild", "ap")
    history.bind(99, "us")
    history.squat(200, "ap")
    history.expect(f"{TAKEN}/calm")
