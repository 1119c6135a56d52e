"""Shows on small histories that two databases get an excuse only for what happens between them."""

import unittest

from checks import judge
from checks.run import Run
from test_checks import TOO_LITTLE, Histories

DATABASES = {"n1": "db1", "n2": "db2", "n3": "db1", "n4": "db2"}
WAITED = "blob waited for the other database/fault"


class TwoDatabases(Histories):
    """The nodes with odd numbers use one database, and those with even numbers the other."""

    def violates(self, *titles: str) -> None:
        head = [{"is": "node", "node": node, "cluster": "main", "database": name} for node, name in DATABASES.items()]
        head.append({"is": "setup", "setup": "two-postgres", "skew": 0, "old_node": None, "database_cluster": "main"})
        run = Run([{"t": 0, **event} for event in head] + self.events)
        self.assertEqual({title for title, reason in judge(run) if not reason}, {TOO_LITTLE, *titles})

    def read_in_outage(self, holder: str, reader: str, seconds: float) -> None:
        """A reader connects at second 51, while db2 is down, and gets an earlier blob after so many seconds."""
        self.fault("database_crash", 50, 70)
        self.note(70, "outage", since=50, database="db2")
        self.store(1, holder)
        self.deliver(51 + seconds, reader)
        self.events[-1]["opened"] = 51

    def test_no_wipe_excuses_a_lost_blob(self) -> None:
        self.store(1, "n1")
        self.note(22, "wiped", node="n1")
        self.violates("stored blob lost")

    def test_a_purged_blob_may_come_until_its_database_has_heard_of_the_purge(self) -> None:
        self.store(1, "n2")
        self.purge(21, "n1")
        self.deliver(25, "n4")
        self.violates()
        self.deliver(60, "n4")
        self.violates("purged blob came back/calm")

    def test_a_database_never_gives_out_what_it_has_purged(self) -> None:
        self.store(1, "n3")
        self.purge(21, "n1")
        self.deliver(25, "n2")
        self.violates("purged blob came back from the database that purged it/fault")

    def test_all_nodes_of_a_database_know_its_purges(self) -> None:
        self.store(1, "n2")
        self.purge(21, "n1")
        self.deliver(25, "n3")
        self.violates("node delivered a blob that it had purged/fault")

    def test_only_the_other_database_may_give_a_young_name_away(self) -> None:
        self.note(21, "bound", name="vault", node="n1")
        self.register(25, "squat", "n2")
        self.violates()
        self.register(26, "squat", "n3")
        self.violates("vault name taken by a second key/fault")

    def test_a_blob_of_the_healthy_database_comes_at_once(self) -> None:
        self.read_in_outage("n1", "n3", 0.5)
        self.violates()

    def test_a_blob_does_not_wait_for_the_dead_database_unless_another_fault_hits(self) -> None:
        self.read_in_outage("n1", "n3", 10)
        self.violates(WAITED)
        self.fault("pause", 52, 58)
        self.violates()

    def test_a_blob_that_comes_only_after_the_outage_has_waited(self) -> None:
        self.read_in_outage("n1", "n1", 25)
        self.violates(WAITED)

    def test_the_blobs_of_the_dead_database_may_wait(self) -> None:
        self.read_in_outage("n2", "n1", 20)
        self.violates()

    def test_the_readers_at_a_node_of_the_dead_database_may_wait(self) -> None:
        self.read_in_outage("n1", "n2", 20)
        self.violates()

    def test_new_clients_are_served_beside_a_dead_database(self) -> None:
        self.fault("database_silent", 50, 70)
        self.note(61, "probe", client="a recipient without a key", node="n1", opened=51, is_served=True)
        self.violates("healthy node did not serve in time/fault")


if __name__ == "__main__":
    unittest.main()
