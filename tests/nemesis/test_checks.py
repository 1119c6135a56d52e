"""Shows on small histories that each check can fail, and that it admits no more than it should."""

import itertools
import unittest

from checks import judge
from checks.nodes import listed_in
from checks.run import Run

TOO_LITTLE = "the run did too little to mean anything"
REFUSED = "RELAY_UNAUTHORIZED"


class Histories(unittest.TestCase):
    """Each history has a cut from second 20 to 30."""

    def setUp(self):
        self.events, self.sessions = [], itertools.count()
        self.fault("halves", 20, 30)

    def note(self, time, kind, /, **members):
        self.events.append({"t": time, "is": kind, **members})

    def fault(self, name, began, over):
        self.note(began, "fault", fault=name, number=began)
        self.note(over, "fault-over", number=began)

    def store(self, time, node, blob="b1", box="once1"):
        for delay, kind in ((0, "send"), (0.1, "stored")):
            self.note(time + delay, kind, blob=blob, box=box, node=node, session="sender")

    def deliver(self, time, node, blob="b1", box="once1", role="owner"):
        session = next(self.sessions)
        self.note(time, "deliver", blob=blob, box=box, node=node, role=role, session=session, opened=time - 0.1)

    def purge(self, time, node):
        session = next(self.sessions)
        for delay, kind in ((0, "purge"), (0.1, "purged")):
            self.note(time + delay, kind, box="once1", node=node, session=session)

    def register(self, time, kind, node, said="ack"):
        self.note(time, kind, name="vault", node=node, said=said, opened=time - 0.1)

    def intrude(self, time, node, holder):
        self.note(0, "bound", name="keep1", node="n1")
        self.store(1, holder, box="keep1")
        self.deliver(time, node, box="keep1", role="stranger")
        self.deliver(90, "n1", box="keep1")

    def expect(self, *titles, setup="cluster", skew=0):
        """Asserts that these are the violations. In the set-up `mixed`, n1 is the old node."""
        head = [{"t": 0, "is": "node", "node": node, "cluster": "main"} for node in ("n1", "n2", "n3")]
        head.append(
            {"t": 0, "is": "setup", "setup": setup, "skew": skew, "old_node": "n1" if setup == "mixed" else None}
        )
        violations = {title for title, reason in judge(Run(head + self.events)) if not reason}
        self.assertEqual(violations, {TOO_LITTLE, *titles})


class Checks(Histories):
    """`test_region_checks.py` has the histories of federations, and `test_database_checks.py` of two databases."""

    def test_a_stored_blob_must_be_delivered(self):
        self.store(1, "n1")
        self.expect("stored blob lost")
        self.deliver(2, "n2")
        self.expect()

    def test_only_the_wipe_of_its_own_disk_excuses_a_lost_blob(self):
        self.store(1, "n1")
        self.note(21, "wiped", node="n2")
        self.expect("stored blob lost")
        self.note(22, "wiped", node="n1")
        self.expect()
        self.expect("stored blob lost", setup="postgres")

    def test_blobs_of_one_connection_keep_their_order(self):
        self.store(1, "n1", "b1")
        self.store(2, "n1", "b2")
        self.deliver(3, "n1", "b2")
        self.deliver(4, "n1", "b1")
        self.expect("order of one sender broken/calm")

    def test_a_connected_recipient_gets_its_blob_once_the_fault_has_settled(self):
        self.store(21, "n1", box="stay1")
        self.deliver(50, "n2", box="stay1")
        self.expect("blob late for a connected recipient")

    def test_an_acknowledged_blob_comes_back_only_in_a_fault(self):
        self.store(1, "n1")
        self.note(2, "acked", blobs=["b1"], node="n1")
        self.deliver(25, "n2")
        self.expect()
        self.deliver(60, "n2")
        self.expect("acknowledged blob came back/calm")

    def test_a_purged_blob_comes_back_only_in_a_fault_and_from_a_disk(self):
        self.store(1, "n2")
        self.purge(21, "n1")
        self.deliver(25, "n2")
        self.expect()
        self.expect("purged blob came back/fault", setup="postgres")
        self.deliver(60, "n2")
        self.expect("purged blob came back/calm")
        self.expect(setup="mixed")

    def test_a_node_never_delivers_what_it_has_purged(self):
        self.store(1, "n1")
        self.purge(21, "n2")
        self.deliver(25, "n2")
        self.expect("node delivered a blob that it had purged/fault")
        self.expect("node delivered a blob that it had purged/fault", setup="mixed")

    def test_a_purge_takes_only_earlier_blobs(self):
        self.store(21, "n3", "b1")
        self.purge(22, "n2")
        self.expect(skew=-20)
        self.store(23, "n3", "b2")
        self.expect("purge deleted a later blob", skew=-20)

    def test_a_stranger_may_read_at_the_old_node_only(self):
        self.intrude(25, "n1", holder="n2")
        self.expect("stranger read a bound mailbox/fault")
        self.expect(setup="mixed")
        self.deliver(26, "n2", box="keep1", role="stranger")
        self.expect("stranger read a bound mailbox/fault", setup="mixed")

    def test_no_second_key_takes_an_established_name(self):
        self.note(1, "bound", name="vault", node="n1")
        self.register(25, "squat", "n3")
        self.register(60, "register", "n3", REFUSED)
        self.expect("vault name taken by a second key/fault", "vault refused its own name/calm")

    def test_a_young_name_goes_back_to_the_older_key(self):
        self.note(21, "bound", name="vault", node="n1")
        self.register(25, "squat", "n2")
        self.expect()
        self.expect("young vault name taken by a second key/fault", setup="postgres")
        self.register(60, "squat", "n2")
        self.expect("young vault name taken by a second key/calm")

    def test_a_request_has_one_outcome_from_its_own_vault(self):
        self.note(1, "request", id="r1", name="vault", node="n1", opened=1)
        self.note(2, "outcome", id="r1", said="stranger n2 r1")
        self.note(3, "outcome", id="r1", said="RELAY_TIMEOUT")
        self.expect("two outcomes of one request/calm", "request answered by a second key/calm")

    def test_a_healthy_node_serves_in_time_unless_another_fault_hits(self):
        self.fault("tcp", 50, 70)
        self.note(55, "probe", client="a new key", node="n2", opened=51, is_served=True)
        self.expect()
        self.note(57, "probe", client="a new key", node="n2", opened=51, is_served=True)
        self.expect("healthy node did not serve in time/fault")
        self.fault("pause", 52, 58)
        self.expect()

    def test_only_the_wipe_of_its_own_disk_explains_a_listed_loss(self):
        self.note(90, "problem", node="n1", problem={"kind": "data_lost", "subject": "n2", "node_ids": ["n1"]})
        self.note(21, "wiped", node="n1")
        self.expect("a problem is listed after healing")
        self.note(22, "wiped", node="n2")
        self.expect()
        self.expect("a problem is listed after healing", setup="postgres")

    def test_a_wipe_explains_no_other_problem(self):
        self.note(21, "wiped", node="n2")
        self.note(90, "problem", node="n1", problem={"kind": "data_damaged", "subject": "n2", "node_ids": ["n1"]})
        self.expect("a problem is listed after healing")

    def test_losses_are_read_even_if_they_are_not_among_the_problems(self):
        new, old = ({"kind": "data_lost", "subject": node} for node in ("n1", "n2"))
        self.assertEqual(listed_in({"problems": {"problems": [new], "losses": [new, old]}}), [new, old])
        self.assertEqual(listed_in({"problems": {"problems": []}}), [])


if __name__ == "__main__":
    unittest.main()
