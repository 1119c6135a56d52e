"""Shows on small histories that the checks of names in a federation can fail, and admit no more than they should."""

import unittest

from checks import judge, regions
from checks.ownership import Event
from checks.run import Run
from clients.dcp import ACCEPTED, REFUSED

TOO_LITTLE = "the run did too little to mean anything"
NAME = "keep1-token"
TOKEN = "routing token"
TAKEN = "routing token taken by a second key"
OWNER_REFUSED = "owner refused its own routing token"


class Histories(unittest.TestCase):
    """Each region has one node of the same name. A cut lasts from second 20 to 30, and its effects until 52."""

    def setUp(self) -> None:
        self.events: list[Event] = []
        self.setup: Event = {"t": 0, "is": "setup", "setup": "federation", "skew": 0, "old_node": None}
        for region in ("eu", "us", "ap"):
            self.note(0, "node", node=region, cluster=region)
        self.fault("regions", 20, 30)

    def note(self, time: float, kind: str, /, **members: object) -> None:
        self.events.append({"t": time, "is": kind, **members})

    def fault(self, name: str, began: float, over: float) -> None:
        self.note(began, "fault", fault=name, number=began)
        self.note(over, "fault-over", number=began)

    def bind(self, time: float, node: str) -> None:
        self.note(time, "bound", name=NAME, node=node)

    def squat(self, time: float, node: str, said: str | None = ACCEPTED, what: str = TOKEN) -> None:
        self.note(time + 0.1, "squat", name=NAME, what=what, node=node, said=said, opened=time)

    def refuse_owner(self, time: float, node: str, said: str | None = REFUSED, what: str = TOKEN) -> None:
        self.note(time + 0.1, "register", name=NAME, what=what, node=node, said=said, opened=time)

    def store(self, time: float, node: str) -> None:
        for kind in ("send", "stored"):
            self.note(time, kind, blob=f"b{time}", box=NAME, node=node, session=time)

    def leak(self, time: float, node: str, holder: str, has_key: bool) -> None:
        """A stranger who connected in the cut gets a blob."""
        members = {"blob": f"b{time}", "box": NAME, "session": 1}
        self.note(time, "send", node=holder, **members)
        self.note(time, "deliver", node=node, role="stranger", has_key=has_key, opened=22, **members)

    def expect(self, *titles: str, **setup: object) -> None:
        violations = {title for title, reason in judge(Run([self.setup | setup, *self.events])) if not reason}
        self.assertEqual(violations, {TOO_LITTLE, *titles})


class CurrentRelease(Histories):
    def test_no_kind_of_established_name_is_taken_in_a_cut(self) -> None:
        self.bind(16.5, "eu")
        self.squat(24, "us", REFUSED)
        self.squat(24, "us", None)
        self.expect()
        kinds = ("vault name", "mailbox id", TOKEN)
        for what in kinds:
            self.squat(25, "us", what=what)
        self.expect(*(f"{what} taken by a second key/fault" for what in kinds))

    def test_nobody_else_reads_an_established_mailbox_in_a_cut(self) -> None:
        self.bind(1, "eu")
        self.leak(25, "us", holder="us", has_key=False)
        self.leak(26, "ap", holder="ap", has_key=True)
        self.expect("stranger read a bound mailbox/fault", "second key read a bound mailbox/fault")

    def test_a_binding_has_three_seconds_to_reach_other_regions(self) -> None:
        self.bind(1, "eu")
        self.squat(3.5, "us")
        self.expect()
        self.squat(4.5, "us")
        self.expect(f"{TAKEN}/calm")

    def test_a_healthy_region_knows_its_own_names_at_once(self) -> None:
        self.bind(1, "eu")
        self.squat(1.1, "eu")
        self.expect(f"{TAKEN}/calm")

    def test_a_database_knows_its_own_names_in_a_cut(self) -> None:
        self.bind(21, "us")
        self.squat(22, "us")
        self.expect()
        self.expect(f"{TAKEN}/fault", database_cluster="us")

    def test_the_older_key_wins_after_the_healing(self) -> None:
        self.bind(18, "eu")
        self.squat(22, "us")
        self.refuse_owner(23, "us")
        self.leak(24, "us", holder="us", has_key=True)
        self.expect()
        self.squat(60, "ap")
        self.refuse_owner(60, "us")
        self.leak(60, "us", holder="us", has_key=True)
        self.note(60, "vault-session", name=NAME, node="us", role="stranger", opened=22, is_last=True)
        kinds = (TAKEN, OWNER_REFUSED, "second key read a bound mailbox", "second key still registered after healing")
        self.expect(*(f"{kind}/calm" for kind in kinds))
        self.expect(skew=-20)

    def test_a_wrong_clock_gives_no_established_name_away(self) -> None:
        self.bind(1, "eu")
        self.squat(25, "ap")
        self.expect(f"{TAKEN}/fault", skew=-20)

    def test_a_name_from_one_cut_is_safe_in_the_next_if_there_was_time_to_copy_it(self) -> None:
        self.bind(21, "eu")
        self.fault("regions", 60, 70)
        self.squat(65, "us")
        self.expect(f"{TAKEN}/fault")
        self.fault("regions", 40, 45)
        self.expect()

    def test_only_a_second_key_explains_a_refusal_and_never_that_of_an_id(self) -> None:
        self.bind(21, "eu")
        self.refuse_owner(25, "us")
        self.squat(22, "us", REFUSED)
        self.expect(f"{OWNER_REFUSED}/fault")
        self.squat(23, "us", None)
        self.expect()
        self.refuse_owner(26, "us", what="mailbox id")
        self.expect("owner refused its own mailbox id/fault")

    def test_the_owner_gets_an_answer_after_the_healing(self) -> None:
        self.bind(1, "eu")
        self.note(60, "last-visit")
        self.refuse_owner(25, "us", None)
        self.expect()
        self.refuse_owner(61, "us", None)
        self.expect("owner cannot use its routing token after healing")

    def test_only_the_wipe_of_its_own_disk_loses_a_young_name(self) -> None:
        self.bind(21, "us")
        self.squat(60, "eu")
        self.note(22, "wiped", node="ap")
        self.expect(f"{TAKEN}/calm")
        self.note(23, "wiped", node="us")
        self.expect()
        self.expect(f"{TAKEN}/calm", database_cluster="us")

    def test_no_wipe_loses_an_established_name(self) -> None:
        self.bind(1, "us")
        self.note(23, "wiped", node="us")
        self.squat(25, "us")
        self.expect(f"{TAKEN}/fault")

    def test_the_older_key_gets_the_blobs_from_the_time_of_a_conflict(self) -> None:
        self.bind(21, "eu")
        self.squat(22, "us")
        self.store(23, "us")
        self.expect("stored blob lost")

    def test_the_summary_counts_only_attempts_in_other_regions_during_faults(self) -> None:
        self.bind(1, "eu")
        for time, node in ((10, "us"), (25, "eu"), (25, "us"), (25, "ap")):
            self.squat(time, node, REFUSED)
        self.assertIn("0 mailbox ids, 2 routing tokens", regions.summary(Run([self.setup, *self.events])))


