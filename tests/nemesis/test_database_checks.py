"""Shows on small histories that two databases get an excuse only for what happens between them."""

import pytest

from tests.nemesis.histories import Cluster

WAITED = "blob waited for the other database/fault"


class TwoDatabases(Cluster):
    def __init__(self) -> None:
        super().__init__("two-postgres")
        self.setup["database_cluster"] = "main"

    def read_in_outage(self, holder: str, reader: str, seconds: float) -> None:
        """A reader connects at second 51, while db2 is down, and gets an earlier blob after so many seconds."""
        self.fault("database_crash", 50, 70)
        self.note(70, "outage", since=50, database="db2")
        self.store(1, holder)
        self.deliver(51 + seconds, reader)
        self.events[-1]["opened"] = 51


@pytest.fixture
def history():
    return TwoDatabases()


def test_no_wipe_excuses_a_lost_blob(history):
    history.read_to_end("once1")
    history.store(1, "n1")
    history.note(22, "wiped", node="n1")
    history.expect("stored blob lost")


def test_a_purged_blob_may_come_until_its_database_has_heard_of_the_purge(history):
    history.store(1, "n2")
    history.purge(21, "n1")
    history.deliver(25, "n4")
    history.expect()
    history.deliver(60, "n4")
    history.expect("purged blob came back/calm")


def test_a_database_never_gives_out_what_it_has_purged(history):
    history.store(1, "n3")
    history.purge(21, "n1")
    history.deliver(25, "n2")
    history.expect("purged blob came back from the database that purged it/fault")


def test_all_nodes_of_a_database_know_its_purges(history):
    history.store(1, "n2")
    history.purge(21, "n1")
    history.deliver(25, "n3")
    history.expect("node delivered a blob that it had purged/fault")


def test_only_the_other_database_may_give_a_young_name_away(history):
    history.note(21, "bound", name="vault", node="n1")
    history.register(25, "squat", "n2")
    history.expect()
    history.register(26, "squat", "n3")
    history.expect("vault name taken by a second key/fault")


def test_a_blob_of_the_healthy_database_comes_at_once(history):
    history.read_in_outage("n1", "n3", 0.5)
    history.expect()


def test_a_blob_does_not_wait_for_the_dead_database_unless_another_fault_hits(history):
    history.read_in_outage("n1", "n3", 10)
    history.expect(WAITED)
    history.fault("pause", 52, 58)
    history.expect()


def test_a_blob_that_comes_only_after_the_outage_has_waited(history):
    history.read_in_outage("n1", "n1", 25)
    history.expect(WAITED)


def test_the_blobs_of_the_dead_database_may_wait(history):
    history.read_in_outage("n2", "n1", 20)
    history.expect()


def test_the_readers_at_a_node_of_the_dead_database_may_wait(history):
    history.read_in_outage("n1", "n2", 20)
    history.expect()


def test_new_clients_are_served_beside_a_dead_database(history):
    history.fault("database_silent", 50, 70)
    history.note(61, "probe", client="a recipient without a key", node="n1", opened=51, is_served=True)
    history.expect("healthy node did not serve in time/fault")
