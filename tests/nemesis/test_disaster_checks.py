"""Shows on small histories that the rule for erasures can fail, and that a disaster excuses only what it must lose."""

import unittest

from clients.dcp import REFUSED
from test_region_checks import TAKEN, Histories

BOX = "erase1"
ERASED = "erased blob delivered by a region that can reach another/fault"
PURGED = "purged blob delivered by a region that can reach another/fault"
LOST = "stored blob lost"


class Disasters(Histories):
    """The backup is made at second 60. A region dies at second 100, starts at 110, and is ready at 112."""

    def setUp(self) -> None:
        super().setUp()
        self.note(60, "backup")

    def disaster(self, name: str, region: str = "us", is_tried: bool = True) -> None:
        self.fault(name, 100, 112)
        self.note(109.9, "region-replaced", region=region)
        self.note(110, "started", node=region, is_old=False)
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


class Erasures(Disasters):
    def test_a_restored_region_delivers_nothing_that_was_erased_before(self) -> None:
        self.disaster("restore")
        self.delete(70, "eu", "operator")
        self.deliver(110.5, stored=71)
        self.expect()
        self.deliver(111)
        self.expect(ERASED)

    def test_it_learns_its_own_purges_again(self) -> None:
        self.disaster("restore")
        self.delete(99, "us")
        self.deliver(111)
        self.expect(PURGED)

    def test_it_learns_the_purges_that_it_missed_while_it_was_down(self) -> None:
        self.disaster("restore")
        self.delete(105, "eu")
        self.deliver(111)
        self.expect(PURGED)

    def test_no_other_region_delivers_its_restored_blobs(self) -> None:
        self.disaster("restore")
        self.delete(105, "eu")
        self.deliver(111, "ap")
        self.expect(PURGED)

    def test_a_restarted_node_learns_of_purges_unless_it_runs_the_old_release(self) -> None:
        self.fault("kill", 100, 112)
        self.delete(105, "eu")
        self.deliver(111)
        self.note(109, "started", node="us", is_old=True)
        self.expect()
        self.note(110, "started", node="us", is_old=False)
        self.expect(PURGED)

    def test_only_a_long_cut_from_all_regions_is_an_excuse(self) -> None:
        self.disaster("restore")
        self.delete(70, "eu")
        self.deliver(126)
        self.cut(110, 113, "eu", "ap")
        self.expect(PURGED)
        self.cut(110, 129, "eu")
        self.expect(PURGED)
        self.cut(110, 129, "ap")
        self.expect()

    def test_that_excuse_ends_and_a_later_fault_does_not_renew_it(self) -> None:
        self.disaster("restore")
        self.delete(70, "eu")
        self.cut(110, 129, "eu", "ap")
        self.fault("regions_isolate", 200, 220)
        self.cut(200, 220, "eu", "ap")
        self.deliver(210)
        self.expect(PURGED)

    def test_no_cut_excuses_a_purge_that_is_in_the_backup(self) -> None:
        self.disaster("restore")
        self.delete(55, "eu")
        self.cut(110, 129, "eu", "ap")
        self.deliver(126)
        self.expect(PURGED)

    def test_a_cut_delays_a_purge_but_not_an_erasure_that_all_regions_confirmed(self) -> None:
        self.delete(22, "eu")
        self.deliver(28)
        self.expect()
        self.delete(24, "eu", "operator", is_confirmed=True)
        self.expect(ERASED)

    def test_a_purge_is_lost_if_a_cut_kept_it_in_the_region_that_died(self) -> None:
        self.fault("regions_isolate", 90, 99)
        self.disaster("restore")
        self.delete(95, "us")
        self.deliver(200)
        self.expect()

    def test_a_run_fails_if_nobody_tried_the_region(self) -> None:
        self.disaster("rebuild", is_tried=False)
        self.expect("a region was not tried after its return")


class Losses(Disasters):
    def test_a_restore_loses_only_the_blobs_since_the_backup(self) -> None:
        self.disaster("restore")
        self.store(61, "us")
        self.expect(database_cluster="us")
        self.store(59, "us")
        self.expect(LOST)

    def test_a_rebuild_loses_only_the_blobs_of_its_region(self) -> None:
        self.disaster("rebuild")
        self.store(59, "us")
        self.expect()
        self.store(61, "eu")
        self.expect(LOST)

    def test_a_rebuilt_region_loses_no_new_blob(self) -> None:
        self.disaster("rebuild")
        self.store(111, "us")
        self.expect(LOST)

    def test_a_rebuilt_region_gives_no_established_name_away_even_when_it_is_alone(self) -> None:
        self.disaster("rebuild")
        self.bind(96, "us")
        self.cut(110, 129, "eu", "ap")
        self.squat(126, "us")
        self.expect(f"{TAKEN}/fault")

    def test_a_name_that_was_bound_while_it_was_down_is_established_too(self) -> None:
        self.disaster("rebuild")
        self.bind(105, "eu")
        self.squat(111, "us")
        self.expect(f"{TAKEN}/fault")

    def test_a_young_name_may_die_with_its_region(self) -> None:
        self.disaster("rebuild")
        self.bind(99, "us")
        self.squat(200, "eu")
        self.expect()

    def test_a_young_name_does_not_die_with_another_region(self) -> None:
        self.disaster("rebuild", "ap")
        self.bind(99, "us")
        self.squat(200, "ap")
        self.expect(f"{TAKEN}/calm")


if __name__ == "__main__":
    unittest.main()