class OldRelease(Histories):
    """The region us is upgraded at second 100 and rolled back at 200. Further cuts begin at 150 and at 250."""

    def setUp(self) -> None:
        super().setUp()
        self.setup["old_cluster"] = "us"
        for name, began in (("roll_up", 100), ("regions", 150), ("roll_back", 200), ("regions", 250)):
            self.fault(name, began, began + 10)

    def test_a_conflict_stays_in_the_old_region_and_spreads_to_no_other(self) -> None:
        self.bind(1, "eu")
        self.squat(25, "us")
        self.squat(140, "us")
        self.refuse_owner(140, "us")
        self.expect()
        self.squat(26, "ap")
        self.refuse_owner(140, "eu")
        self.expect(f"{TAKEN}/fault", f"{OWNER_REFUSED}/calm")

    def test_the_old_region_gives_no_name_away_without_a_fault(self) -> None:
        self.bind(1, "eu")
        self.squat(60, "us")
        self.expect(f"{TAKEN}/calm")

    def test_names_are_safe_between_the_upgrade_and_the_rollback(self) -> None:
        self.bind(1, "eu")
        self.squat(255, "us")
        self.expect()
        self.squat(155, "us")
        self.expect(f"{TAKEN}/fault")

    def test_the_old_region_keeps_its_own_names(self) -> None:
        self.bind(1, "us")
        self.squat(25, "eu")
        self.refuse_owner(140, "ap")
        self.expect()
        self.squat(255, "us")
        self.expect(f"{TAKEN}/fault")

    def test_other_regions_keep_their_copies_after_the_rollback(self) -> None:
        self.bind(1, "us")
        self.squat(255, "eu")
        self.expect(f"{TAKEN}/fault")

    def test_a_stranger_reads_in_the_old_region_only_until_that_can_ask(self) -> None:
        self.bind(1, "eu")
        self.leak(25, "us", holder="us", has_key=False)
        self.expect()
        self.leak(60, "us", holder="us", has_key=False)
        self.expect("stranger read a bound mailbox/calm")

    def test_the_region_with_the_key_gives_a_stranger_nothing(self) -> None:
        self.bind(1, "eu")
        self.leak(25, "us", holder="eu", has_key=False)
        self.expect("stranger read a bound mailbox/fault")

    def test_only_the_blobs_in_the_region_of_a_second_key_may_stay_there(self) -> None:
        self.bind(1, "eu")
        self.store(2, "us")
        self.expect("stored blob lost")
        self.squat(25, "us")
        self.expect()
        self.store(3, "ap")
        self.expect("stored blob lost")

    def test_only_the_region_of_a_second_key_may_ignore_an_acknowledgment(self) -> None:
        self.bind(1, "eu")
        self.squat(25, "us")
        for time, holder, titles in ((2, "us", []), (3, "ap", ["acknowledged blob came back/calm"])):
            self.store(time, holder)
            self.note(60, "acked", blobs=[f"b{time}"], node="eu")
            self.note(62, "deliver", blob=f"b{time}", box=NAME, node="eu", role="owner", session=1, opened=61)
            self.expect(*titles)


if __name__ == "__main__":
    unittest.main()
